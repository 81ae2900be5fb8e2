"""IPv6-only and dual-stack clusters. These tests run in order on the same machines."""

from __future__ import annotations

import ipaddress
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.harness import Lab, Machine, eventually, ill
from tests.e2e.test_cluster import ADMIN, get, join_command, kubectl
from tests.e2e.test_up import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.machines(workers=1, ipv6=True)]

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


def items(cp: Machine, *argv: str) -> list[dict[str, Any]]:
    found: Any = get(cp, *argv)
    return list(found["items"])


def versions(addresses: list[str]) -> list[int]:
    return [ipaddress.ip_interface(address).version for address in addresses]


def answers(machine: Machine, address: str) -> bool:
    """Return whether a web server at this address responds to the machine."""
    host = f"[{address}]" if ":" in address else address
    return machine.run("curl", "-sf", "-m", "3", "-o", "/dev/null", f"http://{host}", check=False).code == 0


def check_network(lab: Lab, families: list[int]) -> None:
    """Assert that Nodes, pods and Services have these IP families, and are reachable from every machine."""
    cp = lab["cp-1"]
    cp.run("kubectl", "--kubeconfig", ADMIN, "apply", "-f", "-", stdin=WEB.encode())
    kubectl(cp, "rollout", "status", "daemonset/web", "--timeout=120s")
    nodes, pods = items(cp, "nodes"), items(cp, "pods", "-l", "app=web")
    machines = [machine for machine in lab.machines if machine.role in ("control_plane", "worker")]
    assert len(nodes) == len(pods) == len(machines)
    for node in nodes:
        internal = [a["address"] for a in node["status"]["addresses"] if a["type"] == "InternalIP"]
        assert versions(internal) == versions(node["spec"]["podCIDRs"]) == families
    addresses = list(get(cp, "service", "web")["spec"]["clusterIPs"])  # type: ignore[index]
    assert versions(addresses) == families
    for pod in pods:
        own = [each["ip"] for each in pod["status"]["podIPs"]]
        assert versions(own) == families
        addresses += own
    for machine in machines:
        for address in addresses:
            eventually(f"{address} from {machine.name}", 10, lambda m=machine, a=address: answers(m, a))
    for pod in pods:  # the API server verifies the kubelets' serving certificates
        kubectl(cp, "logs", pod["metadata"]["name"])
        assert ill(lab[pod["spec"]["nodeName"]]) == []


def test_init_and_join_create_an_ipv6_only_cluster(lab: Lab, cp: Machine) -> None:
    cp.run("kubeboot", "init", *IPV6)
    command = join_command(cp)
    assert command[2].startswith("[fd00:")
    lab["worker-1"].run(*command)
    check_network(lab, [6])


def test_the_same_machines_become_a_dual_stack_cluster(lab: Lab, tmp_path: Path) -> None:
    for name in ("worker-1", "cp-1"):
        lab[name].run("kubeboot", "reset", "--yes", "--force")
    config = tmp_path / "cluster.yaml"
    config.write_text(DUAL_STACK)
    kubeboot(lab, "up", "--config", str(config))
    check_network(lab, [4, 6])
    assert "2 unchanged" in kubeboot(lab, "up").err


@pytest.mark.parametrize(
    ("flags", "code", "reason"),
    [
        (("--pod-network-cidr", "10.244.0.0/16"), 4, "KB_IMMUTABLE"),
        (("--service-cidr", "10.96.0.0/12,fd00:97::/112"), 4, "KB_IMMUTABLE"),
        (("--pod-network-cidr", "fd00:244::/56,10.244.0.0/16"), 2, "KB_USAGE"),
    ],
)
def test_the_pod_and_service_cidrs_cannot_be_changed(
    cp: Machine, flags: tuple[str, ...], code: int, reason: str
) -> None:
    done = cp.run("kubeboot", "init", *flags, check=False)
    assert (done.code, reason in done.err) == (code, True), done.err
