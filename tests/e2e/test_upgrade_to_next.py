"""An operator tries the minor version after the default: upgrades to it, adds a worker, and rolls back."""

from __future__ import annotations

from pathlib import Path

import pytest
from lablib import lock

from tests.e2e.support import adoption
from tests.e2e.support.harness import Lab, Machine
from tests.e2e.support.kube import kubectl
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.restoring import write_inventory
from tests.e2e.support.upgrading import NEW as DEFAULT
from tests.e2e.support.upgrading import deploy_web, require_version
from tests.e2e.support.workstation import kubeboot

(MINOR,) = lock.later_minors()
NEXT = lock.load(minor=MINOR).kubernetes
REMOVED_GATE = "InPlacePodVerticalScaling"

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(workers=2, since=lock.first_minors()[-1]),
]


@pytest.fixture(scope="module")
def hosts(lab: Lab, place: Path) -> Path:
    return write_inventory(lab, place / "hosts.json", "cp-1", "worker-1", "worker-2")


def test_the_next_version_is_neither_the_default_nor_offered(lab: Lab, place: Path, hosts: Path) -> None:
    config = adoption.write_config(place / "cluster.yaml", featureGates={REMOVED_GATE: True})
    kubeboot(lab, "up", "--config", config, inventory=hosts)
    require_version(lab, DEFAULT, hosts)
    assert NEXT not in kubeboot(lab, "upgrade", "plan", inventory=hosts).out


def test_the_upgrade_drops_a_removed_gate_and_interrupts_no_service(
    lab: Lab, cp: Machine, hosts: Path
) -> None:
    deploy_web(cp)
    plan = kubeboot(lab, "upgrade", "plan", MINOR, inventory=hosts, code=10)
    assert NEXT in plan.out and "ReleaseCandidate" in plan.out + plan.err
    with adoption.without_failed_requests(lab["worker-2"]):
        kubeboot(lab, "upgrade", "apply", MINOR, inventory=hosts)
    require_version(lab, NEXT, hosts)
    assert REMOVED_GATE not in cp.run("pgrep", "-ax", "kube-apiserver").out
    kubeboot(lab, "upgrade", "plan", inventory=hosts)


def test_a_worker_joins_with_the_next_version(lab: Lab, cp: Machine, hosts: Path) -> None:
    cp.run("kubeboot", "node", "remove", "worker-1")
    lab["worker-1"].run("kubeboot", "reset", "--yes")
    lab["worker-1"].run(*join_command(cp))
    assert NEXT in kubectl(cp, "get", "node", "worker-1")
    kubeboot(lab, "up", inventory=hosts)


def test_the_upgrade_is_rolled_back(lab: Lab, hosts: Path) -> None:
    kubeboot(lab, "upgrade", "abort", inventory=hosts)
    require_version(lab, DEFAULT, hosts)


def test_a_new_cluster_can_have_the_next_version(lab: Lab, cp: Machine, hosts: Path) -> None:
    kubeboot(lab, "down", "--yes", inventory=hosts)
    assert "release candidate" in cp.run("kubeboot", "init", "--single", "--kubernetes-version", MINOR).err
    assert f"Server Version: {NEXT}" in kubectl(cp, "version")
