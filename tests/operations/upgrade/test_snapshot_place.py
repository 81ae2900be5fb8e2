"""The machine on which an upgrade saves its etcd snapshot, and whether it has enough disk space."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from kubeboot.components.etcd.stacked_etcd import MANIFEST
from kubeboot.host.model import Mount
from kubeboot.operations.upgrade import snapshot_place
from tests.fakes.entries import File
from tests.fakes.etcd import FakeEtcd, manifest, member
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim

DIRECTORY = "/var/lib/etcd-snapshots"


def task(name: str, role: str = "control_plane", *, has_etcd: bool = True) -> Any:
    host = FakeHost(name)
    host.files["/etc/kubernetes/manifests/etcd.yaml"] = File(manifest("registry.k8s.io/etcd:3.6.16-0"))
    steps = (SimpleNamespace(id=MANIFEST),) if has_etcd else ()
    machine = SimpleNamespace(role=role, view=lambda: host)
    return SimpleNamespace(name=name, on=name, machine=machine, plan=SimpleNamespace(steps=steps))


def etcd(*versions: str) -> FakeEtcd:
    made = FakeEtcd(*map(member, range(1, len(versions) + 1)))
    made.versions = {f"cp-{number}": version for number, version in enumerate(versions, 1)}
    return made


def find(*tasks: Any, members: FakeEtcd | None) -> str | None:
    place = snapshot_place.find_place(tasks, "cp-2", members, "3.7.3")
    return f"{place.task.name}:{place.path('v1.37.3')}" if place else None


def test_one_machine_saves_the_snapshot_before_any_member_changes() -> None:
    planes, old = (task("cp-1"), task("cp-2")), etcd("3.6.16", "3.6.16")
    assert find(*planes, members=old) == f"cp-2:{DIRECTORY}/before-v1.37.3.db"
    assert find(*planes, members=etcd("3.7.3", "3.6.16")) is None, "an earlier run has begun"
    bare = (task("cp-1", has_etcd=False), task("cp-2", has_etcd=False))
    assert find(*bare, task("e-1", "etcd"), members=old) == f"e-1:{DIRECTORY}/before-v1.37.3.db"
    assert find(*bare, members=None) is None, "it is not kubeboot's"


@pytest.mark.parametrize(
    ("others", "own_disk", "fits"), [(0, False, True), (5, False, False), (5, True, True)]
)
def test_the_snapshot_needs_disk_space_in_addition_to_the_other_copied_files(
    others: int, own_disk: bool, fits: bool
) -> None:
    machine = task("cp-2")
    host = machine.machine.view()
    host.free, host.files["/var/lib/etcd/member/snap/db"] = 20 << 20, File(bytes(8 << 20))
    host.mount_table = [Mount("/dev/a", "/", "ext4"), *([Mount("/dev/b", DIRECTORY, "ext4")] * own_disk)]
    place = snapshot_place.find_place([machine], "cp-2", etcd("3.6.16"), "3.7.3")
    assert place is not None
    lack = place.find_lack(host, others << 20)
    assert (lack is None) is fits
    assert lack is None or lack.message == f"{DIRECTORY} has 20 MiB free, but an etcd snapshot needs 21 MiB"
