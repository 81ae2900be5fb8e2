"""Firewalls on real machines are detected, opened on request, reopened after a reload, and restored."""

from __future__ import annotations

import json
import re

import pytest

from tests.e2e.support import debian_packages
from tests.e2e.support.harness import Lab, Machine, difference, eventually, snapshot
from tests.e2e.support.kube import get
from tests.e2e.support.on_machine import join_command

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1)]

RULES = b"""
table inet filter {
	chain input {
		type filter hook input priority filter; policy drop;
		ct state established,related accept
		iifname "lo" accept
		tcp dport 22 accept
	}
	chain forward {
		type filter hook forward priority filter; policy drop;
	}
}
"""
KEEP_OTHER_TABLES = b"[Service]\nExecStop=\nExecStop=nft delete table inet filter\n"
"""Debian's unit flushes the whole ruleset, including the rules that Docker needs in a lab machine."""
UFW = "ufw default deny incoming; ufw default deny routed; ufw allow 22/tcp; ufw --force enable"


def picture(machine: Machine) -> dict[str, str]:
    """Return a snapshot of the machine, plus its firewall rules without packet counters."""
    rules = machine.run("nft", "--stateless", "list", "ruleset").out
    saved = re.sub(r"^#.*\n| \[\d+:\d+\]", "", machine.run("iptables-save").out, flags=re.MULTILINE)
    return {**snapshot(machine), "ruleset": rules, "iptables": saved}


def findings(machine: Machine) -> set[str]:
    told = json.loads(machine.run("kubeboot", "preflight", "-o", "json", check=False).out)
    return {finding["name"] for finding in told["findings"] if finding["name"].startswith("Firewall")}


def await_open(machine: Machine) -> None:
    eventually("systemd's jobs to finish", 60, lambda: "No jobs" in machine.run("systemctl", "list-jobs").out)
    machine.run("systemctl", "is-active", "kubeboot-firewall")
    assert findings(machine) == set()


def make(cp: Machine, worker: Machine) -> None:
    """Create a cluster from both machines, and assert that their pods and hosts can reach each other."""
    cp.run("kubeboot", "init", "--open-firewall")
    worker.run(*join_command(cp))
    assert len(get(cp, "nodes")["items"]) == 2
    for machine in (cp, worker):
        assert findings(machine) == set()
        machine.run("kubeboot", "doctor")


def unmake(machines: tuple[Machine, ...], before: dict[str, dict[str, str]]) -> None:
    for machine in reversed(machines):
        machine.run("kubeboot", "reset", "--yes", "--force")
        assert difference(before[machine.name], picture(machine)) == []


def test_an_nftables_drop_policy_is_detected_opened_and_restored(lab: Lab) -> None:
    cp, worker = lab["cp-1"], lab["worker-1"]
    for machine in lab.machines:
        machine.put("/etc/nftables.conf", b"table inet filter\ndelete table inet filter\n" + RULES)
        machine.put("/etc/systemd/system/nftables.service.d/test.conf", KEEP_OTHER_TABLES)
        machine.run("nft", "-f", "/etc/nftables.conf")
        assert findings(machine) == {"Firewall-policy"}
        machine.run("sh", "-c", "systemctl daemon-reload && systemctl start nftables")
    before = {machine.name: picture(machine) for machine in lab.machines}
    told = cp.run("kubeboot", "init", "--open-firewall", "--dry-run")
    assert "which opens inet filter input, inet filter forward" in told.out + told.err
    make(cp, worker)
    for machine in lab.machines:
        machine.run("systemctl", "restart", "nftables")
        await_open(machine)
        machine.run("nft", "-f", "/etc/nftables.conf")
        assert findings(machine) == {"Firewall-policy"}
    again = ("kubeboot", "init", "--open-firewall")
    told = cp.run(*again, "--dry-run")
    assert "after a firewall reload" in told.out + told.err
    cp.run(*again)
    worker.run(*join_command(cp))
    for machine in lab.machines:
        machine.run("kubeboot", "doctor")
    unmake(lab.machines, before)
    for machine in lab.machines:
        machine.run("systemctl", "stop", "nftables")


def test_ufw_and_firewalld_are_opened_and_restored(lab: Lab) -> None:
    cp, worker = lab["cp-1"], lab["worker-1"]
    debian_packages.install(cp, "ufw")
    worker.run("nft", "flush", "ruleset")  # firewalld would empty Docker's table, which a reset then deletes
    debian_packages.install(worker, "firewalld")
    cp.run("sh", "-c", UFW)
    cp.run("systemctl", "start", "ufw")
    worker.run("systemctl", "start", "firewalld")
    before = {machine.name: picture(machine) for machine in lab.machines}
    assert findings(cp) == {"Firewall-ufw"} and findings(worker) == {"Firewall-firewalld"}
    make(cp, worker)
    cp.run("ufw", "reload")
    worker.run("firewall-cmd", "--reload")
    worker.run("systemctl", "restart", "firewalld")
    cp.run("systemctl", "restart", "ufw")
    for machine in lab.machines:
        await_open(machine)
    for machine in lab.machines:
        machine.run("kubeboot", "doctor")
    unmake(lab.machines, before)
