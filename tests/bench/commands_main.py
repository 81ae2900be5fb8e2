"""Time the installed command line on lab machines. Each commit uses a cluster that it has created itself."""

from __future__ import annotations

import argparse
import dataclasses
import json
import signal
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from tests.bench import commands_cases, commands_lab, machines
from tests.bench.commands_cases import CASES, JOIN, RELEASE, Sample
from tests.bench.commands_lab import Workstation
from tests.bench.machines import CURRENT, say
from tests.e2e.support import earlier

_MACHINES, _LARGE = 3, 100


def main(argv: Sequence[str]) -> int:
    """Print a table and then a JSON summary. Return 1 if a bar is missed."""
    given = _parse(argv)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # the machines are removed on exit
    trees = {CURRENT: machines.TOP, given.against: earlier.source(given.against)}
    found, round_trips, workers = {}, {}, _MACHINES - given.control_planes
    for commit, tree in trees.items():
        say(f"{commit}:")
        with (
            machines.booted(workers, "commands", given.control_planes, tree) as lab,
            tempfile.TemporaryDirectory() as home,
        ):
            workstation = Workstation(Path(home), lab, tree)
            workstation.install()
            workstation.create_cluster(given.addons)
            if given.round_trips:
                round_trips[commit] = workstation.count_round_trips(CASES["plan"], 3)
            names = [name for name in given.only if name != JOIN or workers]
            found[commit] = measure(workstation, names, given.samples)
    large = {commit: commands_lab.simulate(tree, _LARGE) for commit, tree in trees.items() if given.large}
    rows = list(commands_cases.rows(found, given.against))
    print(machines.processor_name(), *commands_cases.table(rows, given.against), sep="\n")
    for commit, count in round_trips.items():
        print(f"{commit}: `plan` needs {count} round trips")
    for commit, seconds in large.items():
        print(f"{commit}: seconds of processor time for {_LARGE} simulated machines: {seconds}")
    missed = [row.name for row in rows if row.is_missed]
    summary = {"missed": missed, "roundTrips": round_trips, "large": large, "samples": found}
    print(json.dumps(summary, default=dataclasses.asdict))
    return 1 if missed else 0


def _parse(argv: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="tests/bench/commands", description=__doc__)
    parser.add_argument("-n", "--samples", type=int, default=5, help="how often each is measured")
    parser.add_argument("--against", default=RELEASE, metavar="COMMIT", help="the earlier kubeboot")
    names = [*CASES, JOIN]
    parser.add_argument("--only", nargs="+", choices=names, default=names, metavar="NAME", help="these rows")
    parser.add_argument("--control-planes", type=int, choices=(1, 3), default=1, help="the rest are workers")
    parser.add_argument("--addons", type=int, default=0, help="enable this many copies of the manual's addon")
    parser.add_argument("--round-trips", action="store_true", help="count those of `plan` over a slow link")
    parser.add_argument("--large", action="store_true", help=f"also simulate {_LARGE} machines")
    return parser.parse_args(argv)


def measure(workstation: Workstation, names: Sequence[str], samples: int) -> dict[str, list[Sample]]:
    """Time the cases that this commit has, each after one run that fills the caches of the system."""
    found = {}
    for name, case in CASES.items():
        if name in names and (workstation.tree == machines.TOP or not case.is_new):
            found[name] = [workstation.time(case) for _ in range(samples + 1)][1:]
            say(f"  {name}: {[each.seconds for each in found[name]]}, load {machines.load()}")
    if JOIN in names:
        found[JOIN] = [workstation.time_join() for _ in range(min(samples, 3))]
    return found
