"""One upgrade of the only control plane, in which everything goes wrong while the worker is switched off.

It is killed, fails because the new scheduler does not start, and loses power. Each run starts from another
home directory, and the last one on the control plane itself.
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
from tests.e2e.support.power import boot, power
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


@pytest.fixture(scope="module")
def hosts(lab: Lab, place: Path) -> Path:
    return write_inventory(lab, place / "hosts.json", "cp-1")


def kill_after(lab: Lab, hosts: Path, *steps: str) -> None:
    for step in steps:
        with upgrading_until(lab, step, hosts) as run:
            run.kill()


def test_the_worker_is_switched_off(lab: Lab, cp: Machine, place: Path) -> None:
    make_old_cluster(lab, place)
    kubectl(cp, "create", "configmap", "kept", "--from-literal=a=b")
    cp.run("sh", "-c", BREAK_NEW_SCHEDULER)
    power(lab, lab["worker-1"], "kill")
    eventually("a Node that does not report", 180, lambda: ready(cp)["worker-1"] == "Unknown")


def test_runs_are_killed_before_and_while_the_api_server_is_stopped(lab: Lab, hosts: Path) -> None:
    kill_after(lab, hosts, "Copy the new executables next to the old ones", "Record the upgrade")
    kill_after(lab, hosts, "Wait for the API server to exit", "Write the kube-apiserver static pod manifest")


def test_a_failing_scheduler_rolls_back_everything_but_etcd(lab: Lab, cp: Machine, hosts: Path) -> None:
    failed = kubeboot(lab, "upgrade", "apply", "1.37", inventory=hosts, code=1)
    cp.run("systemctl", "stop", "refuse")
    assert "etcd stays at version 3.7." in failed.err and "restored, and works" in failed.err, failed.err
    assert "etcd:3.7." in cp.run("grep", " image: ", "/etc/kubernetes/manifests/etcd.yaml").out
    assert set(versions(lab).values()) == {OLD}
    eventually("a Ready Node", 120, lambda: ready(cp)["cp-1"] == "True")
    saved = f"/var/lib/etcd-snapshots/before-{NEW}.db"
    assert '"revision"' in cp.run("kubeboot", "etcd", "snapshot", "status", saved, "-o", "json").out


def test_the_control_plane_loses_power(lab: Lab, cp: Machine, hosts: Path) -> None:
    with upgrading_until(lab, "Wait for the API server to exit", hosts, "--timeout-scale=0.3") as run:
        power(lab, cp, "kill")
        assert run.wait(240) != 0
    boot(lab, "cp-1")


def test_runs_are_killed_while_the_kubelet_is_stopped(lab: Lab, hosts: Path) -> None:
    kill_after(lab, hosts, "Stop the static pods that the kubelet will recreate", "Install kubelet")


def test_the_next_run_finishes_with_the_data_intact(cp: Machine) -> None:
    upgraded = cp.run("kubeboot", "upgrade", "apply", "1.37")
    assert f"do not run {NEW} yet: worker-1 ({OLD}, cordoned)" in upgraded.err
    assert "on worker-1: sudo " in upgraded.err
    assert get(cp, "configmap", "kept")["data"] == {"a": "b"}


def test_the_worker_stays_cordoned_until_it_is_upgraded(lab: Lab, cp: Machine) -> None:
    boot(lab, "worker-1")
    eventually("a Ready Node", 180, lambda: ready(cp)["worker-1"] == "True")
    assert get(cp, "node", "worker-1")["spec"]["unschedulable"]
    for command in ("status", "doctor"):
        assert "sudo kubeboot upgrade node" in cp.run("kubeboot", command, check=False).out
    lab["worker-1"].run("kubeboot", "upgrade", "node")
    assert "unschedulable" not in get(cp, "node", "worker-1")["spec"]
    assert set(versions(lab).values()) == {NEW}
    kubeboot(lab, "up")  # only a workstation spreads CoreDNS and updates the stored inventory
    require_version(lab, NEW)
