"""Query a lab cluster with kubectl."""

from __future__ import annotations

import json
from typing import Any

from tests.e2e.support.harness import Lab, Machine, eventually

ADMIN = "/etc/kubernetes/admin.conf"
KUBECTL = ("kubectl", "--kubeconfig", ADMIN)
FETCH = ("timeout", "5", "wget", "-qO-")


def kubectl(machine: Machine, *argv: str, stdin: bytes | None = None) -> str:
    return machine.run("kubectl", "--kubeconfig", ADMIN, *argv, stdin=stdin).out


def versions(lab: Lab) -> dict[str, str]:
    found = items(lab["cp-1"], "nodes")
    return {node["metadata"]["name"]: node["status"]["nodeInfo"]["kubeletVersion"] for node in found}


def images(lab: Lab) -> set[str]:
    """Return the image tags of the control plane pods."""
    pods = items(lab["cp-1"], "pods", "-n", "kube-system", "-l", "tier=control-plane")
    return {pod["spec"]["containers"][0]["image"].rpartition(":")[2] for pod in pods}


def get(cp: Machine, *argv: str) -> Any:
    return json.loads(kubectl(cp, "get", "-o", "json", *argv))


def items(cp: Machine, *argv: str) -> list[Any]:
    return list(get(cp, *argv)["items"])


def apply(cp: Machine, manifest: str) -> None:
    kubectl(cp, "apply", "-f", "-", stdin=manifest.encode())


def nodes(lab: Lab) -> dict[str, dict[str, str]]:
    """Return the labels of each Ready Node, by name."""
    found = items(lab["cp-1"], "nodes")
    return {
        node["metadata"]["name"]: node["metadata"]["labels"]
        for node in found
        if any(c["type"] == "Ready" and c["status"] == "True" for c in node["status"]["conditions"])
    }


def ready(machine: Machine, *argv: str) -> dict[str, str]:
    found = json.loads(kubectl(machine, *argv, "get", "nodes", "-o", "json"))["items"]
    return {
        n["metadata"]["name"]: next(c["status"] for c in n["status"]["conditions"] if c["type"] == "Ready")
        for n in found
    }


def await_spread_dns(cp: Machine) -> None:
    """Wait until one of the CoreDNS pods has moved to worker-1, some seconds after its join."""
    places = ("get", "pods", "-A", "-l", "k8s-app=kube-dns", "-o", "jsonpath={.items[*].spec.nodeName}")
    eventually("CoreDNS to spread", 120, lambda: sorted(kubectl(cp, *places).split()) == ["cp-1", "worker-1"])


def configmaps(machine: Machine) -> set[str]:
    return set(kubectl(machine, "get", "configmaps", "-o", "name").split())


def cordoned(cp: Machine) -> list[str]:
    return kubectl(cp, "get", "nodes", "--field-selector=spec.unschedulable=true", "-o", "name").split()
