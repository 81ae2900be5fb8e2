"""Debian testing with rust-coreutils and sudo-rs, the lab's closest match to Ubuntu 26.04.

As on RHEL, its sudo does not search /usr/local/bin.
"""

from __future__ import annotations

import json

import pytest

from tests.e2e.support.harness import Lab, Machine, difference, snapshot
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1, debian=("testing",))]

KUBEBOOT = "/usr/local/bin/kubeboot"


@pytest.fixture(scope="module")
def before(lab: Lab) -> dict[str, dict[str, str]]:
    return {machine.name: snapshot(machine) for machine in lab.machines}


def test_the_machines_have_the_rust_tools(cp: Machine, before: object) -> None:
    assert "sudo-rs" in cp.run("sudo", "--version").out
    for tool in ("stat", "dd", "sha256sum", "install", "timeout", "date"):
        assert "uutils" in cp.run(tool, "--version").out


def test_up_creates_a_cluster_over_ssh(lab: Lab) -> None:
    kubeboot(lab, "up")
    status = json.loads(lab["cp-1"].run(KUBEBOOT, "status", "-o", "json", check=False).out)
    assert {node["name"] for node in status["nodes"] if node["ready"]} == {"cp-1", "worker-1"}
    kubeboot(lab, "plan")


def test_kubeboot_and_its_scripts_work_on_the_machines(lab: Lab, cp: Machine) -> None:
    cp.run(KUBEBOOT, "init")
    assert "nothing changed" in cp.run(KUBEBOOT, "init").err
    lab["worker-1"].run(*cp.run(KUBEBOOT, "token", "create", "--print-join-command").out.split())
    for machine in lab.machines:
        timers = machine.run("systemctl", "list-timers", "--all", "--no-legend", "kubeboot-*").out.split()
        services = [word for word in timers if word.endswith(".service")]
        assert services
        machine.run("systemctl", "start", *services)
        found = machine.run(KUBEBOOT, "doctor", check=False).out.splitlines()
        assert found and [line for line in found if "[ERROR" in line and "[ERROR Disk" not in line] == []


def test_down_leaves_nothing_but_the_snapshot(lab: Lab, before: dict[str, dict[str, str]]) -> None:
    kubeboot(lab, "down", "--yes")
    for machine in lab.machines:
        left = difference(before[machine.name], snapshot(machine))
        assert [line for line in left if "/var/lib/etcd-snapshots" not in line] == []
