"""The contents of a release: the lock file shipped in the package, and the component versions."""

from __future__ import annotations

import re
from importlib import resources

import pytest

from kubeboot.artifacts import lock, releases
from kubeboot.base import errors
from kubeboot.components.runtime import containerd
from kubeboot.config import versions
from kubeboot.migrations.artifacts import LATER_IMAGES

KUBEADM = {  # cmd/kubeadm/app/constants of each version: CoreDNS, pause, and etcd's minor in its newest patch
    "v1.38.0-rc.0": ("3.7.3-0", "v1.15.0", "3.10.2"),
    "v1.37.3": ("3.7.3-0", "v1.14.7", "3.10.2"),
    "v1.36.8": ("3.6.16-0", "v1.14.7", "3.10.2"),
    "v1.35.12": ("3.6.16-0", "v1.13.1", "3.10.1"),
    "v1.34.12": ("3.6.16-0", "v1.12.1", "3.10.1"),
    "v1.33.13": ("3.5.33-0", "v1.12.0", "3.10"),
}


def test_the_lock_has_the_newest_patch_of_every_supported_minor_version() -> None:
    newest = {release.version for release in versions.RELEASES.values()}
    assert newest == set(KUBEADM)
    for version in newest:
        assert releases.find_release(version, "amd64").kubernetes_version == version


@pytest.mark.parametrize("version", KUBEADM)
@pytest.mark.parametrize("arch", releases.ARCHITECTURES)
def test_a_release_has_all_binaries_and_images_that_the_steps_need(version: str, arch: str) -> None:
    found = releases.find_release(version, arch)
    names = {each.name for each in found.executables}
    wanted = {*containerd.BINARIES, *(f"cni-{name}" for name in containerd.PLUGINS), "kubelet", "kubectl"}
    assert names == {*wanted, "crictl"}
    assert {each.component for each in found.images} == {*containerd.CONTROL_PLANE_IMAGES} - LATER_IMAGES
    assert all(each.url.startswith("https://") or each.image for each in found.executables)
    assert all(each.checksums_url.startswith("https://") for each in found.executables if each.url)
    assert all(arch in each.url for each in found.executables if each.url)
    assert not any("{" in f"{each}" for each in (*found.executables, *found.images))


@pytest.mark.parametrize("version", KUBEADM)
def test_image_versions_match_those_of_kubeadm(version: str) -> None:
    etcd, coredns, pause = KUBEADM[version]
    found = {each.component: each.name for each in releases.find_release(version, "amd64").images}
    assert found["etcd"] == f"registry.k8s.io/etcd:{etcd}"
    assert found["coredns"] == f"registry.k8s.io/coredns/coredns:{coredns}"
    assert found["pause"] == f"registry.k8s.io/pause:{pause}"
    assert found["kube-proxy"] == f"registry.k8s.io/kube-proxy:{version}"


def test_another_patch_version_is_downloaded_from_its_own_url() -> None:
    found = releases.find_release("v1.37.0", "amd64")
    assert found.kubernetes_version == "v1.37.0"
    assert "https://dl.k8s.io/release/v1.37.0/bin/linux/amd64/kubelet" in found.urls()


def test_the_shipped_lock_has_only_index_digests_of_release_images() -> None:
    """The package ships only digests that upstream's own repository states, and no file checksums."""
    known = releases.shipped_lock()
    assert known.files == {}
    assert all(set(entries) == {lock.INDEX} for entries in known.images.values())
    wanted = frozenset({"kube-network-policies"})
    used = {
        name for v in KUBEADM for name in releases.find_release(v, "amd64", optional=wanted).image_names()
    }
    assert known.images.keys() <= used


def test_image_names_in_a_custom_repository_follow_kubeadms_rule() -> None:
    found = {
        e.component: e.name for e in releases.find_release("v1.37.3", "amd64", "r.example:5000/k8s").images
    }
    assert found["kube-apiserver"] == "r.example:5000/k8s/kube-apiserver:v1.37.3"
    assert found["coredns"] == "r.example:5000/k8s/coredns:v1.14.7"
    assert found["haproxy"].startswith("docker.io/library/haproxy:")


@pytest.mark.parametrize(
    ("version", "arch"), [("v1.32.0", "amd64"), ("nonsense", "amd64"), ("v1.37.3", "riscv64")]
)
def test_an_unsupported_version_or_architecture_is_refused_with_a_hint(version: str, arch: str) -> None:
    with pytest.raises(errors.ConfigInvalid) as caught:
        releases.find_release(version, arch)
    assert caught.value.hint


def test_every_pin_has_a_defined_kind_of_evidence_and_runc_claims_no_automatic_release() -> None:
    text = resources.files("kubeboot.artifacts").joinpath("lock.yaml").read_text()
    kinds = re.findall(r"(?m)^#   (\w+(?: \w+)?)  ", text)
    pins = re.findall(
        r"(?m)^    ([a-z][\w-]*): (.*)", text.partition("\nreleases:")[2].partition("\nknown:")[0]
    )
    assert pins and all(rest.partition("# ")[2].startswith(tuple(kinds)) for _, rest in pins)
    assert not [rest for name, rest in pins if name == "runc" and "# release" in rest]
