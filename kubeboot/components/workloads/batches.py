"""Chooses Nodes that can be out of service at the same time, with few turns between their drains."""

from __future__ import annotations

import dataclasses
import functools
import math
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Container, Iterable, Sequence

from kubeboot.components.workloads.ledger import Ledger
from kubeboot.components.workloads.replicas import Replica, Workload
from kubeboot.components.workloads.shares import Standing

_TURNS = (1, 2, 3, math.inf)
"""A batch is filled with Nodes that need this many turns for the evictions of any workload, in this order."""
_CHOICE = 6
"""This many Nodes are considered for each place in a batch."""


@dataclasses.dataclass(frozen=True)
class Load:
    """What the work on one Node costs. The pods that are `moving` are down briefly, the others throughout."""

    pods: Sequence[Replica]
    evicted: Sequence[Replica]
    moving: Sequence[Replica]
    counts: Counter[Workload]
    staying: Counter[Workload]

    @classmethod
    def of(cls, ledger: Ledger, node: str, *, is_drained: bool) -> Load:
        pods, places = ledger.serving(ledger.view.on(node)), ledger.view.places
        evicted = [pod for pod in pods if is_drained and not pod.stays]
        moving = [pod for pod in evicted if places.can_move(pod)]
        counts = Counter(pod.workload for pod in pods)
        return cls(pods, evicted, moving, counts, counts - Counter(pod.workload for pod in moving))

    @property
    def in_place(self) -> Sequence[Replica]:
        """The pods that go down without an eviction."""
        evicted = {pod.uid for pod in self.evicted}
        return [pod for pod in self.pods if pod.uid not in evicted]


def find_conflicts(
    ledger: Ledger, loads: Sequence[Load], already_down: Callable[[Standing], int] = lambda _: 0
) -> list[Standing]:
    """Return the workloads because of which the work on these Nodes cannot begin now."""
    staying = sum((load.staying for load in loads), Counter[Workload]())
    standings = ledger.standings(dict.fromkeys(each for load in loads for each in load.counts))
    return [s for s in standings if not s.allows_together(staying[s.workload] or 1, already_down(s))]


def find_closed_budgets(
    ledger: Ledger, pods: Sequence[Replica], tied: Collection[str] = ()
) -> list[Standing]:
    """Return the workloads whose budgets do not let these pods go down in place now."""
    going = {pod.uid for pod in pods}
    found = ((cover.against_stop(going, tied), pod) for cover, pod in ledger.covers(pods))
    return [s.held_by(why) for why, pod in found if why for s in ledger.standings([pod.workload])]


def choose(ledger: Ledger, nodes: Sequence[str], drained: Container[str], size: int) -> list[str]:
    """Return the first of these Nodes, and others that can go with it. Call it while the view is read."""
    load_of = functools.cache(lambda node: Load.of(ledger, node, is_drained=node in drained))
    draft, candidates = _Draft(ledger), nodes[: size * _CHOICE]
    draft.add(nodes[0], load_of(nodes[0]))
    if not find_conflicts(ledger, [load_of(nodes[0])]):
        for turns in _TURNS:
            for node in candidates:
                if len(draft.nodes) < size and node not in draft.nodes and draft.fits(load_of(node), turns):
                    draft.add(node, load_of(node))
    return [node for node in candidates if node in draft.nodes]


class _Draft:
    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self.nodes: set[str] = set()
        self._counts, self._staying = Counter[Workload](), Counter[Workload]()
        self._pods: set[str] = set()
        self._down: set[str] = set()
        """The UIDs of their pods, and of those that are down throughout."""
        self._bound_for: dict[str, list[Replica]] = defaultdict(list)
        """For each other Node, moving pods that it could take."""

    def fits(self, load: Load, turns: float) -> bool:
        for standing in self._ledger.standings(load.counts):
            each = standing.workload
            if not self._counts[each]:
                fits = standing.allows_together(load.staying[each] or 1)
            else:
                most = turns if standing.spare and not (self._staying[each] or load.staying[each]) else 1
                fits = self._counts[each] + load.counts[each] <= most * standing.spare
            if not fits:
                return False
        return self._fits_budgets(load, turns)

    def _fits_budgets(self, load: Load, turns: float) -> bool:
        """A Node may exceed a budget only alone. Evictions can take turns, unless other pods stay down."""
        own, down = _uids(load.pods), self._down | (_uids(load.pods) - _uids(load.moving))
        for cover, _ in self._ledger.covers(load.pods):
            if not cover.count(self._pods):
                fits = cover.against_stop(_uids(load.in_place)) is None
            else:
                most = turns if cover.spare and not cover.count(down) else 1
                fits = cover.count(self._pods | own) <= most * cover.spare
            if not fits:
                return False
        return True

    def add(self, node: str, load: Load) -> None:
        """Add the Node, unless a moving pod would then have no place outside the batch."""
        away, places = {*self.nodes, node}, self._ledger.view.places
        found = [(places.find(pod, away), pod) for pod in (*load.moving, *self._bound_for[node])]
        if all(place for place, _ in found):
            self.nodes, self._counts, self._staying = (
                away,
                self._counts + load.counts,
                self._staying + load.staying,
            )
            self._pods |= _uids(load.pods)
            self._down |= _uids(load.pods) - _uids(load.moving)
            for place, pod in found:
                self._bound_for[place or ""].append(pod)


def _uids(pods: Iterable[Replica]) -> set[str]:
    return {pod.uid for pod in pods}
