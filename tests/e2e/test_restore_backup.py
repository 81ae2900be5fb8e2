"""An operator tests a backup beside the running cluster, and later needs it.

The cluster has two control planes and a worker. The spare machine cp-3 runs two drills, which must not
affect the original. Both control planes are then lost, and three new ones take over.
"""

from __future__ import annotations

import json
import re
import signal
from pathlib import Path

import pytest

from kubeboot.components.etcd import defragmentation
from tests.e2e.support import drilling, restoring
from tests.e2e.support.drilling import DRILL_KUBECTL
from tests.e2e.support.etcd import etcdctl, fill_command
from tests.e2e.support.harness import Lab, Machine, await_health, difference, eventually, members, snapshot
from tests.e2e.support.kube import kubectl
from tests.e2e.support.restoring import PASSPHRASE, destroy, write_inventory
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=5, workers=1)]

ORIGINAL = {"cp-1": "control_plane", "cp-2": "control_plane", "worker-1": "worker"}
NEW = ("cp-3", "cp-4", "cp-5")


def test_the_backup_describes_its_cluster(lab: Lab, cp: Machine, place: Path) -> None:
    inventory, file = write_inventory(lab, place / "old.json", *ORIGINAL), f"{place}/prod.backup"
    kubeboot(lab, "up", inventory=inventory)
    restoring.add_workloads(cp, "worker-1")
    kubeboot(lab, "backup", "create", file, inventory=inventory, **PASSPHRASE)
    shown = json.loads(kubeboot(lab, "backup", "show", file, "-o", "json", inventory=None, **PASSPHRASE).out)
    expected = [{"name": name, "role": role, "address": lab[name].address} for name, role in ORIGINAL.items()]
    assert shown["nodes"] == shown["inventory"] == expected


def test_restore_is_refused_while_the_original_control_plane_is_running(lab: Lab, place: Path) -> None:
    inventory = write_inventory(lab, place / "new.json", "cp-3", "cp-2=cp-4", "cp-5", "worker-1")
    done = kubeboot(lab, "restore", f"{place}/prod.backup", inventory=inventory, code=1, **PASSPHRASE)
    assert "FormerControlPlane" in done.err
    lab["cp-3"].run("test", "!", "-e", "/var/lib/kubeboot")


def test_a_drill_reads_everything_and_contacts_nothing(lab: Lab, place: Path) -> None:
    original, spare, file = lab["cp-1"], lab["cp-3"], f"{place}/extended.backup"
    inventory, before = write_inventory(lab, place / "spare.json", "cp-3"), snapshot(spare)
    with drilling.extensions(original):
        kubeboot(lab, "backup", "create", file, inventory=place / "old.json", **PASSPHRASE)
    secrets = len(kubectl(original, "get", "secrets", "-A", "-o", "name").split())
    with drilling.losing_no_request(original), drilling.sending_nothing(spare):
        done = kubeboot(lab, "restore", file, "--drill", "-o", "json", inventory=inventory, **PASSPHRASE)
        report = json.loads(done.out.splitlines()[-1])
        assert report["passed"] and report["secrets"]["decrypted"] == secrets
        assert {"Node": 3, "Widget.example.org": 1}.items() <= report["objects"]["counts"].items()
        assert list(report["objects"]["unchecked"]) == ["metrics.example.org/v1"]
        spare.run(*DRILL_KUBECTL, "create", "configmap", "admitted")
        for request in (("logs", "web-worker-1"), ("get", "widgets.v2.example.org")):
            assert "drill-has-no-network-access" in spare.run(*DRILL_KUBECTL, *request, check=False).err
        listening = [line for line in spare.run("ss", "-Hltnp").out.splitlines() if "sshd" not in line]
        assert all(line.split()[3].startswith("127.") for line in listening), listening
        assert "restore drill" in kubeboot(lab, "up", "--yes", inventory=inventory, code=7).err
        refused = drilling.down_from(lab, "cp-3", place, code=7)
        assert "restore drill" in refused.err
        kubeboot(lab, "down", "--yes", inventory=inventory)
    assert difference(before, snapshot(spare)) == []


