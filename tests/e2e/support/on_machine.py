"""Run kubeboot on a machine, and inspect what it set up there."""

from __future__ import annotations

from tests.bench import failover_cluster
from tests.e2e.support.harness import Lab, Machine

NAMES = ("cp-1", "cp-2", "cp-3")


def join_command(cp: Machine) -> list[str]:
    return cp.run("kubeboot", "token", "create", "--print-join-command").out.split()


def init(machine: Machine, *argv: str) -> list[list[str]]:
    """Run `init`, and return the join commands for a worker, a control plane and any load balancer."""
    out = machine.run("kubeboot", "init", "--upload-certs", *argv).out
    return [line.split() for line in out.splitlines()]


def journal(lab: Lab, name: str) -> str:
    return lab[name].run("sha256sum", "/var/lib/kubeboot/journal.jsonl").out


def servers(machine: Machine) -> set[str]:
    """Return the backend servers that haproxy currently reports as UP."""
    told = machine.run("sh", "-c", failover_cluster.STATS, check=False).out
    return {server for server, state in failover_cluster.servers(told).items() if state == "UP"}
