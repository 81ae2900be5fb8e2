"""Run the real commands on simulated machines with 30 pods each, and measure what they cost."""

from __future__ import annotations

import argparse
import dataclasses
import json
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from tests.bench.scale_cluster import Cluster, Cost
from tests.fakes.datacentre.clusters import NEW

REQUESTS, BYTES = 9_700, 480_000_000
"""The bars of an upgrade of 100 machines."""
WAIT, GROWTH, MEMORY = 2.0, 3.6, 1_000_000_000


class Command(NamedTuple):
    line: str
    settings: Mapping[str, object] = {}
    code: int = 0


COMMANDS = {
    "upgrade": Command(f"upgrade apply {NEW}"),
    "reboot": Command("os reboot"),
    "reboot-no-wait": Command("os reboot --no-workload-wait"),
    "plan": Command("plan", {"kubelet": {"maxPods": 99}}, code=10),
    "doctor": Command("doctor"),
    "rotate": Command("certs rotate-ca ca"),
    "up": Command("up"),
}
Costs = Mapping[tuple[int, str], Cost]
"""By the number of machines and the command."""


def main(argv: Sequence[str]) -> int:
    """Run the benchmark, and return 0 if every measured limit was met."""
    parser = argparse.ArgumentParser(prog="tests/bench/scale", description=__doc__)
    parser.add_argument("--machines", type=int, nargs="+", default=[100], metavar="N", help="default: 100")
    parser.add_argument("--only", nargs="+", choices=COMMANDS, default=[*COMMANDS], help="run these commands")
    parser.add_argument("--output", type=Path, metavar="DIRECTORY", help="keep what the commands print")
    given, costs = parser.parse_args(argv), dict[tuple[int, str], Cost]()
    for size in given.machines:
        cluster = Cluster(size)
        for name in given.only:
            cost, text = cluster.measure(COMMANDS[name].line, COMMANDS[name].settings)
            costs[size, name] = cost
            print(describe(size, name, cost), flush=True)
            if cost.code != COMMANDS[name].code:
                print(text[-2000:], flush=True)
            if given.output:
                given.output.mkdir(parents=True, exist_ok=True)
                (given.output / f"{size}-{name}.txt").write_text(text)
    missed = list(find_missed(costs))
    print(*(f"missed: {each}" for each in missed) if missed else ["all measured bars were met"], sep="\n")
    rows = [
        {"machines": size, "command": name, **dataclasses.asdict(costs[size, name])} for size, name in costs
    ]
    print(json.dumps({"costs": rows, "missed": missed}))
    return 1 if missed else 0


def describe(size: int, name: str, cost: Cost) -> str:
    """Format one command's results as human-readable text."""
    batches = f", {len(cost.batches)} batches of at most {max(cost.batches)}" if cost.batches else ""
    return "\n".join((
        f"{size} machines, {COMMANDS[name].line}: {cost.requests} requests and {cost.watches} watches for"
        f" {cost.bytes / 1e6:.1f} MB, {cost.seconds} s{batches}, {cost.evictions} evictions,"
        f" {cost.memory / 1e6:.0f} MB more memory, {cost.lines} lines, {cost.cpu} s of a CPU",
        *(f"  {count:6} {sent / 1e6:7.1f} MB  {kind}: {callers}" for kind, count, sent, callers in cost.top),
    ))  # fmt: skip


def find_missed(costs: Costs) -> Iterator[str]:
    """Yield the bars that these costs miss."""
    for (size, name), cost in costs.items():
        if cost.code != COMMANDS[name].code:
            yield f"{name} of {size} machines ended with exit code {cost.code}"
        limits = {"memory": MEMORY}
        if (size, name) == (100, "upgrade"):
            limits |= {"requests": REQUESTS, "bytes": BYTES}
        if (size, name) == (100, "reboot") and (quick := costs.get((size, "reboot-no-wait"))):
            limits["seconds"] = int(WAIT * quick.seconds)
        if size == 300 and (small := costs.get((100, name))):
            limits |= {"requests": int(GROWTH * small.requests), "bytes": int(GROWTH * small.bytes)}
        for figure, limit in limits.items():
            if (value := getattr(cost, figure)) > limit:
                yield f"{name} of {size} machines: {figure} {value:,}, but the bar is {limit:,}"
