"""Debian testing with rust-coreutils and sudo-rs, which is the lab's nearest thing to Ubuntu 26.04."""

from __future__ import annotations

import pytest

from tests.e2e.harness import Lab, Machine, await_health, difference, snapshot
from tests.e2e.test_up import kubeboot, nodes

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1, debian=("testing",))]


@pytest.fixture(scope="module")
def before(lab: Lab) -> dict[str, dict[str, str]]:
    return {machine.name: snapshot(machine) for machine in lab.machines}


def test_the_machines_have_the_rust_tools(cp: Machine, before: object) -> None:
    assert "sudo-rs" in cp.run("sudo", "--version").out
    for tool in ("stat", "dd", "sha256sum", "install", "timeout", "date"):
        assert "uutils" in cp.run(tool, "--version").out


def test_up_makes_a_cluster_over_ssh(lab: Lab) -> None:
    kubeboot(lab, "up")
    assert set(nodes(lab)) == {"cp-1", "worker-1"}
    kubeboot(lab, "plan")


def test_kubeboot_and_its_scripts_work_on_the_machines(lab: Lab, cp: Machine) -> None:
    cp.run("kubeboot", "init")
    assert "nothing changed" in cp.run("kubeboot", "init").err
    for machine in lab.machines:
        timers = machine.run("systemctl", "list-timers", "--all", "--no-legend", "kubeboot-*").out.split()
        services = [word for word in timers if word.endswith(".service")]
        assert services
        machine.run("systemctl", "start", *services)
    await_health(*lab.machines)


def test_down_leaves_nothing(lab: Lab, before: dict[str, dict[str, str]]) -> None:
    kubeboot(lab, "down", "--yes")
    for machine in lab.machines:
        assert difference(before[machine.name], snapshot(machine)) == []
