"""The sources of a release (a bundle, a directory or the internet), and what works without a network."""

from __future__ import annotations

import dataclasses
import hashlib
import subprocess
import sys
from pathlib import Path

import pytest

from kubeboot.artifacts import bundle_writer, cache, push, releases, sources
from kubeboot.artifacts.bundle import Bundle
from kubeboot.artifacts.lock import Entry, LockData, UserLock
from kubeboot.base import errors
from kubeboot.cluster.machine import artifact_source
from kubeboot.components.runtime import containerd
from kubeboot.config.node import Role
from kubeboot.config.spec import Artifacts, ClusterSpec
from kubeboot.host.model import Facts
from kubeboot.plans import init, node_settings
from tests.artifacts.bundle_contents import CONTENTS, KUBELET
from tests.cli.support import run


def test_a_bundle_of_another_version_or_architecture_is_refused(tmp_path: Path) -> None:
    bundle_writer.write(tmp_path / "b", CONTENTS)
    spec = ClusterSpec(kubernetes_version="v1.37.3", artifacts=Artifacts(bundle=str(tmp_path / "b")))
    assert sources.select_source(spec, "amd64").catalog().kubernetes_version == "v1.37.3"
    for version, arch in (("v1.36.8", "amd64"), ("v1.37.3", "arm64")):
        with pytest.raises(errors.ConfigInvalid, match=r"contains Kubernetes v1\.37\.3 for amd64") as caught:
            sources.select_source(spec.model_copy(update={"kubernetes_version": version}), arch)
        assert f"--kubernetes-version {version} --arch {arch}" in str(caught.value.hint)


@pytest.mark.parametrize("path", ["/etc/cron.d/kubelet", "../kubelet", "/usr/local/bin/../../../kubelet"])
def test_a_bundle_cannot_choose_where_its_binaries_are_installed(tmp_path: Path, path: str) -> None:
    kubelet = dataclasses.replace(CONTENTS.binaries[0], path=path)
    bundle_writer.write(tmp_path / "b", dataclasses.replace(CONTENTS, binaries=(kubelet,)))
    spec = ClusterSpec(kubernetes_version="v1.37.3", artifacts=Artifacts(bundle=str(tmp_path / "b")))
    with pytest.raises(errors.ConfigInvalid, match=f"would install kubelet as {path}") as caught:
        sources.select_source(spec, "amd64")
    assert caught.value.reason == "KB_ARTIFACT"


def test_with_locked_a_bundle_must_match_the_lock_file(tmp_path: Path) -> None:
    bundle_writer.write(tmp_path / "b", CONTENTS)
    lock = UserLock(tmp_path / "lock.yaml")
    artifacts = Artifacts(bundle=str(tmp_path / "b"), lock_file=str(lock.path), locked=True)
    spec = ClusterSpec(kubernetes_version="v1.37.3", artifacts=artifacts)
    with pytest.raises(
        errors.ConfigInvalid, match=r"5 artifacts of bundle .* are not in a lock file.*cni-bridge"
    ):
        sources.select_source(spec, "amd64")
    held = Bundle(tmp_path / "b").catalog()
    url = {each.name: each.url for each in releases.find_release("v1.37.3", "amd64").executables}
    bridge = Entry(held.binary("cni-bridge").sha256)
    files = {
        url["kubelet"]: Entry(held.binary("kubelet").sha256),
        url["cni-bridge"]: Entry("1" * 64, members={"bridge": bridge}),
    }
    images = {each.name: {"amd64": Entry(each.digest.removeprefix("sha256:"))} for each in held.images}
    lock.add(LockData(files, images))
    assert sources.select_source(spec, "amd64").catalog() == held
    lock.path.unlink()
    lock.add(LockData(files | {url["kubelet"]: Entry("0" * 64)}, images))
    with pytest.raises(
        errors.ConfigInvalid, match=rf"kubelet v1\.37\.3 .* does not match the lock.*instead of {'0' * 64}"
    ):
        sources.select_source(spec, "amd64")


KUBELET_URL = "https://dl.k8s.io/release/v1.37.3/bin/linux/amd64/kubelet"
PLUGINS_URL = "https://github.com/containernetworking/plugins/releases/download/v1.10.0/cni-plugins-linux-amd64-v1.10.0.tgz"
OTHER = Entry("0" * 64)
CONTRADICTIONS = {
    "kubelet": LockData({KUBELET_URL: OTHER}),
    "cni-bridge": LockData({PLUGINS_URL: Entry("1" * 64, members={"bridge": OTHER})}),
    "registry.k8s.io/pause:3": LockData(images={"registry.k8s.io/pause:3": {"amd64": OTHER}}),
}


@pytest.mark.parametrize("name", CONTRADICTIONS)
@pytest.mark.parametrize("owner", ["package", "user"])
@pytest.mark.parametrize(
    "line", ["artifacts list --arch amd64", "bundle verify b", "bundle push b registry.invalid/k8s"]
)
def test_a_bundle_that_contradicts_a_known_checksum_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, owner: str, line: str
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(push, "Pusher", None)
    relabelled = dataclasses.replace(CONTENTS.binaries[0], version="v1.37.2")
    bundle_writer.write(
        Path("b"), dataclasses.replace(CONTENTS, binaries=(relabelled, *CONTENTS.binaries[1:]))
    )
    if owner == "package":
        monkeypatch.setattr(releases, "shipped_lock", lambda: CONTRADICTIONS[name])
    else:
        UserLock(tmp_path / "lock").add(CONTRADICTIONS[name])
    Path("c.yaml").write_text(
        "apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\n"
        f"artifacts: {{bundle: {tmp_path}/b, lockFile: {tmp_path}/lock}}\n"
    )
    ran = run(*line.split(), "--config=c.yaml")
    assert ran.code == 4 and name in ran.err and "does not match the lock file" in ran.err, ran.err


