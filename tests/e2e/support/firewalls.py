"""Host firewalls on lab machines."""

from __future__ import annotations

import json
import re

from tests.e2e.support import debian_packages
from tests.e2e.support.harness import Machine, eventually, snapshot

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


def start(machine: Machine, firewall: str) -> None:
    """Install and enable nftables, ufw or firewalld, with rules that only admit SSH."""
    if firewall == "nftables":
        machine.put("/etc/nftables.conf", b"table inet filter\ndelete table inet filter\n" + RULES)
        machine.put("/etc/systemd/system/nftables.service.d/test.conf", KEEP_OTHER_TABLES)
    elif firewall == "ufw":
        debian_packages.install(machine, firewall)
        machine.run("sh", "-c", UFW)
    else:
        machine.run("nft", "flush", "ruleset")  # firewalld would empty Docker's table, and reset delete it.
        debian_packages.install(machine, firewall)
    machine.run("systemctl", "enable", "--now", firewall)
