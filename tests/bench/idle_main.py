"""Compare the CPU time and memory of an idle control plane and worker with kubeadm and earlier commits."""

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
from tests.bench.machines import BASELINE, CURRENT, Machine, say
from tests.e2e.support import earlier

WITHIN = 240.0
Cluster = Mapping[str, Usage]
"""Resource usage by machine name."""
FIGURES = {
    "cpu": "% of a core",
    "short_lived": "% of a core by short-lived processes, by who waited for them",
    "memory": "MiB",
}
TOTALS = (WHOLE, WITHOUT_FILES)
BARS = {
    ("kubeadm", "cp-1", "cpu"): 1.0,
    ("kubeadm", "cp-1", "memory"): 1.0,
    (BASELINE, "worker-1", "memory"): 0.92,
}
"""kubeboot's ratio to each of these figures must stay below the bar. Memory excludes the page cache."""
LEAST = 0.05
"""Smaller values appear only in the JSON on the last line."""


def main(argv: Sequence[str]) -> int:
    """Run the benchmark, and return 1 if a bar is missed."""
    given = arguments(argv)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # the machines are removed on exit
    found: dict[str, list[Cluster]] = {way: [] for way in (*given.only, *given.against)}
    loads: dict[str, list[float]] = {way: [] for way in found}
    try:
        for number in range(given.samples):
            for way in found:
                cluster, load = sample(way, given.rest, given.seconds)
                found[way].append(cluster)
                loads[way].append(load)
                used = ", ".join(
                    f"{name} {usage.cpu[WHOLE]:.1f} % {usage.memory[WITHOUT_FILES]:.0f} MiB"
                    for name, usage in cluster.items()
                )
                say(f"round {number + 1}: {way}: {used}, load {load}")
    finally:
        medians = {way: median(clusters) for way, clusters in found.items() if clusters}
        for line in (*lines(medians), *missed(medians)):
            print(line)
        more = {"rest_seconds": given.rest, "for_seconds": given.seconds, "load": loads}
        print(json.dumps({"ratio": ratios(medians), **more, **summary(medians)}))
    return 1 if any(missed(medians)) else 0


def arguments(argv: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="tests/bench/idle", description=__doc__)
    parser.add_argument("-n", "--samples", type=int, default=1, help="how often each is measured")
    parser.add_argument("--only", nargs="+", choices=[*WAYS], default=[*WAYS], help="which clusters")
    parser.add_argument("--against", nargs="+", default=[], metavar="COMMIT", help="also earlier kubeboots")
    parser.add_argument("--rest", type=float, default=300, metavar="SECONDS", help="from Ready on")
    parser.add_argument(
        "--for", type=float, default=120, metavar="SECONDS", dest="seconds", help="how long it is measured"
    )
    return parser.parse_args(argv)


def sample(way: str, rest: float, seconds: float) -> tuple[Cluster, float]:
    """Create a cluster on fresh machines, and return its idle usage and the final load average."""
    tree = machines.TOP if way in WAYS else earlier.source(way)
    with machines.booted(1, f"idle-{way}", tree=tree) as lab:
        control_plane, worker = lab["cp-1"], lab["worker-1"]
        machines.prepare_all(lab.values(), way, tree)
        WAYS.get(way, kubeboot)(control_plane, worker)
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


def ratios(found: Mapping[str, Cluster]) -> dict[str, dict[str, dict[str, float]]]:
    """Return the ratios of kubeboot's totals to those of each other cluster, by machine."""
    ours = found.get(CURRENT, {})
    return {
        way: {name: _ratios(usage, theirs[name]) for name, usage in ours.items()}
        for way, theirs in found.items()
        if way != CURRENT
    }


def _ratios(ours: Usage, theirs: Usage) -> dict[str, float]:
    return {
        "cpu": round(ours.cpu[WHOLE] / theirs.cpu[WHOLE], 3),
        "memory": round(ours.memory[WITHOUT_FILES] / theirs.memory[WITHOUT_FILES], 3),
    }


def missed(found: Mapping[str, Cluster]) -> Iterator[str]:
    for (way, machine, figure), bar in BARS.items():
        if {CURRENT, way} <= {*found} and (ratio := ratios(found)[way][machine][figure]) >= bar:
            yield f"FAILED {figure} of {machine}: the ratio to {way} is {ratio}, and the bar is {bar}"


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
