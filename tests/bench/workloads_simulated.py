"""Measure the wait for workloads alone, in its own process, against a simulated API server on loopback."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Mapping
from typing import Any

from tests.bench import machines
from tests.bench.workloads_cluster import Cluster
from tests.fakes import tls

MEMORY, WHOLE_LISTS = 100_000_000, 1


def measure(nodes: int, batches: int | None) -> dict[str, Any]:
    """Reboot all Nodes, or the first `batches`, with the default --max-unavailable of 10%."""
    cluster, load = Cluster(nodes), machines.load()
    with tls.serving(cluster.answer) as server:
        given = {"server": server.url, "authority": tls.authority().certificate.decode()}
        work = {"nodes": [*cluster.nodes], "size": max(1, nodes // 10), "batches": batches}
        done = subprocess.run(
            (sys.executable, "-P", "-m", "tests.bench.workloads_run"),
            input=json.dumps(given | work),
            env=machines.workstation(),
            capture_output=True,
            text=True,
            check=False,
        )
    if done.returncode:
        raise machines.Failed(f"the wait failed with exit code {done.returncode}\n{done.stderr[-3000:]}")
    if cluster.totals["shared"]:
        raise machines.Failed("the Nodes of a batch shared a small workload")
    if min(cluster.delays, default=0) < 0:
        raise machines.Failed("a batch began before the previous one had recovered")
    used, lists = json.loads(done.stdout), cluster.totals["whole lists"]
    return {
        "nodes": nodes,
        "pods": len(cluster.pods),
        "batches": cluster.batches,
        "delays": cluster.delays,
        "requests": dict(cluster.requests.most_common()),
        "wholeLists": lists,
        "podsSent": cluster.totals["pods"],
        "bytesSent": cluster.totals["bytes"],
        **used,
        "load": load,
        "held": {"memory": used["memory"] <= MEMORY, "lists": lists <= WHOLE_LISTS},
    }


def describe(found: Mapping[str, Any]) -> str:
    """Format the results as human-readable text."""
    phases = ", ".join(f"{name} {took} s" for name, took in found["seconds"].items())
    return (
        f"{sum(found['batches'])} of {found['nodes']} Nodes with {found['pods']} pods,"
        f" in {len(found['batches'])} batches of at most {max(found['batches'])}\n"
        f"{found['memory'] / 1e6:.0f} MB more memory; the limit is {MEMORY / 1e6:.0f} MB\n"
        f"all pods were listed {found['wholeLists']} times; the limit is {WHOLE_LISTS}\n"
        f"{sum(found['requests'].values())} requests returned {found['podsSent']} pods,"
        f" and {found['bytesSent'] / 1e6:.0f} MB in all\n"
        f"{found['cpu']} s of a CPU; {phases}"
    )
