"""How many replicas a workload should have, as a pure function of what is seen now and was expected before.

tests/components/workloads/test_rule.py has the table of cases.
"""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from kubeboot.components.workloads import health
from kubeboot.components.workloads.health import OUTLASTS, STEADY, Health, Sighting
from kubeboot.components.workloads.replicas import Controller, Replica
from kubeboot.components.workloads.shares import Standing
from kubeboot.components.workloads.view import Budget
from kubeboot.config import built_in_kinds

_Groups = Mapping[Health, Sequence[Sighting]]


@dataclasses.dataclass(frozen=True, kw_only=True)
class Expectation:
    """What is expected of a workload since its first disruption."""

    generation: int
    floor: int = 0
    """The replicas that must be ready again."""
    peak: int = 0
    """The most replicas that have been ready. Those above the floor are waited for only while they start."""
    excused: int = 0
    """The replicas that fail although the run has taken no working one."""
    hopeless: int = 0
    """Those of them that never start, instead of crashing. Their replacements do not count as starting."""
    nodes: frozenset[str] = frozenset()
    """A DaemonSet has no floor. Its pods must be ready again on these Nodes."""

    def without_one(self) -> Expectation:
        """Return the expectation once a replica has been evicted that will have no replacement."""
        floor, excused, hopeless = max(self.floor - 1, 0), self.excused + 1, self.hopeless + 1
        return dataclasses.replace(self, floor=floor, peak=0, excused=excused, hopeless=hopeless)


@dataclasses.dataclass(frozen=True, kw_only=True)
class Observation:
    """A workload at one moment."""

    controller: Controller
    pods: Sequence[Sighting]
    has_changed: bool = False
    """Whether the controller may be about to create a pod."""
    flap: float = 0.0
    """The longest run of a crashed pod so far. A new pod has to outlast that before it raises a floor."""
    lost_nodes: frozenset[str] = frozenset()
    """The Nodes of a DaemonSet's expectation that the run has given up."""
    budget: Budget | None = None
    max_unavailable: int = 1


class Assessment(NamedTuple):
    """How a workload stands, and the values with which the next assessment begins."""

    standing: Standing
    expectation: Expectation
    flap: float


class _Count(NamedTuple):
    expected: int
    owed: int
    has_crashed: bool
    expectation: Expectation


def assess(now: Observation, before: Expectation) -> Assessment:
    """Return how the workload stands."""
    groups: dict[Health, list[Sighting]] = {each: [] for each in Health}
    for seen in now.pods:
        groups[health.judge(seen, now.controller.min_ready)].append(seen)
    flap = _longest_flap(groups, now.flap)
    proven = _proven(groups, flap)
    if now.controller.workload.is_daemon_set:
        count = _count_daemons(now, groups, before)
    else:
        count = _count_replicas(now, groups, len(proven), before)
    standing = Standing(
        controller=now.controller,
        ready=_pods(groups[Health.READY]),
        proven=_pods(proven),
        unready=_pods(seen for each in Health if each is not Health.READY for seen in groups[each]),
        starting=_pods(groups[Health.STARTING]),
        leaving=_pods(groups[Health.LEAVING]),
        failing=_pods(seen for seen in _failed(groups) if not seen.is_cut_off),
        cut_off=_pods(seen for seen in now.pods if seen.is_cut_off),
        expected=count.expected,
        owed=count.owed,
        overdue=_pods(_overdue(groups)),
        has_crashed=count.has_crashed,
        budget=now.budget,
        max_unavailable=now.max_unavailable,
    )
    return Assessment(standing, count.expectation, flap)


