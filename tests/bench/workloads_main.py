"""Measure the delay of the wait for workloads on lab machines."""

from __future__ import annotations

import argparse
import json
import signal
import sys
from collections.abc import Sequence

from tests.bench import workloads_lab


def main(argv: Sequence[str]) -> int:
    """Run the benchmark, and return 0 if every measured limit was met."""
    parser = argparse.ArgumentParser(prog="tests/bench/workloads", description=__doc__)
    parser.parse_args(argv)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # the machines are removed on exit
    found = workloads_lab.measure()
    print(workloads_lab.describe(found), json.dumps(found), sep="\n")
    return 0 if all(found["held"].values()) else 1
