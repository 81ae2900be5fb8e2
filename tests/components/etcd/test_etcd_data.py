"""etcd's data is checked before etcd starts, and a missing mount is reported by name."""

from __future__ import annotations

import dataclasses

import pytest

from kubeboot.artifacts.api import Catalog, Image
from kubeboot.base import yaml_text
from kubeboot.components.etcd import data, joining_member, stacked_etcd
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec, Etcd
from kubeboot.engine.step import Blocked, Drift, Ok, Step, Target
from kubeboot.engine.values import Values
from kubeboot.host.model import Mount
from kubeboot.kube.clients.api import NoApi
from tests.fakes.entries import Dir, File
from tests.fakes.host import FakeHost
from tests.fakes.step_contract import converges

pytestmark = pytest.mark.sim

NODE = NodeSettings("cp-1", "192.0.2.11", "control_plane")
CATALOG = Catalog("v1.37.3", "amd64", (), (Image("etcd", "registry.k8s.io/etcd:1", "sha256:0"),))
SPEC = ClusterSpec(etcd=Etcd(data_dir="/srv/etcd"))
FIRST = {step.id: step for step in stacked_etcd.steps(SPEC, NODE, CATALOG)}
FURTHER = {step.id: step for step in joining_member.steps(SPEC, NODE, CATALOG)}
MANIFEST = "/etc/kubernetes/manifests/etcd.yaml"
MARKER = "/srv/etcd/kubeboot-marker-1-2-3"
DISK = Mount("/dev/sdb1", "/srv/etcd", "ext4")


def on(host: FakeHost) -> Target:
    return Target(host, NoApi())


def apply(host: FakeHost, *steps: Step) -> None:
    for step in steps:
        step.apply(on(host), Values())


def member(*, content: tuple[str, ...] = ("member",), mounts: tuple[Mount, ...] = (DISK,)) -> FakeHost:
    """Return a machine whose etcd last ran with its data on DISK."""
    host = FakeHost("cp-1")
    for path in ("/srv", "/srv/etcd", *(f"/srv/etcd/{name}" for name in content)):
        host.dirs[path] = Dir()
    host.mount_table += mounts
    host.write(data.MOUNT, b"/dev/sdb1 /srv/etcd\n")
    host.symlink(data.LINK, MARKER)
    apply(host, FIRST["etcd/manifest"])
    return host


def test_the_pod_cannot_start_without_the_marker_file_in_the_data_directory() -> None:
    host = FakeHost("cp-1")
    apply(host, *(FIRST[name] for name in ("etcd/data-dir", "etcd/data-marker", "etcd/manifest")))
    pod = yaml_text.load(host.files[MANIFEST].data)["spec"]
    (volume,) = (each["hostPath"] for each in pod["volumes"] if each["name"] == "etcd-data-marker")
    assert volume == {"path": data.LINK, "type": "File"}
    assert host.symlinks[data.LINK] == "/srv/etcd/kubeboot-marker" in host.files
    assert "etcd/data-marker" in FIRST["etcd/manifest"].requires


@pytest.mark.parametrize(
    "name", ["etcd/data-marker", "etcd/data-script", "etcd/data-service", "etcd/data-path"]
)
def test_each_step_converges_and_is_undone(name: str) -> None:
    host = FakeHost("cp-1")
    host.dirs |= {"/srv": Dir(), "/srv/etcd": Dir()}
    converges(FIRST[name], host)


def test_the_watch_step_runs_the_data_check_once() -> None:
    host = FakeHost("cp-1")
    apply(host, *(FIRST[f"etcd/data-{name}"] for name in ("script", "service", "path")))
    converges(FIRST["etcd/data-watch"], host)
    assert ("start", data.SERVICE) in host.changes


def test_existing_data_is_not_reported_as_missing() -> None:
    host = member()
    host.files[MARKER] = File(b"")
    assert data.find_missing(host) is None
    assert data.find_missing(FakeHost("worker-1")) is None
    assert FIRST["etcd/data-marker"].check(on(host).view, Values()) == Ok()


