"""The lab runs the versions that kubeboot ships, apart from the exceptions explained in this file."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from importlib import resources

from lablib import lock

from kubeboot.artifacts import releases
from kubeboot.config import versions
from tests.e2e.sites.content import pinned_release

EXCEPTIONS: Mapping[tuple[str, str, str], str] = {
    (
        "cni-flannel",
        "v1.9.1-flannel1",
        "v0.9.1",
    ): "only its predecessor is a Go module",
    ("kube-network-policies", "v1.1.1", "v0.8.0"): "later releases are not in the Go module registry",
    ("haproxy", "3.0.28", "3.0.11"): "the lab takes it from Debian 13, which has an earlier patch",
    ("keepalived", "2.3.4", "2.3.3"): "the lab takes it from Debian 13, which has an earlier patch",
    ("victoria-logs", "v1.54.0", "v1.52.2"): "later releases are not in the Go module registry",
    (
        "envoy",
        "distroless-v1.38.9",
        "1.38.3",
    ): "the lab's Python package has an earlier patch",
    ("coredns", "v1.15.0", "v1.14.7"): "the lab builds one CoreDNS for all Kubernetes minors",
    ("coredns", "v1.13.1", "v1.14.7"): "the lab builds one CoreDNS for all Kubernetes minors",
    ("coredns", "v1.12.1", "v1.14.7"): "the lab builds one CoreDNS for all Kubernetes minors",
    ("coredns", "v1.12.0", "v1.14.7"): "the lab builds one CoreDNS for all Kubernetes minors",
    ("pause", "3.10", "3.10.1"): "the lab's pause is its own C program",
    ("headlamp", "v0.45.0", ""): "it is not in the Go module registry, so no test runs it",
}
"""The reason for each difference, keyed by name, shipped version and the lab's version."""
_NAMES = {"vlagent": "victoria-logs"}


def differences(minor: str) -> Iterator[tuple[str, str, str]]:
    """Yield version differences. Images are compared by their tags and by the programs in them."""
    lab = lock.load(minor="" if minor == lock.first_minors()[-1] else minor, addons=True)
    shipped = pinned_release(versions.normalize(minor), lab.arch)
    pairs = [(each.name, each.version, lab.executables[each.name].version) for each in shipped.executables]
    for image in shipped.images:
        repository, _, tag = image.name.rpartition(":")
        name, built = repository.rpartition("/")[2], lab.images.get(image.component)
        assert built is None or built.name.rpartition(":")[0] == repository
        programs = [lab.executables[each].version for each in lab.inside([built])] if built else [""]
        same_program = [each for each in programs if _numbers(each) == _numbers(tag)]
        in_lab = built.name.rpartition(":")[2] if built and (same_program or not programs) else programs[0]
        pairs.append((_NAMES.get(name, name), tag, in_lab))
    return (pair for pair in pairs if pair[1] != pair[2])


def _numbers(version: str) -> list[str]:
    return re.findall(r"\d+", version)[:3]


def test_the_locks_differ_only_where_a_reason_is_given() -> None:
    found = {each for minor in versions.RELEASES for each in differences(f"1.{minor}")}
    assert found == set(EXCEPTIONS)


def test_the_lab_builds_the_pinned_helm() -> None:
    modules = (lock.HERE / "components/helm/go.mod").read_text()
    assert f"helm.sh/helm/v4 {releases.pinned_tools()['helm']} " in modules.replace("\n", " ")


def test_the_cloud_addon_of_the_journeys_uses_the_image_that_the_lab_builds() -> None:
    addon = (lock.HERE.parent / "tests/e2e/support/lab-cloud/addon.yaml").read_text()
    assert lock.load(addons=True).images["addon-lab-cloud-manager"].name in addon.split()


def test_each_minor_maps_to_the_pinned_patch_version() -> None:
    text = resources.files("kubeboot.artifacts").joinpath("lock.yaml").read_text()
    assert sorted(re.findall(r"^    kubernetes: (\S+)", text, re.MULTILINE)) == [
        release.version for release in versions.RELEASES.values()
    ]


def test_each_pinned_version_has_a_comment_with_its_evidence() -> None:
    package = resources.files("kubeboot.artifacts").joinpath("lock.yaml").read_text()
    pins = re.findall(r"^    [a-z-]+: .*", package.partition("\nreleases:")[2].partition("\nknown:")[0], re.M)
    for addon in sorted((lock.HERE.parent / "templates/addons").glob("*/addon.yaml")):
        pins += re.findall(r"^  \w+: \S+/\S+:\S+.*", addon.read_text().partition("\noptions:")[0], re.M)
    assert len(pins) > 40
    assert [pin for pin in pins if not re.search(r" # (release|manifest|in use|tag)\b", pin)] == []
