"""Time `plan` for three unchanged machines. Each commit plans a cluster that it has created itself."""

from __future__ import annotations

import argparse
import json
import signal
import statistics
import sys
from collections.abc import Sequence
from pathlib import Path

from tests.bench import failover_cluster, fleet_lab, machines
from tests.bench.machines import CURRENT
from tests.e2e.support import earlier


def main(argv: Sequence[str]) -> int:
    """Print each commit's times, and then a JSON summary."""
    parser = argparse.ArgumentParser(prog="tests/bench/plan", description=__doc__)
    parser.add_argument("-n", "--samples", type=int, default=5, help="how often each is measured")
    parser.add_argument("--against", nargs="+", default=[], metavar="COMMIT", help="also earlier kubeboots")
    given = parser.parse_args(argv)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # the machines are removed on exit
    trees = {CURRENT: machines.TOP} | {commit: earlier.source(commit) for commit in given.against}
    seconds = {name: measure(tree, given.samples) for name, tree in trees.items()}
    medians = {name: statistics.median(times) for name, times in seconds.items()}
    ratios = {commit: round(medians[CURRENT] / medians[commit], 3) for commit in given.against}
    for name, times in seconds.items():
        print(f"{name:10} median {medians[name]:.2f} s  {times}")
    print(json.dumps({"ratio": ratios, "seconds": seconds}))
    return 0


def measure(tree: Path, samples: int) -> list[float]:
    """Return the seconds of each `plan`. A plan with changes fails, because its exit code is not 0."""
    with machines.booted(2, "plan") as lab:
        name = lab["cp-1"].lab
        fleet_lab.kubeboot(name, "up", *failover_cluster.SHARED_DISK, tree=tree)
        return [round(fleet_lab.kubeboot(name, "plan", tree=tree), 2) for _ in range(samples)]