def test_a_bundle_may_have_artifacts_that_no_lock_file_lists(tmp_path: Path) -> None:
    bundle_writer.write(tmp_path / "b", CONTENTS)
    files = {KUBELET_URL: Entry(hashlib.sha256(KUBELET).hexdigest()), PLUGINS_URL: OTHER}
    UserLock(tmp_path / "lock").add(LockData(files, {"registry.k8s.io/pause:3": {"arm64": OTHER}}))
    artifacts = Artifacts(bundle=str(tmp_path / "b"), lock_file=str(tmp_path / "lock"))
    assert sources.select_source(ClusterSpec(artifacts=artifacts), "amd64").catalog().has_image("pause")


@pytest.mark.parametrize("field", ["bundle", "directory"])
def test_a_missing_bundle_or_directory_is_named_in_the_error(tmp_path: Path, field: str) -> None:
    wanted = Artifacts(**{field: str(tmp_path / "none")})
    with pytest.raises(errors.ConfigInvalid, match=f"{field} {tmp_path}/none does not exist") as caught:
        sources.select_source(ClusterSpec(artifacts=wanted), "amd64")
    assert caught.value.reason == "KB_ARTIFACT" and caught.value.hint


def test_a_bundle_path_that_is_a_directory_is_used_as_a_directory_source(tmp_path: Path) -> None:
    wanted = Artifacts(bundle=str(tmp_path), lock_file=str(tmp_path / "l"))
    source = sources.select_source(ClusterSpec(artifacts=wanted), "amd64")
    with pytest.raises(errors.ConfigInvalid, match=f"is needed from directory {tmp_path}"):
        source.catalog()


def test_the_default_lock_and_cache_paths_differ_for_root_and_other_users() -> None:
    assert str(sources.lock_path({}, 0)) == "/etc/kubeboot/lock.yaml"
    assert str(sources.lock_path({"HOME": "/home/u"}, 7)) == "/home/u/.config/kubeboot/lock.yaml"
    assert str(sources.lock_path({"XDG_CONFIG_HOME": "/x"}, 7)) == "/x/kubeboot/lock.yaml"
    assert str(cache.default_directory({}, 0)) == "/var/cache/kubeboot"
    assert str(cache.default_directory({"HOME": "/home/u"}, 7)) == "/home/u/.cache/kubeboot"
    assert str(cache.default_directory({"XDG_CACHE_HOME": "/x"}, 7)) == "/x/kubeboot"


def test_a_bundle_and_a_dry_run_need_no_network_at_all(tmp_path: Path) -> None:
    """Creating a socket fails in this test, and no HTTP library may be imported."""
    bundle_writer.write(tmp_path / "b", CONTENTS)
    code = (
        "import socket, ssl, sys\n"
        "def none(*a, **k): raise AssertionError('a socket')\n"
        "socket.socket = socket.create_connection = socket.getaddrinfo = none\n"
        "from kubeboot.artifacts import sources\n"
        "from kubeboot.config.spec import Artifacts; from kubeboot.config.spec import ClusterSpec\n"
        "def source(**where):\n"
        "    return sources.select_source(ClusterSpec(artifacts=Artifacts(**where)), 'amd64', offline=True)\n"
        "found = source(bundle=sys.argv[1])\n"
        "found.verify(); assert b''.join(found.binary(found.catalog().binary('kubelet')))\n"
        "assert list(found.image(found.catalog().image('etcd')))\n"
        "assert source(lock_file='/none').catalog()\n"
        "assert not {'httpx2', 'httpcore2', 'httpx', 'urllib3'} & set(sys.modules)\n"
    )
    subprocess.run([sys.executable, "-c", code, str(tmp_path / "b")], check=True)


def test_a_plan_can_be_built_offline_without_a_lock_file(tmp_path: Path) -> None:
    spec = ClusterSpec(artifacts=Artifacts(lock_file=str(tmp_path / "none")))
    node = node_settings.derive(spec, Facts(hostname="cp-1", default_source="192.0.2.1"), "control_plane")
    source = sources.select_source(spec, "amd64", offline=True)
    steps = {step.id for step in init.plan(spec, node, source, ()).steps}
    assert {"runtime/binary-runc", "runtime/cni-flannel", "images/etcd", "kubelet/binary"} <= steps


@pytest.mark.parametrize("role", ["control_plane", "worker", "load_balancer", "etcd"])
def test_a_machine_requests_from_upstream_exactly_the_images_that_it_imports(
    tmp_path: Path, role: Role
) -> None:
    spec = ClusterSpec(artifacts=Artifacts(lock_file=str(tmp_path / "none")), addons={"metrics-server": {}})
    everything = sources.select_source(spec, "amd64", offline=True).catalog()
    own = artifact_source.select(spec, "amd64", lambda event: None, role=role, dry=True).catalog()
    assert set(own.images) == set(containerd.required_images(spec, role, everything))
    assert own.has_image("kube-apiserver") == (role == "control_plane")