def test_a_local_drill_resumes_names_a_damaged_secret_and_is_reset(lab: Lab, place: Path) -> None:
    spare, command = lab["cp-3"], ("env", *map("=".join, PASSPHRASE.items()), "kubeboot")
    spare.put("/root/prod.backup", (place / "prod.backup").read_bytes())
    drill, before = (*command, "restore", "/root/prod.backup", "--drill"), snapshot(spare)
    join = lab["cp-1"].run("kubeboot", "token", "create", "--print-join-command").out.split("kubeboot ")[-1]
    with drilling.losing_no_request(lab["cp-1"]), drilling.sending_nothing(spare):
        assert "restore/data" in spare.run(*drill, "--dry-run").out
        killed = spare.run("env", "KUBEBOOT_FAIL=restore/data:after-3:kill", *drill, check=False)
        assert killed.code not in range(8)
        assert "the drill passed in" in spare.run(*drill).out
        assert "kubernetes-drill" in spare.run("kubeboot", "kubeconfig").out
        for line in ("init", join, "backup create x", "restore /root/prod.backup", "token create", "status"):
            refused = spare.run(*command, *line.split(), check=False)
            assert refused.code == 7 and "restore drill" in refused.err, (line, refused)
        drilling.damage_secret(spare, "default/db")
        spare.run("kill", "-KILL", spare.run("pidof", "kube-apiserver").out.strip())
        done = spare.run(*drill, check=False)
        assert done.code == 1 and "cannot be decrypted: default/db" in done.err
        spare.run("kubeboot", "reset", "--yes")
    assert difference(before, snapshot(spare)) == []


def test_new_control_planes_take_over_while_pods_keep_running(lab: Lab, place: Path) -> None:
    """One new machine takes the name of a lost one. The first run is killed while the others join."""
    first, worker, inventory = lab["cp-3"], lab["worker-1"], place / "new.json"
    restore, before = ("restore", f"{place}/prod.backup"), restoring.web_servers(worker)
    destroy(lab, "cp-1", "cp-2")
    preview = kubeboot(lab, *restore, "--dry-run", inventory=inventory, **PASSPHRASE)
    assert "Delete Node cp-1" in preview.out + preview.err
    first.run("test", "!", "-e", "/var/lib/kubeboot")
    kill = {"KUBEBOOT_FAIL": "etcd/promoted:journal:kill"}
    kubeboot(lab, *restore, inventory=inventory, code=-signal.SIGKILL, **kill, **PASSPHRASE)
    kubeboot(lab, *restore, inventory=inventory, **PASSPHRASE)
    kubeboot(lab, "plan", inventory=inventory)
    assert members(first) == {"cp-2": True, "cp-3": True, "cp-5": True}
    restoring.check_cluster(first, "cp-2", "cp-3", "cp-5", "worker-1")
    await_health(first, worker)
    assert restoring.web_servers(worker) == before


def test_the_leaders_machine_defragments_all_members_and_the_leader_last(lab: Lab) -> None:
    first = lab["cp-4"]

    def statuses() -> list[dict[str, int]]:
        return [each["Status"] for each in etcdctl(first, "endpoint status --cluster")]

    for name in NEW:
        lab[name].run("systemctl", "stop", defragmentation.TIMER)
    first.run(*fill_command(first.address, 110))
    revision = etcdctl(first, "del --prefix /filler/")["header"]["revision"]
    etcdctl(first, f"compact --physical {revision} >/dev/null && echo null")
    eventually("the space is free", 60, lambda: all(each["dbSizeInUse"] < 10 << 20 for each in statuses()))
    orders = {}
    for machine in (lab[name] for name in NEW):
        machine.run("systemctl", "start", defragmentation.SERVICE)
        log = machine.run("journalctl", "--unit", defragmentation.SERVICE).out
        orders[machine.name] = re.findall(r"defragmented https://([\d.]+)", log)
    (order,) = filter(None, orders.values())
    assert len({*order}) == 3 and order[-1] == "127.0.0.1"
    assert all(each["dbSize"] < 20 << 20 for each in statuses())
