"""Conditions and joins for the failover trials. A condition returns None once it is met."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

from tests.bench import failover_cluster
from tests.bench.failover_cluster import Cluster


def silent(cluster: Cluster, name: str) -> str | None:
    """Write through this machine's API server. Return the error, or None on success."""
    body = {"metadata": {"generateName": "after-"}}
    status, said = cluster.api(name).ask("POST", "/api/v1/namespaces/default/configmaps", body)
    return None if status == 201 else f"{status}: {said}"


def join(cluster: Cluster, names: tuple[str, ...]) -> None:
    """Join more control planes concurrently, with a new certificate key."""
    first = cluster.machine("cp-1")
    key = first.run("kubeboot", "certs", "upload")
    argv = ("kubeboot", "token", "create", "--print-join-command", "--certificate-key-file", "-")
    command = first.run(*argv, stdin=key.encode()).split()
    with ThreadPoolExecutor(len(names)) as pool:
        list(pool.map(lambda name: failover_cluster.ran(cluster.machine(name), command), names))


def unknown(cluster: Cluster) -> str | None:
    """Return the control planes that are missing from the worker's haproxy, or None."""
    config = cluster.machine("worker-1").run("cat", "/etc/kubernetes/haproxy/haproxy.cfg")
    missing = [n for n in cluster.control_planes if f"server {cluster.machine(n).address}:6443" not in config]
    return ", ".join(missing) or None


def missed(cluster: Cluster, name: str) -> str | None:
    """Return a message if the Node is not Ready, or else None."""
    _, node = cluster.api(cluster.control_planes[0]).ask("GET", f"/api/v1/nodes/{name}")
    return None if failover_cluster.is_ready(node) else f"{name} is not Ready"


def noticed(cluster: Cluster, name: str) -> str | None:
    """Return None once the Node is no longer reported as Ready."""
    return None if missed(cluster, name) else f"{name} is Ready"
