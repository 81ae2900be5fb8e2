"""An operator checks a dual-stack cluster on the newest software with Kubernetes' own networking specs.

pip installs kubeboot with the newest dependencies. The machines run Debian testing with rust-coreutils and
sudo-rs, the lab's closest match to Ubuntu 26.04. As on RHEL, their sudo does not search /usr/local/bin.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.e2e.support import ip_families, kubernetes_specs
from tests.e2e.support.harness import (
    TOP,
    Lab,
    Machine,
    difference,
    snapshot,
)
from tests.e2e.support.restoring import write_inventory
from tests.pyz_support import build_release

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(workers=2, ipv6=True, debian=("testing",)),
]
KUBEBOOT = "/usr/local/bin/kubeboot"
NODES = ("cp-1", "worker-1", "worker-2")
CLUSTER = ("-i", "hosts.json", "--config", "dual-stack.yaml")


@pytest.fixture(scope="module")
def before(lab: Lab) -> dict[str, dict[str, str]]:
    return {machine.name: snapshot(machine) for machine in lab.machines}


@pytest.fixture(scope="module")
def programs(lab: Lab, place: Path) -> Path:
    return kubernetes_specs.prepare(lab, place)


def run(directory: Path, *argv: str | Path) -> None:
    """Run a command outside the checkout, with the virtual environment in `directory`."""
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    environment["PATH"] = f"{directory}/venv/bin:{os.defpath}"
    subprocess.run(argv, cwd=directory, env=environment, check=True)


def install(directory: Path, url: str) -> None:
    run(directory, sys.executable, "-m", "venv", "--clear", "venv")
    run(directory, "pip", "install", "--quiet", "--no-compile", f"kubeboot[ansible] @ {url}")


def test_the_machines_have_the_rust_tools(cp: Machine, before: object) -> None:
    assert "sudo-rs" in cp.run("sudo", "--version").out
    for tool in ("stat", "dd", "sha256sum", "install", "timeout", "date"):
        assert "uutils" in cp.run(tool, "--version").out


def test_the_wheel_creates_a_cluster_over_ssh(lab: Lab, cp: Machine, place: Path) -> None:
    install(place, next(build_release(place / "tree").parent.glob("kubeboot-*.whl")).as_uri())
    (place / "dual-stack.yaml").write_text(ip_families.DUAL_STACK)
    write_inventory(lab, place / "hosts.json", *NODES)
    run(place, "kubeboot", "up", *CLUSTER)
    status = json.loads(cp.run(KUBEBOOT, "status", "-o", "json", check=False).out)
    assert {node["name"] for node in status["nodes"] if node["ready"]} == set(NODES)


def test_an_installation_from_git_manages_the_same_cluster(place: Path) -> None:
    # Older versions of pip reject a URL without a host after `NAME @`.
    install(place, TOP.as_uri().replace("file://", "git+file://localhost"))
    run(place, "kubeboot", "up", *CLUSTER)
    run(place, "kubeboot", "plan", *CLUSTER)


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


def test_the_dual_stack_specs_pass(programs: Path, cp: Machine, place: Path) -> None:
    assert kubernetes_specs.run(programs, cp, place, "IPv6DualStack", "--num-nodes=2") == 22


def test_the_network_policy_specs_pass(programs: Path, cp: Machine, place: Path) -> None:
    assert kubernetes_specs.run(programs, cp, place, "Netpol") > 40


def test_down_leaves_nothing_but_the_snapshot(
    lab: Lab, place: Path, before: dict[str, dict[str, str]]
) -> None:
    run(place, "kubeboot", "down", "--yes", "-i", "hosts.json")
    for machine in lab.machines:
        left = difference(before[machine.name], snapshot(machine))
        assert [line for line in left if "/var/lib/etcd-snapshots" not in line] == []
