"""Compare the CPU time and memory of an idle control plane and worker between kubeboot and kubeadm."""

from __future__ import annotations

import argparse
import dataclasses
import json
import signal
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from lablib import build

from kubeboot.artifacts.bundle import Bundle
from tests.bench import failover_cluster, idle_usage, machines, observe, peers
from tests.bench.idle_usage import WHOLE, WITHOUT_FILES, Usage
from tests.bench.machines import Machine, say

WITHIN = 240.0
Cluster = Mapping[str, Usage]
"""Resource usage by machine name."""
FIGURES = {
    "cpu": "% of a core",
    "short_lived": "% of a core by short-lived processes, by who waited for them",
    "memory": "MiB",
}
TOTALS = (WHOLE, WITHOUT_FILES)
LEAST = 0.05
"""Smaller values appear only in the JSON on the last line."""


def main(argv: Sequence[str]) -> int:
    """Run the benchmark, and return 0 if each kubeboot machine uses less CPU time than kubeadm's."""
    given = arguments(argv)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # the machines are removed on exit
    found: dict[str, list[Cluster]] = {way: [] for way in given.only}
    loads: dict[str, list[float]] = {way: [] for way in given.only}
    try:
        for number in range(given.samples):
            for way in given.only:
                cluster, load = sample(way, given.rest, given.seconds)
                found[way].append(cluster)
                loads[way].append(load)
                used = ", ".join(f"{name} {usage.cpu[WHOLE]:.1f} %" for name, usage in cluster.items())
                say(f"round {number + 1}: {way}: {used}, load {load}")
    finally:
        medians = {way: median(clusters) for way, clusters in found.items() if clusters}
        for line in lines(medians):
            print(line)
        more = {"rest_seconds": given.rest, "for_seconds": given.seconds, "load": loads}
        print(json.dumps({"ratio": ratios(medians), **more, **summary(medians)}))
    return 0 if all(ratio < 1 for ratio in ratios(medians).values()) else 1


def arguments(argv: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="tests/bench/idle", description=__doc__)
    parser.add_argument("-n", "--samples", type=int, default=1, help="how often each is measured")
    parser.add_argument("--only", nargs="+", choices=[*WAYS], default=[*WAYS], help="which clusters")
    parser.add_argument("--rest", type=float, default=300, metavar="SECONDS", help="from Ready on")
    parser.add_argument(
        "--for", type=float, default=120, metavar="SECONDS", dest="seconds", help="how long it is measured"
    )
    return parser.parse_args(argv)


def sample(way: str, rest: float, seconds: float) -> tuple[Cluster, float]:
    """Create a cluster on fresh machines, and return its idle usage and the final load average."""
    with machines.booted(1, f"idle-{way}") as lab:
        control_plane, worker = lab["cp-1"], lab["worker-1"]
        for machine in (control_plane, worker):
            machines.prepare(machine)
        WAYS[way](control_plane, worker)
        failover_cluster.await_(lambda: unready(control_plane), WITHIN, f"{way}'s cluster")
        time.sleep(rest)
        return idle_usage.measure(lab, seconds), machines.load()


def kubeboot(control_plane: Machine, worker: Machine) -> None:
    """Create the cluster with kubeboot's defaults."""
    control_plane.run("kubeboot", "init", *failover_cluster.SHARED_DISK)
    worker.run(*peers.join_command("kubeboot", control_plane, worker), *failover_cluster.SHARED_DISK)


def kubeadm(control_plane: Machine, worker: Machine) -> None:
    """Create the cluster with kubeadm as documented, with flannel."""
    catalog = Bundle(build.bundle_path()).catalog()
    for machine in (control_plane, worker):
        peers.place_kubeadm(machine, catalog, tuned=False, address=control_plane.address)
    control_plane.run("sh", "-c", peers.DOCUMENTED)
    worker.run(*peers.join_command("kubeadm", control_plane, worker))


WAYS: dict[str, Callable[[Machine, Machine], None]] = {"kubeboot": kubeboot, "kubeadm": kubeadm}


def unready(control_plane: Machine) -> str | None:
    """Return the names of the Nodes and pods that are not Ready, or None."""
    api = observe.Api(control_plane)
    _, nodes = api.ask("GET", "/api/v1/nodes")
    _, pods = api.ask("GET", "/api/v1/pods")
    bad = [one for one in (*nodes["items"], *pods["items"]) if not failover_cluster.is_ready(one)]
    missing = ["a Node"] if len(nodes["items"]) < 2 else []
    return ", ".join((*missing, *(one["metadata"]["name"] for one in bad))) or None


def median(clusters: Sequence[Cluster]) -> Cluster:
    return {name: idle_usage.median([one[name] for one in clusters]) for name in clusters[0]}


def ratios(found: Mapping[str, Cluster]) -> dict[str, float]:
    """Return the ratio of kubeboot's CPU time to kubeadm's by machine; empty unless both were measured."""
    if {*found} != {*WAYS}:
        return {}
    ours, theirs = (found[way] for way in WAYS)
    return {name: round(ours[name].cpu[WHOLE] / theirs[name].cpu[WHOLE], 3) for name in ours}


def summary(found: Mapping[str, Cluster]) -> dict[str, Any]:
    return {
        way: {name: dataclasses.asdict(usage) for name, usage in cluster.items()}
        for way, cluster in found.items()
    }


def lines(found: Mapping[str, Cluster]) -> Iterator[str]:
    """Yield human-readable tables with the clusters side by side, totals and the largest values first."""
    for machine in next(iter(found.values()), {}):
        for field, unit in FIGURES.items():
            columns = [getattr(cluster[machine], field) for cluster in found.values()]
            yield f"{machine}, {unit}"
            yield f"  {'':34}" + "".join(f"{way:>10}" for way in found)
            yield from rows(columns)


def rows(columns: Sequence[Mapping[str, float]]) -> Iterator[str]:
    found = {name: [column.get(name, 0.0) for column in columns] for column in columns for name in column}
    for name, row in sorted(found.items(), key=lambda pair: (pair[0] not in TOTALS, -max(pair[1]))):
        if max(row) >= LEAST:
            yield f"  {name:34}" + "".join(f"{value:10.2f}" for value in row)
