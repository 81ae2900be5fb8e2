"""An operator updates kubeboot from commit 874e1e2c, whose clusters and backups have no cluster ID.

The backups pass a drill. A restored copy, which has the same CA, cannot take the cluster's worker. The
cluster then gets its ID, is changed and removed, and finally returns from the scheduled backup.
"""

from __future__ import annotations

import base64
import json
from pathlib import Path

import pytest
from lablib import lock

from tests.e2e.support import earlier, open_ports, restoring
from tests.e2e.support.earlier import NEWEST, cluster_id, processes
from tests.e2e.support.harness import Lab, Machine, await_health, difference, eventually, snapshot
from tests.e2e.support.kube import get, items, ready
from tests.e2e.support.on_machine import join_command, journal
from tests.e2e.support.restoring import PASSPHRASE, write_inventory
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=2, workers=1)]


@pytest.fixture(scope="module")
def before(lab: Lab, cp: Machine, place: Path) -> dict[str, dict[str, str]]:
    """Install the earlier kubeboot with scheduled backups, and return the state of its machines."""
    restoring.install_age(place, cp, lab["cp-2"])
    etcd = json.loads(restoring.write_keys(place)[0].read_text())["etcd"]
    earlier.share_bundle(lab, lock.load())
    earlier.install(cp, earlier.BEFORE_IDENTITY, f"{NEWEST}etcd: {json.dumps(etcd)}")
    earlier.install(lab["worker-1"], earlier.BEFORE_IDENTITY, NEWEST)
    return {name: snapshot(lab[name]) for name in ("cp-1", "worker-1")}


def hosts(lab: Lab, place: Path, *names: str) -> Path:
    return write_inventory(lab, place / "hosts.json", *names)


@pytest.mark.usefixtures("before")
def test_the_earlier_kubeboot_creates_a_cluster_and_two_backups(lab: Lab, cp: Machine, place: Path) -> None:
    earlier.make_cluster(cp, lab["worker-1"])
    restoring.add_workloads(cp, "worker-1")
    cp.run("env", *map("=".join, PASSPHRASE.items()), *earlier.KUBEBOOT, "backup", "create", "/root/manual")
    cp.run(*earlier.KUBEBOOT, "etcd", "snapshot", "save")
    for name, path in (("manual", "/root/manual"), ("scheduled", "/root/copied")):
        (place / name).write_bytes(base64.b64decode(cp.run("base64", path).out))
        cp.run("rm", path)


@pytest.mark.parametrize("name", ["manual", "scheduled"])
def test_the_backup_passes_a_drill(lab: Lab, cp: Machine, place: Path, name: str) -> None:
    spare, key = hosts(lab, place, "cp-2"), [f"--identity={place}/key.txt"] if name == "scheduled" else []
    done = kubeboot(
        lab, "restore", f"{place}/{name}", *key, "--drill", "-ojson", inventory=spare, **PASSPHRASE
    )
    report = json.loads(done.out.splitlines()[-1])
    assert report["passed"] and report["objects"]["counts"]["Node"] == 2
    assert report["secrets"]["decrypted"] == len(items(cp, "secrets", "-A"))
    kubeboot(lab, "down", "--yes", inventory=spare)


def test_the_manual_backup_is_restored_as_a_copy(lab: Lab, place: Path) -> None:
    restore = ("restore", f"{place}/manual", "--ignore-preflight-errors=FormerControlPlane")
    kubeboot(lab, *restore, inventory=hosts(lab, place, "cp-2"), **PASSPHRASE)
    assert get(lab["cp-2"], "secret", "db")["data"] == {"password": "MQ=="}


def test_the_cluster_is_protected_before_it_has_an_id(lab: Lab, cp: Machine, place: Path) -> None:
    worker, running, recorded = lab["worker-1"], processes(lab), journal(lab, "worker-1")
    for mixed in (("cp-2", "worker-1"), ("cp-1", "cp-2", "worker-1")):
        refused = kubeboot(lab, "down", "--yes", inventory=hosts(lab, place, *mixed), code=7)
        assert "KB_OTHER_CLUSTER" in refused.err
    refused = worker.run(*join_command(lab["cp-2"]), check=False)
    assert refused.code == 7 and "KB_OTHER_CLUSTER" in refused.err
    lab["cp-2"].run("kubeboot", "reset", "--yes")
    assert (processes(lab), journal(lab, "worker-1")) == (running, recorded)
    assert cluster_id(cp) == cluster_id(worker) == ""


def test_up_gives_the_cluster_an_id_without_a_restart(lab: Lab, cp: Machine, place: Path) -> None:
    inventory, running = hosts(lab, place, "cp-1", "worker-1"), processes(lab)
    kubeboot(lab, "up", inventory=inventory)
    annotations = get(cp, "configmap", "kubeboot-config", "-n", "kube-system")["metadata"]["annotations"]
    assert cluster_id(cp) == cluster_id(lab["worker-1"]) == annotations["kubeboot.io/cluster-id"] != ""
    kubeboot(lab, "plan", inventory=inventory)
    assert processes(lab) == running


def test_only_vxlan_is_restricted_without_a_request(lab: Lab, cp: Machine, place: Path) -> None:
    outsider, nodes, running = lab["cp-2"], (cp, lab["worker-1"]), processes(lab)
    for node in nodes:
        assert open_ports.reached(outsider, node) & {open_ports.VXLAN, "10256/tcp"} == {"10256/tcp"}
    kubeboot(lab, "up", "--restrict-ports", "true", inventory=hosts(lab, place, "cp-1", "worker-1"))
    for node in nodes:
        open_ports.check_outsider(outsider, node)
    assert processes(lab) == running


def test_a_changed_setting_keeps_the_id_and_the_workloads(lab: Lab, cp: Machine, place: Path) -> None:
    config, was = place / "change.yaml", cluster_id(cp)
    config.write_text("apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\nkubelet: {maxPods: 60}\n")
    kubeboot(lab, "up", "--config", str(config), inventory=hosts(lab, place, "cp-1", "worker-1"))
    eventually("maxPods", 60, lambda: {n["status"]["capacity"]["pods"] for n in items(cp, "nodes")} == {"60"})
    assert cluster_id(cp) == was
    restoring.check_cluster(cp, "cp-1", "worker-1")
    await_health(cp, lab["worker-1"])


def test_down_leaves_only_the_snapshots(lab: Lab, place: Path, before: dict[str, dict[str, str]]) -> None:
    kubeboot(lab, "down", "--yes", inventory=hosts(lab, place, "cp-1", "worker-1"))
    left = [line for name, state in before.items() for line in difference(state, snapshot(lab[name]))]
    assert [line for line in left if not line.startswith("+ files: /var/lib/etcd-snapshots")] == []


def test_the_scheduled_backup_restores_the_cluster(lab: Lab, place: Path) -> None:
    inventory, new = hosts(lab, place, "cp-2", "worker-1"), lab["cp-2"]
    kubeboot(lab, "restore", f"{place}/scheduled", f"--identity={place}/key.txt", inventory=inventory)
    assert ready(new) == {"cp-2": "True", "worker-1": "True"}
    assert get(new, "secret", "db")["data"] == {"password": "MQ=="}
    assert cluster_id(new) == cluster_id(lab["worker-1"]) != ""
    kubeboot(lab, "plan", inventory=inventory)
    await_health(new, lab["worker-1"])
