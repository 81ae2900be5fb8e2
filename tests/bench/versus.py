"""Time two methods alternately on fresh machines, and compare the ratio of their times with a limit."""

from __future__ import annotations

import argparse
import dataclasses
import json
import statistics
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from tests.bench import failover_cluster, machines
from tests.bench.machines import say

WITHIN = 240.0


@dataclasses.dataclass(frozen=True)
class Sample:
    """Seconds until the last command returned, and until the Nodes were Ready."""

    command: float
    ready: float
    load: float
    rerun: float = 0.0
    """Seconds for a second run, which changes nothing. Zero if it was not measured."""


Samples = Mapping[str, Sequence[Sample]]
"""The samples by method."""


@dataclasses.dataclass(frozen=True)
class Contest:
    """A comparison of two methods, in which `ours` may take at most `bar` times as long as the other.

    `ways` lists the methods in the order in which `sample` measures them. `what` describes the measured
    operation, and `more` is added to the summary.
    """

    prog: str
    about: str | None
    what: str
    ways: tuple[str, str]
    ours: str
    bar: float
    sample: Callable[[str], Sample]
    samples: int = 1
    more: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    rerun_bar: float = 0.0
    """The limit in seconds for the second run of `ours`, if the samples measure it."""

    def ratio(self, found: Samples) -> float:
        """Return the ratio of the median of `ours` to the median of the other method."""
        (other,) = set(self.ways) - {self.ours}
        return median(found[self.ours]) / median(found[other])

    def summary(self, found: Samples) -> dict[str, Any]:
        """Return all results for the one-line JSON summary."""
        samples = {way: [dataclasses.asdict(one) for one in found[way]] for way in self.ways}
        return {"ratio": round(self.ratio(found), 3), "bar": self.bar, **self.more, **samples}


def main(contest: Contest, argv: Sequence[str]) -> int:
    """Run the comparison, and return 0 if `ours` meets the limit. The last line of output is JSON."""
    parser = argparse.ArgumentParser(prog=contest.prog, description=contest.about)
    parser.add_argument(
        "-n", "--samples", type=int, default=contest.samples, help="how often each is measured"
    )
    given = parser.parse_args(argv)
    found: dict[str, list[Sample]] = {way: [] for way in contest.ways}
    for number in range(given.samples):
        for way in contest.ways:
            found[way].append(contest.sample(way))
            say(f"round {number + 1}: {way} {found[way][-1]}")
    for way, made in found.items():
        times = ", ".join(f"{one.ready:.2f}" for one in made)
        print(f"{way:10} {contest.what}, median {median(made):.2f} s  [{times}]")
    print(f"ratio {contest.ratio(found):.3f}, the bar is {contest.bar}")
    if rerun := statistics.median(one.rerun for one in found[contest.ours]):
        print(f"second run {rerun:.2f} s, the bar is {contest.rerun_bar} s")
    print(json.dumps(contest.summary(found)))
    return 0 if contest.ratio(found) <= contest.bar and rerun <= contest.rerun_bar else 1


def timed(act: Callable[[], object], lacking: Callable[[], str | None], what: str) -> Sample:
    """Time a call to `act` and the wait for `what`, which lasts until `lacking` returns None."""
    load, began = machines.load(), time.monotonic()
    act()
    returned = time.monotonic() - began
    failover_cluster.await_(lacking, WITHIN, what, pause=0.1)
    return Sample(returned, time.monotonic() - began, load)


def median(made: Sequence[Sample]) -> float:
    return statistics.median(one.ready for one in made)
