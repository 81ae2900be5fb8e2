"""Observe, disturb and replace the pod network of a lab cluster."""

from __future__ import annotations

import json
from typing import Any

from tests.e2e.support.harness import SUPPORT, Lab, Machine
from tests.e2e.support.kube import ADMIN, kubectl

DROP_LARGE_PACKETS = b"""
table inet narrow {
  chain in { type filter hook input priority 0; udp dport 8472 meta length gt 1400 drop; }
}
"""
NAME, ADDRESS = "outside.example", "192.0.2.80"
RANGES = {"cp-1": "10.50.1.0/24", "worker-1": "10.50.2.0/24"}
BRIDGE = "own0"
PLUGINS = """
{"cniVersion": "1.0.0", "name": "own", "plugins": [
  {"type": "bridge", "bridge": "%s", "isGateway": true, "hairpinMode": true,
   "ipam": {"type": "host-local", "ranges": [[{"subnet": "%s"}]], "routes": [{"dst": "0.0.0.0/0"}]}},
  {"type": "portmap", "capabilities": {"portMappings": true}}]}
"""


def findings(machine: Machine) -> dict[str, Any]:
    found = json.loads(machine.run("kubeboot", "doctor", "-o", "json", check=False).out)["findings"]
    return {finding["name"]: finding for finding in found}


def follow(machine: Machine, finding: dict[str, str]) -> None:
    machine.run("env", f"KUBECONFIG={ADMIN}", "sh", "-ec", finding["hint"])


def use_name_server(lab: Lab, server: Machine) -> None:
    server.put("/root/name_server.py", (SUPPORT / "name_server.py").read_bytes())
    server.run(
        "systemd-run", "--unit=names", "python3", "/root/name_server.py", server.address, NAME, ADDRESS
    )
    for machine in lab.machines:
        machine.put("/etc/resolv.conf", f"nameserver {server.address}\n".encode())


def in_pods(cp: Machine, *argv: str) -> set[str]:
    names = kubectl(cp, "get", "pods", "-l", "app=web", "-o", "name").split()
    return {kubectl(cp, "exec", name, "--", *argv).strip() for name in names}


def install_network(lab: Lab) -> None:
    """Install the bridge plugin, and a static route to the pods of each other machine."""
    for machine in lab.machines:
        config = PLUGINS % (BRIDGE, RANGES[machine.name])
        machine.run("tee", "/etc/cni/net.d/10-own.conflist", stdin=config.encode())
        for other in lab.machines:
            if other != machine:
                machine.run("ip", "route", "add", RANGES[other.name], "via", other.address)
