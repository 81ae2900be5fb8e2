"""Four web server pods on two machines, between which NetworkPolicies are tested."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

from kubeboot.components.network import network_policies
from tests.e2e.support.harness import (
    Machine,
    eventually,
)
from tests.e2e.support.kube import KUBECTL, apply, kubectl
from tests.e2e.support.workloads import await_pods

HTTPD = """
  containers:
  - name: httpd
    image: httpd:2.4-alpine
    imagePullPolicy: IfNotPresent
    command: [httpd-foreground, -c, Listen 8080]
    readinessProbe: {httpGet: {port: 80}, periodSeconds: 1}
"""
PLACES = {
    "server": ("shop", "worker-1"),
    "friend": ("shop", "cp-1"),
    "stranger": ("shop", "worker-1"),
    "guest": ("street", "cp-1"),
}
"""The namespace and the Node of each pod."""
CLIENTS = {"friend", "stranger", "guest"}


def create(cp: Machine) -> None:
    for namespace in ("shop", "street"):
        kubectl(cp, "create", "namespace", namespace)
        kubectl(cp, "wait", "-n", namespace, "serviceaccount/default", "--for=create")
    for name, (namespace, node) in PLACES.items():
        meta = f"{{name: {name}, namespace: {namespace}, labels: {{is: {name}}}}}"
        apply(cp, f"apiVersion: v1\nkind: Pod\nmetadata: {meta}\nspec:\n  nodeName: {node}{HTTPD}")
    await_pods(cp, "--all-namespaces", "-l", "is")
    kubectl(cp, "-n", "kube-system", "rollout", "status", f"ds/{network_policies.NAME}", "--timeout=120s")


def address(cp: Machine, pod: str) -> str:
    return kubectl(cp, "get", "pod", "-n", PLACES[pod][0], pod, "-o", "jsonpath={.status.podIP}")


def succeeds(cp: Machine, pod: str, *argv: str) -> bool:
    return cp.run(*KUBECTL, "exec", "-n", PLACES[pod][0], pod, "--", *argv, check=False).code == 0


def reaches(cp: Machine, client: str, server: str = "server", port: int = 80) -> bool:
    """Return whether a new connection between two pods gets a response."""
    return succeeds(cp, client, "timeout", "2", "wget", "-qO-", f"http://{address(cp, server)}:{port}")


def admitted(cp: Machine, port: int = 80) -> set[str]:
    """Return the pods that can reach the server."""
    with ThreadPoolExecutor() as pool:
        attempts = {name: pool.submit(reaches, cp, name, port=port) for name in CLIENTS}
    return {name for name, attempt in attempts.items() if attempt.result()}


def await_admitted(cp: Machine, *names: str) -> None:
    eventually(f"exactly {names} to reach the server", 90, lambda: admitted(cp) == set(names))
