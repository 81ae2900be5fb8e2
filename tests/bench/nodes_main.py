"""Measure how many Nodes one control plane supports: simulated Nodes join until the API is too slow.

A program on another machine of the same host sends the requests of the kubelets, kube-proxy, flannel and the
network policy agents. The API is too slow when the API server reports a p99 latency above one second for all
requests except watches.
"""

from __future__ import annotations

import argparse
import json
import re
import signal
import sys
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any

from tests.bench import idle_usage, machines, observe
from tests.bench.machines import Machine, say
from tests.e2e.support import component_programs

PODS = "10.128.0.0/10"
"""A pod CIDR for 16,384 Nodes; the default is large enough for 256."""
CONFIG, PROGRAM = "/etc/simulated-nodes.conf", "/usr/local/bin/simulated-nodes"
READY_WITHIN = 120.0
REST = 20.0
"""Seconds for the watchers to catch up before the measurement starts."""
SLOWEST = 1.0
_BUCKET = re.compile(
    r'^apiserver_request_duration_seconds_bucket\{(?P<labels>.*),?le="(?P<le>[^"]+)".*\} (?P<count>\S+)$'
)
_LONG = re.compile(r'verb="(WATCH|WATCHLIST|CONNECT)"')


def main(argv: Sequence[str]) -> int:
    """Run the benchmark, and return 0 if at least one step stayed below the limit."""
    given = arguments(argv)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # the machines are removed on exit
    program = component_programs.build("conformance", nodes="kubeboot.io/lab/conformance/nodes") / "nodes"
    rows: list[dict[str, Any]] = []
    with machines.booted(1, "nodes") as lab:
        control_plane, home = lab["cp-1"], lab["worker-1"]
        machines.prepare(control_plane)
        control_plane.run("kubeboot", "init", "--pod-network-cidr", PODS)
        home.write(CONFIG, control_plane.run("kubeboot", "kubeconfig").encode())
        home.write(PROGRAM, program.read_bytes(), "0755")
        for count in range(given.step, given.most + 1, given.step):
            start(home, count - given.step + 1, given.step)
            rows.append(measure(control_plane, count, given.seconds))
            say(describe(rows[-1]))
            if not rows[-1]["holds"]:
                say(home.run("journalctl", "--no-pager", "--lines", "20", "--unit", "nodes-*"))
                break
    held = max((row["nodes"] for row in rows if row["holds"]), default=0)
    print(f"one control plane holds {held} Nodes, with a p99 below {SLOWEST:g} s")
    print(json.dumps({"nodes": held, "steps": rows}))
    return 0 if held else 1


def arguments(argv: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="tests/bench/nodes", description=__doc__)
    parser.add_argument("--step", type=int, default=50, help="how many Nodes join at a time")
    parser.add_argument("--most", type=int, default=1000, help="the measurement ends there")
    parser.add_argument(
        "--for",
        type=float,
        default=60,
        metavar="SECONDS",
        dest="seconds",
        help="how long each step is measured",
    )
    return parser.parse_args(argv)


def start(home: Machine, first: int, count: int) -> None:
    """Start `count` more simulated Nodes."""
    unit = ("systemd-run", "--quiet", f"--unit=nodes-{first}", "--property=LimitNOFILE=1048576")
    home.run(*unit, PROGRAM, f"--kubeconfig={CONFIG}", f"--first={first}", f"--count={count}")


def measure(control_plane: Machine, count: int, seconds: float) -> dict[str, Any]:
    """Measure the control plane with `count` Nodes, shortly after they and their pods have started."""
    began = time.monotonic()
    while (ready := ready_nodes(control_plane)) <= count or starting_pods(control_plane):
        if time.monotonic() - began > READY_WITHIN:
            break
        time.sleep(1)
    joined = time.monotonic() - began
    time.sleep(REST)
    before = durations(control_plane)
    usage = idle_usage.measure({"": control_plane}, seconds)[""]
    slowest = quantile(before, durations(control_plane), 0.99)
    still_ready = ready_nodes(control_plane)
    return {
        "nodes": count,
        "ready": min(ready, still_ready) - 1,
        "seconds_to_join": round(joined, 1),
        "p99_seconds": round(slowest, 3),
        "cpu_percent": round(usage.cpu[idle_usage.WHOLE], 1),
        "memory_mib": round(usage.memory[idle_usage.WITHOUT_FILES]),
        "load": machines.load(),
        "holds": min(ready, still_ready) > count and slowest < SLOWEST,
    }


def describe(row: Mapping[str, Any]) -> str:
    return (
        f"{row['nodes']} Nodes: {row['ready']} Ready after {row['seconds_to_join']:.0f} s,"
        f" p99 {row['p99_seconds']} s; the control plane takes {row['cpu_percent']} % of a core"
        f" and {row['memory_mib']} MiB; load {row['load']}"
    )


def ready_nodes(control_plane: Machine) -> int:
    """Return the number of Ready Nodes, including the control plane's own Node."""
    text = control_plane.run(
        "kubectl", "--kubeconfig", observe.ADMIN, "get", "nodes", "--no-headers", check=False
    )
    return sum(line.split()[1] == "Ready" for line in text.splitlines())


def starting_pods(control_plane: Machine) -> int:
    """Return the number of pods that are not running yet."""
    waiting = ("--all-namespaces", "--field-selector=status.phase!=Running", "--output=name")
    command = ("kubectl", "--kubeconfig", observe.ADMIN, "get", "pods", *waiting)
    return len(control_plane.run(*command, check=False).splitlines())


def durations(control_plane: Machine) -> dict[float, float]:
    """Return the API server's cumulative request counts by latency bucket, in seconds."""
    return parse_durations(
        control_plane.run("kubectl", "--kubeconfig", observe.ADMIN, "get", "--raw", "/metrics")
    )


def parse_durations(text: str) -> dict[float, float]:
    found: dict[float, float] = defaultdict(float)
    for line in text.splitlines():
        if (bucket := _BUCKET.match(line)) and not _LONG.search(bucket["labels"]):
            found[float(bucket["le"])] += float(bucket["count"])
    return dict(found)


def quantile(before: Mapping[float, float], after: Mapping[float, float], part: float) -> float:
    """Estimate the latency quantile `part` of the requests between two snapshots, as Prometheus does."""
    counts = {limit: after[limit] - before.get(limit, 0.0) for limit in sorted(after)}
    wanted = part * max(counts.values(), default=0.0)
    lower, below = 0.0, 0.0
    for limit, count in counts.items():
        if count >= wanted and count > below:
            return (
                lower
                if limit == float("inf")
                else lower + (limit - lower) * (wanted - below) / (count - below)
            )
        lower, below = limit, count
    return 0.0
