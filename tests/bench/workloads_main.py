"""Measure the wait for workloads: its delay on lab machines, and its cost in a large simulated cluster."""

from __future__ import annotations

import argparse
import json
import signal
import sys
from collections.abc import Sequence
from typing import Any

from tests.bench import workloads_lab, workloads_simulated


def main(argv: Sequence[str]) -> int:
    """Run the benchmark, and return 0 if every measured limit was met."""
    parser = argparse.ArgumentParser(prog="tests/bench/workloads", description=__doc__)
    parser.add_argument("--only", choices=("lab", "simulated"), help="run one of the two parts")
    parser.add_argument("--nodes", type=int, default=1000, help="simulated Nodes, each with 30 pods")
    parser.add_argument("--batches", type=int, help="end the simulated run after so many batches")
    given = parser.parse_args(argv)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # the machines are removed on exit
    found: dict[str, Any] = {}
    if given.only != "lab":
        found["simulated"] = workloads_simulated.measure(given.nodes, given.batches)
        print(workloads_simulated.describe(found["simulated"]))
    if given.only != "simulated":
        found["lab"] = workloads_lab.measure()
        print(workloads_lab.describe(found["lab"]))
    print(json.dumps(found))
    return 0 if all(all(part["held"].values()) for part in found.values()) else 1