@pytest.mark.parametrize(
    ("host", "message", "hint"),
    [
        (member(content=(), mounts=()), "/dev/sdb1 is not mounted at /srv/etcd", "add it to /etc/fstab"),
        (member(mounts=()), "/dev/sdb1 is not mounted at /srv/etcd", "add it to /etc/fstab"),
        (member(content=()), "/srv/etcd is empty", "snapshot restore latest"),
        (member(), "not the data that etcd used when it last ran", f"sudo touch {MARKER}"),
    ],
    ids=["no disk", "an old copy below it", "an empty disk", "another disk"],
)
def test_missing_data_blocks_the_step_with_the_cause_and_a_hint(
    host: FakeHost, message: str, hint: str
) -> None:
    found = FIRST["etcd/data-dir"].check(on(host).view, Values())
    assert isinstance(found, Blocked) and found.reason == "KB_ETCD_DATA_MISSING"
    assert message in found.message and hint in str(found.hint)


def test_the_hint_mounts_a_disk_in_fstab_by_its_mount_point() -> None:
    host = member(mounts=())
    host.write("/etc/fstab", b"# disks\nUUID=1 / ext4\nUUID=2 /srv/etcd ext4 nofail 0 2\n")
    missing = data.find_missing(host)
    assert missing is not None and missing.hint.startswith(
        "run `sudo mount /srv/etcd`; etcd then starts automatically"
    )


def test_an_empty_data_directory_is_refused_even_after_the_link_is_removed() -> None:
    host = member(content=())
    host.remove(data.LINK)
    found = FIRST["etcd/data-dir"].check(on(host).view, Values())
    assert isinstance(found, Blocked) and "/srv/etcd is empty" in found.message
    host.mkdir("/srv/etcd/member")
    assert isinstance(FIRST["etcd/data-dir"].check(on(host).view, Values()), Drift), "only its mode"


def test_a_lost_member_may_rejoin_on_an_empty_disk_but_not_on_an_unmounted_one() -> None:
    join_again = FURTHER["etcd/data-dir"]
    new_disk = dataclasses.replace(DISK, source="/dev/sdc1")
    assert not isinstance(
        join_again.check(on(member(content=(), mounts=(new_disk,))).view, Values()), Blocked
    )
    assert not isinstance(join_again.check(on(member(content=())).view, Values()), Blocked)
    assert isinstance(join_again.check(on(member(content=(), mounts=())).view, Values()), Blocked)
    assert isinstance(join_again.check(on(member()).view, Values()), Blocked)
    assert "etcd/learner" in FURTHER["etcd/data-marker"].requires, "the old member could start empty before"


def earlier() -> FakeHost:
    """Return a machine with the etcd manifest of an earlier kubeboot, without the marker volume."""
    host, step = FakeHost("cp-1"), FIRST["etcd/manifest"]
    assert isinstance(step, stacked_etcd.EnsureEtcd)
    volumes = tuple(volume for volume in step.pod.volumes if volume.path != data.LINK)
    apply(host, dataclasses.replace(step, pod=dataclasses.replace(step.pod, volumes=volumes)))
    return host


def test_etcd_is_not_restarted_for_the_marker() -> None:
    host, step = earlier(), FIRST["etcd/manifest"]
    assert isinstance(step, stacked_etcd.EnsureEtcd) and step.is_current(host)
    before = host.files[MANIFEST]
    found = converges(step, host)
    assert found.no_impact and host.files[MANIFEST] == before
    (waiting,) = (path for path in host.files if path.startswith(data.DIRECTORY))
    assert waiting == f"{data.DIRECTORY}/{host.sha256(MANIFEST)}.yaml"
    host.rename(waiting, "/root/etcd.yaml")
    host.remove(MANIFEST)
    host.rename("/root/etcd.yaml", MANIFEST)
    assert step.check(on(host).view, Values()) == Ok()


def test_another_manifest_change_also_adds_the_marker() -> None:
    host, step = earlier(), FIRST["etcd/manifest"]
    assert isinstance(step, stacked_etcd.EnsureEtcd)
    changed = dataclasses.replace(step, pod=dataclasses.replace(step.pod, image="registry.k8s.io/etcd:2"))
    assert not changed.is_current(host)
    apply(host, changed)
    assert data.LINK.encode() in host.files[MANIFEST].data


def test_a_rerun_checks_the_data_if_the_run_was_killed_before_the_first_check() -> None:
    host, watch = FakeHost("cp-1"), FIRST["etcd/data-watch"]
    apply(host, *(FIRST[f"etcd/data-{name}"] for name in ("script", "service", "path")))
    host.enable(data.WATCH)
    host.restart(data.WATCH)
    assert watch.check(on(host).view, Values()) == Drift(f"run {data.SERVICE}")
    apply(host, watch)
    assert watch.check(on(host).view, Values()) == Ok()
