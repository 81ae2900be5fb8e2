"""Measure how soon a NetworkPolicy is enforced, its cost per connection, and the enforcer's memory."""

from __future__ import annotations

import argparse
import json
import shlex
import statistics
import time
from collections.abc import Sequence

from lablib import machine_state, machine_vagrant

from tests.bench import machines
from tests.e2e.support import shop
from tests.e2e.support.harness import (
    Machine,
    eventually,
)
from tests.e2e.support.kube import KUBECTL, kubectl
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.workloads import policy

LIMITS = {"delay_seconds": 2.0, "added_microseconds": 2000.0, "memory_mib": 100.0}
ATTEMPTS = """
while :; do
  timeout 1 wget -qO /dev/null "http://$0" && cut -d' ' -f1 /proc/uptime
done
"""
CONNECT = """
import socket, statistics, sys, time
def once():
    began = time.perf_counter()
    socket.create_connection((sys.argv[1], 80), 5).close()
    return time.perf_counter() - began
print(statistics.median(once() for _ in range(2000)) * 1e6)
"""


def main(argv: Sequence[str]) -> int:
    """Print the measurements as JSON, and return 0 if all are below their limits."""
    parser = argparse.ArgumentParser(prog="tests/bench/policies", description=__doc__)
    parser.add_argument("--pods", type=int, default=100, help="how many idle pods the policy also selects")
    count = parser.parse_args(argv).pods
    with machines.booted(1, "policies") as booted:
        lab = machine_state.require(booted["cp-1"].lab)
        cp, worker = (
            Machine(m.name, m.address, m.role, machine_vagrant.connect(lab, m.name)) for m in lab.machines
        )
        cp.run("kubeboot", "init", "--single")
        worker.run(*join_command(cp))
        shop.create(cp)
        found = {
            "added_microseconds": added_latency(cp, worker),
            "delay_seconds": enforcement_delay(cp, count),
            "memory_mib": max(int(m.run("ps", "-C", "netpol", "-o", "rss=").out) for m in (cp, worker))
            / 1024,
        }
    print(json.dumps({**found, "limits": LIMITS}))
    return 0 if all(found[name] < limit for name, limit in LIMITS.items()) else 1


def added_latency(cp: Machine, worker: Machine) -> float:
    """Compare medians of 2000 pod-to-pod connections on one machine, alternating the policy off and on."""
    client = next(c for c in worker.host.containers() if c.pod == "stranger" and c.pid and not c.sandbox)
    connect = ("nsenter", "-t", str(client.pid), "-n", "python3", "-c", CONNECT, shop.address(cp, "server"))
    without, under = [], []
    for _ in range(5):
        without.append(float(worker.run(*connect).out))
        with policy(cp, "podSelector: {matchLabels: {is: server}}, ingress: [{}]"):
            time.sleep(LIMITS["delay_seconds"])
            under.append(float(worker.run(*connect).out))
    return statistics.median(under) - statistics.median(without)


def enforcement_delay(cp: Machine, count: int) -> float:
    """Return the time from the API's response to the last accepted connection. The machines share a clock."""
    idle = ("--image=httpd:2.4-alpine", f"--replicas={count}", "--", "sleep", "100000")
    kubectl(cp, "-n", "shop", "create", "deployment", "crowd", *idle)
    kubectl(cp, "-n", "shop", "rollout", "status", "deployment/crowd", "--timeout=600s")
    client = (
        *KUBECTL,
        "-n",
        "shop",
        "exec",
        "friend",
        "--",
        "sh",
        "-c",
        ATTEMPTS,
        shop.address(cp, "server"),
    )
    cp.put("/run/client", f"{shlex.join(client)} >/run/accepted".encode())
    cp.run("systemd-run", "sh", "/run/client")
    eventually("connections", 60, lambda: cp.run("cat", "/run/accepted", check=False).out.count("\n") > 10)
    with policy(cp, "podSelector: {}, policyTypes: [Ingress]"):
        answered = float(cp.run("cat", "/proc/uptime").out.split()[0])
        time.sleep(3 * LIMITS["delay_seconds"])
        return float(cp.run("tail", "-n1", "/run/accepted").out) - answered
