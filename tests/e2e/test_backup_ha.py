"""Three control planes and two workers: all control planes are destroyed, and restored on new machines."""

from __future__ import annotations

import re
import signal
from pathlib import Path

import pytest

from kubeboot.components.etcd import defragmentation
from tests.e2e.support import restoring
from tests.e2e.support.harness import Lab, eventually, members
from tests.e2e.support.restoring import PASSPHRASE, destroy, etcdctl, write_inventory
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=6, workers=2)]

LOST, NEW, WORKERS = ("cp-1", "cp-2", "cp-3"), ("cp-4", "cp-5", "cp-6"), ("worker-1", "worker-2")


def test_all_control_planes_are_restored_at_new_addresses(lab: Lab, tmp_path: Path) -> None:
    """One new machine takes the name of a lost one. The first run is killed while the others join."""
    old, file = write_inventory(lab, tmp_path / "old.json", *LOST, *WORKERS), f"{tmp_path}/prod.backup"
    new = write_inventory(lab, tmp_path / "new.json", "cp-4", "cp-2=cp-5", "cp-6", *WORKERS)
    kubeboot(lab, "up", inventory=old)
    restoring.add_workloads(lab["cp-1"], *WORKERS)
    kubeboot(lab, "backup", "create", file, inventory=old, **PASSPHRASE)
    before = [restoring.web_servers(lab[name]) for name in WORKERS]
    destroy(lab, *LOST)
    kubeboot(
        lab,
        "restore",
        file,
        inventory=new,
        code=-signal.SIGKILL,
        KUBEBOOT_FAIL="etcd/promoted:journal:kill",
        **PASSPHRASE,
    )
    kubeboot(lab, "restore", file, inventory=new, **PASSPHRASE)
    kubeboot(lab, "plan", inventory=new)
    assert members(lab["cp-4"]) == {"cp-2": True, "cp-4": True, "cp-6": True}
    restoring.check_cluster(lab["cp-4"], "cp-2", "cp-4", "cp-6", *WORKERS)
    assert [restoring.web_servers(lab[name]) for name in WORKERS] == before


def test_the_leaders_machine_defragments_all_members_and_the_leader_last(lab: Lab) -> None:
    first = lab["cp-4"]

    def statuses() -> list[dict[str, int]]:
        return [each["Status"] for each in etcdctl(first, "endpoint status --cluster")]

    for name in NEW:
        lab[name].run("systemctl", "stop", defragmentation.TIMER)
    restoring.fill(first, 110)
    revision = etcdctl(first, "del --prefix /filler/")["header"]["revision"]
    etcdctl(first, f"compact --physical {revision} >/dev/null && echo null")
    eventually("the space is free", 60, lambda: all(each["dbSizeInUse"] < 10 << 20 for each in statuses()))
    orders = {}
    for machine in (lab[name] for name in NEW):
        machine.run("systemctl", "start", defragmentation.SERVICE)
        log = machine.run("journalctl", "--unit", defragmentation.SERVICE).out
        print(log)
        orders[machine.name] = re.findall(r"defragmented https://([\d.]+)", log)
    (order,) = filter(None, orders.values())
    assert len({*order}) == 3 and order[-1] == "127.0.0.1"
    assert all(each["dbSize"] < 20 << 20 for each in statuses())
