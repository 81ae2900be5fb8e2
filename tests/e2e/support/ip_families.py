"""Check the pod network of IPv6-only and dual-stack clusters."""

from __future__ import annotations

import ipaddress

from tests.e2e.support.harness import Lab, Machine, await_health
from tests.e2e.support.kube import items
from tests.e2e.support.verifying import NEED_ADDONS, verify

DUAL_STACK = """
apiVersion: kubeboot.io/v1alpha1
kind: Cluster
networking:
  podSubnet: 10.244.0.0/16,fd00:244::/56
  serviceSubnet: 10.96.0.0/12,fd00:96::/112
"""
IPV6 = ("--pod-network-cidr", "fd00:244::/56", "--service-cidr", "fd00:96::/112")
WEB = """
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      tolerations: [{operator: Exists}]
      containers: [{name: httpd, image: httpd:2.4-alpine, imagePullPolicy: IfNotPresent}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80}], ipFamilyPolicy: PreferDualStack}
"""


def versions(addresses: list[str]) -> list[int]:
    return [ipaddress.ip_interface(address).version for address in addresses]


def answers(machine: Machine, address: str) -> bool:
    """Return whether a web server at this address responds to the machine."""
    host = f"[{address}]" if ":" in address else address
    return machine.run("curl", "-sf", "-m", "3", "-o", "/dev/null", f"http://{host}", check=False).code == 0


def check_network(lab: Lab, families: list[int], skipped: tuple[str, ...] = NEED_ADDONS) -> None:
    """Assert that the Nodes have these IP families, and that their pods communicate."""
    nodes = items(lab["cp-1"], "nodes")
    machines = [machine for machine in lab.machines if machine.role in ("control_plane", "worker")]
    assert len(nodes) == len(machines)
    for node in nodes:
        internal = [a["address"] for a in node["status"]["addresses"] if a["type"] == "InternalIP"]
        assert versions(internal) == versions(node["spec"]["podCIDRs"]) == families
    verify(lab["cp-1"], skipped=skipped)
    await_health(*machines)


def address(machine: Machine) -> str:
    """Return the machine's IPv6 address in the lab's network."""
    found = machine.run("ip", "-6", "-o", "address", "show", "dev", "eth1", "scope", "global").out
    return found.split()[3].partition("/")[0]