def _count_replicas(now: Observation, groups: _Groups, proven: int, before: Expectation) -> _Count:
    ready, starting, crashed = (len(groups[each]) for each in (Health.READY, Health.STARTING, Health.CRASHED))
    staying = (seen for each in Health if each is not Health.LEAVING for seen in groups[each])
    present = [seen for seen in staying if not seen.pod.is_terminating]
    is_changing = bool(starting or groups[Health.LEAVING]) or now.has_changed
    wanted = _wanted(now.controller, _pods(present), before, is_changing)
    coming = max(wanted - len(present), 0) if is_changing else 0
    hoped = min(ready + starting + coming, wanted)

    floor = max(_lowered_floor(now.controller, groups, wanted, before), min(proven, wanted))
    peak, room = max(before.peak, ready), max(wanted - max(floor, ready), 0)
    hopeless = min(max(before.hopeless, wanted - hoped - crashed), room)
    excused = min(max(hopeless, wanted - hoped), room)

    # The scheduler uses a lost Node that still looks Ready. Such a pod moves five minutes later.
    misplaced = sum(seen.pod.is_pending and seen.is_given_up for seen in present)
    due = max(floor, min(peak, wanted - excused))
    overdue = len(_overdue(groups))
    return _Count(
        expected=max(wanted - excused, min(hoped + overdue, wanted) if overdue else 0),
        owed=max(due - ready - misplaced, 0),
        has_crashed=hoped < floor and crashed > 0,
        expectation=dataclasses.replace(before, floor=floor, peak=peak, excused=excused, hopeless=hopeless),
    )


def _lowered_floor(controller: Controller, groups: _Groups, wanted: int, before: Expectation) -> int:
    """Return the floor without the replicas that were scaled away, or that a lost Node holds."""
    stuck = sum(
        seen.is_given_up and not (seen.pod.is_pending or seen.pod.is_superseded)
        for seen in groups[Health.FAILING]
    )
    # When a Deployment scales down, it deletes failing pods first.
    is_deployment = controller.workload.kind == "Deployment"
    excused = min(before.excused, wanted - before.floor) if is_deployment else before.excused
    return min(before.floor, wanted - max(excused, stuck))


def _wanted(controller: Controller, pods: Sequence[Replica], before: Expectation, is_changing: bool) -> int:
    """An operator that declares no number has scaled down if it creates no pod after an edit."""
    declared, is_custom = controller.wanted, built_in_kinds.is_custom(controller.workload.api_version)
    has_own_pods = is_custom and not any(pod.controller.kind == "ReplicaSet" for pod in pods)
    if declared is not None and not has_own_pods:
        return declared
    earlier = before.floor + before.excused
    if controller.generation == before.generation:
        return max(len(pods), earlier, declared or 0)
    if declared is not None and declared >= len(pods):
        return declared
    return max(len(pods), earlier if is_changing else 0)


def _count_daemons(now: Observation, groups: _Groups, before: Expectation) -> _Count:
    """A DaemonSet's pods do not replace each other, so their Nodes are counted."""
    nodes = {each: {seen.pod.node for seen in groups[each]} for each in Health}
    ready, present = nodes[Health.READY], set[str]().union(*nodes.values())
    unplaced = max((now.controller.wanted or 0) - len(present), now.controller.unplaced)
    owed = {node for node in before.nodes - ready - now.lost_nodes if node in present or unplaced}
    coming = (nodes[Health.STARTING] | nodes[Health.LEAVING]) - ready
    absent = max(unplaced - len(owed - present), 0) if now.has_changed else 0
    overdue = {seen.pod.node for seen in _overdue(groups)}
    expected = len(ready | owed | coming | overdue) + absent
    return _Count(expected, len(owed), bool(owed & nodes[Health.CRASHED]), before)


def _overdue(groups: _Groups) -> list[Sighting]:
    """Return the pods that have failed while the run waited for them. That wait is no permission."""
    awaited = (seen for seen in _failed(groups) if seen.is_awaited)
    return [seen for seen in awaited if not (seen.is_given_up or seen.pod.is_superseded)]


def _failed(groups: _Groups) -> Sequence[Sighting]:
    return (*groups[Health.CRASHED], *groups[Health.FAILING])


def _longest_flap(groups: _Groups, before: float) -> float:
    """One pod that has started during the run and has lasted shows that the others can last too."""
    has_lasted = any(seen.report_age < math.inf for seen in _proven(groups, before))
    runs = (max(seen.pod.crash.seconds, STEADY) for seen in groups[Health.CRASHED] if seen.pod.crash)
    return max((0.0 if has_lasted else before, *runs))


def _proven(groups: _Groups, flap: float) -> list[Sighting]:
    return [seen for seen in groups[Health.READY] if seen.report_age >= flap * OUTLASTS]


def _pods(sightings: Iterable[Sighting]) -> tuple[Replica, ...]:
    return tuple(seen.pod for seen in sightings)
