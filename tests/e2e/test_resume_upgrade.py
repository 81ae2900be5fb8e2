"""Upgrade the only control plane while everything goes wrong.

The upgrade is killed, loses power, and is resumed or rolled back from other workstations. Then a worker joins
and is switched off, and the next attempt fails because the new scheduler does not start.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.e2e.support.harness import Lab, Machine, eventually
from tests.e2e.support.kube import (
    get,
    kubectl,
    ready,
    versions,
)
from tests.e2e.support.power import power
from tests.e2e.support.restoring import write_inventory
from tests.e2e.support.upgrading import (
    BREAK_NEW_SCHEDULER,
    NEW,
    OLD,
    make_old_cluster,
    require_version,
    upgrading_until,
)
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1, since="1.36")]

STEPS = (
    "Copy the new executables next to the old ones",
    "Record the upgrade",
    "Wait for the API server to exit",
    "Write the kube-apiserver static pod manifest",
    "Wait for the API server to exit",
    "Stop the static pods that the kubelet will recreate",
    "Install kubelet",
)
"""The steps at which to kill, in order. After some, the only API server or the kubelet is stopped."""


@pytest.fixture(scope="module")
def hosts(lab: Lab, cp: Machine, place: Path) -> Path:
    """Create a cluster with some data on cp-1, and return its inventory."""
    path = write_inventory(lab, place / "hosts.json", "cp-1")
    make_old_cluster(lab, place, path)
    kubectl(cp, "create", "configmap", "kept", "--from-literal=a=b")
    return path


def test_each_run_continues_where_the_last_one_was_killed(lab: Lab, hosts: Path) -> None:
    for step in STEPS:
        with upgrading_until(lab, step, hosts) as run:
            run.kill()
    kubeboot(lab, "upgrade", "apply", "1.37", inventory=hosts)
    require_version(lab, NEW, hosts)


def test_abort_rolls_back_the_finished_upgrade(lab: Lab, hosts: Path) -> None:
    kubeboot(lab, "upgrade", "abort", inventory=hosts)
    require_version(lab, OLD, hosts)


def test_the_upgrade_resumes_after_a_power_loss(lab: Lab, cp: Machine, hosts: Path) -> None:
    for step in ("Wait for the API server to exit", "Stop the static pods"):
        with upgrading_until(lab, step, hosts) as run:
            power(lab, cp, "kill")
            assert run.wait(240) != 0
        power(lab, cp, "start")
    with upgrading_until(lab, f"Wait for cp-1 to run {NEW}", hosts) as run:
        run.kill()


def test_abort_rolls_back_the_unfinished_upgrade(lab: Lab, hosts: Path) -> None:
    kubeboot(lab, "upgrade", "abort", inventory=hosts)
    require_version(lab, OLD, hosts)


def test_a_worker_joins_and_is_switched_off(lab: Lab, cp: Machine) -> None:
    kubeboot(lab, "up")
    power(lab, lab["worker-1"], "kill")
    eventually("a Node that does not report", 180, lambda: ready(cp)["worker-1"] == "Unknown")


def test_a_failing_scheduler_rolls_back_everything_but_etcd(lab: Lab, cp: Machine) -> None:
    cp.run("sh", "-c", BREAK_NEW_SCHEDULER)
    failed = cp.run("kubeboot", "upgrade", "apply", "1.37", check=False)
    cp.run("systemctl", "stop", "refuse")
    assert failed.code == 1 and "etcd stays at version 3.7." in failed.err, failed.err
    assert "etcd:3.7." in cp.run("grep", " image: ", "/etc/kubernetes/manifests/etcd.yaml").out
    assert set(versions(lab).values()) == {OLD}
    eventually("a Ready Node", 120, lambda: ready(cp)["cp-1"] == "True")
    saved = f"/var/lib/etcd-snapshots/before-{NEW}.db"
    assert '"revision"' in cp.run("kubeboot", "etcd", "snapshot", "status", saved, "-o", "json").out


def test_the_next_run_finishes_with_the_data_intact(cp: Machine) -> None:
    upgraded = cp.run("kubeboot", "upgrade", "apply", "1.37")
    assert f"do not run {NEW} yet: worker-1 ({OLD}, cordoned)" in upgraded.err
    assert get(cp, "configmap", "kept")["data"] == {"a": "b"}


def test_the_worker_stays_cordoned_until_it_is_upgraded(lab: Lab, cp: Machine) -> None:
    power(lab, lab["worker-1"], "start")
    eventually("a Ready Node", 180, lambda: ready(cp)["worker-1"] == "True")
    assert get(cp, "node", "worker-1")["spec"]["unschedulable"]
    for command in ("status", "doctor"):
        assert "sudo kubeboot upgrade node" in cp.run("kubeboot", command, check=False).out
    lab["worker-1"].run("kubeboot", "upgrade", "node")
    assert "unschedulable" not in get(cp, "node", "worker-1")["spec"]
    require_version(lab, NEW)
