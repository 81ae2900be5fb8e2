"""What a run expects of each workload that it has disrupted, and how each workload stands against that."""

from __future__ import annotations

import contextlib
import dataclasses
import enum
import functools
import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence

from kubeboot import timeouts, waiting
from kubeboot.components.cluster import addons
from kubeboot.components.workloads import replicas
from kubeboot.components.workloads.attendance import Attendance
from kubeboot.components.workloads.record import Row
from kubeboot.components.workloads.replicas import Controller, Replica, Workload
from kubeboot.components.workloads.shares import Standing
from kubeboot.components.workloads.view import ClusterView
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients import built_in_kinds

STEADY = 2.0
"""Seconds for which a pod must stay ready. Without a probe, even a crashing container is ready briefly."""
DOUBTFUL = 20.0
"""The same for a pod that has crashed, or whose status may be older than its kubelet."""
_OUTLASTS = 1.5
"""A container is flapping until it has run this many times as long as before its crash."""
_CREATION = 60.0
"""Seconds within which a controller creates a missing pod, if it can, even after a leader election."""


class Health(enum.Enum):
    READY = enum.auto()
    STARTING = enum.auto()
    LEAVING = enum.auto()
    CRASHED = enum.auto()
    FAILING = enum.auto()


@dataclasses.dataclass
class _Expectation:
    """What is expected of a workload since its first disruption."""

    floor: int
    """The replicas that must be ready again."""
    generation: int
    peak: int = 0
    """The most replicas that have been ready. Those above the floor are waited for only while they start."""
    excused: int = 0
    """The replicas that fail although the run has taken no working one."""
    hopeless: int = 0
    """Those of them that never start, instead of crashing. Their replacements do not count as starting."""
    nodes: set[str] = dataclasses.field(default_factory=set)
    """A DaemonSet has no floor. Its pods must be ready again on these Nodes."""


class Ledger:
    """Use it only while the view is being read. A pod may be starting for `seconds`."""

    def __init__(self, view: ClusterView, seconds: float, max_unavailable: int) -> None:
        self.view, self.seconds, self.max_unavailable = view, seconds, max_unavailable
        self.attendance = Attendance(view)
        self._expectations: dict[Workload, _Expectation] = {}
        self._inherited: dict[Workload, _Expectation] = {}
        """What unfinished runs of other commands expect. This run adopts it when it disrupts the workload."""
        self._taken: set[str] = set()
        """The UIDs of the pods that are being evicted, which the view may not show yet."""
        self._doubted: dict[str, tuple[int, float]] = {}
        """For a pod's UID, a report that may be out of date, and the time until which it does not count."""
        self._rebooted: dict[str, int] = {}
        """For a pod's UID, the number of restarts that the run's reboot explains."""
        self._flaps: dict[Workload, float] = defaultdict(float)
        """The longest run of a crashed pod. Its replacement has to outlast that before it raises a floor."""
        self._standings: dict[Workload, Standing | None] = {}
        self._round = -1

    @contextlib.contextmanager
    def current(self) -> Iterator[None]:
        """Read the current view within the block."""
        self.view.begin(with_pods=True)
        with self.view.current():
            self.attendance.update()
            yield

    @property
    def workloads(self) -> Sequence[Workload]:
        """The workloads that have been disrupted."""
        return list(self._expectations)

    # What the run does to pods.

    def expect(self, pods: Iterable[Replica]) -> None:
        """Note that these serving pods are about to be disrupted."""
        for workload, group in replicas.by_workload(pods).items():
            if workload not in self._expectations and (standing := self._standing(workload)):
                new = _Expectation(0, standing.controller.generation)
                self._expectations[workload] = self._inherited.get(workload, new)
                del self._standings[workload]
                self._standing(workload)  # This sets the floor.
            if workload.is_daemon_set and workload in self._expectations:
                self._expectations[workload].nodes.update(pod.node for pod in self._proven(group))

    def take(self, pod: Replica) -> None:
        """Count a pod as missing from now on."""
        self._taken.add(pod.uid)
        self._standings.pop(pod.workload, None)

    def give_back(self, pod: Replica) -> None:
        """Note that a pod has not been evicted after all."""
        if pod.uid in self._taken:
            self._taken.remove(pod.uid)
            self._standings.pop(pod.workload, None)

    def write_off(self, pod: Replica) -> None:
        """Expect no replacement for an evicted pod."""
        if expectation := self._expectations.get(pod.workload):
            expectation.floor, expectation.peak = max(expectation.floor - 1, 0), 0
            expectation.excused, expectation.hopeless = expectation.excused + 1, expectation.hopeless + 1
            self._standings.pop(pod.workload, None)

    def doubt(self, pod: Replica, seconds: float = math.inf, *, reboots: bool = False) -> None:
        """Do not believe the pod's present report for this long, because its kubelet restarts."""
        self._doubted[pod.uid] = pod.report, waiting.CLOCK.now() + timeouts.scaled(seconds)
        self._rebooted |= {pod.uid: pod.restarts + 1} if reboots else {}
        self._standings.pop(pod.workload, None)

    # The record for a resumed run.

    def rows(self, homeless: Iterable[Replica] = ()) -> Iterator[Row]:
        """Yield the expectations, without the pods that are going to be written off."""
        lost = replicas.by_workload(pod for pod in homeless if pod.uid not in self._taken)
        for workload, each in self._expectations.items():
            if workload.is_daemon_set:
                yield from (Row(workload, node, 1, each.generation) for node in sorted(each.nodes))
            else:
                yield Row(workload, "", max(each.floor - len(lost.get(workload, ())), 0), each.generation)

    def restore(self, rows: Iterable[Row]) -> None:
        self._expectations |= self._read(rows)

    def inherit(self, rows: Iterable[Row]) -> list[Workload]:
        """Expect at least what another command's record does, and return its workloads."""
        recorded, self._standings = self._read(rows), {}
        for workload, each in recorded.items():
            known = self._expectations.get(workload) or self._inherited.setdefault(workload, each)
            known.floor, known.nodes = max(known.floor, each.floor), known.nodes | each.nodes
        return list(recorded)

    def _read(self, rows: Iterable[Row]) -> dict[Workload, _Expectation]:
        found: dict[Workload, _Expectation] = {}
        for row in rows:
            owner = self.view.owner_of(row.workload) if row.workload.kind == "ReplicaSet" else None
            expectation = found.setdefault(owner or row.workload, _Expectation(0, row.generation))
            if not row.workload.is_daemon_set:
                expectation.floor += row.ready  # The ReplicaSets of a custom kind may have a row each.
            elif row.ready:
                expectation.nodes.add(row.node)
        return found

    def clear(self) -> None:
        self._expectations, self._inherited, self._standings = {}, {}, {}

    # How pods and workloads stand.

    def serving(self, pods: Iterable[Replica]) -> list[Replica]:
        """Return those of these pods whose loss counts against the share of their workload."""
        return [
            pod
            for pod in pods
            if pod.is_lasting and pod.workload not in own_daemon_sets()
            if (standing := self._standing(pod.workload))
            and pod.is_ready
            and self._judge(pod, standing.controller) in (Health.READY, Health.STARTING)
        ]

    def standings(self, workloads: Iterable[Workload]) -> list[Standing]:
        """Return how these workloads stand, except for those that are exempt or have been deleted."""
        return [standing for workload in workloads if (standing := self._standing(workload))]

    def _standing(self, workload: Workload) -> Standing | None:
        if self._round != self.view.round:
            self._round, self._standings = self.view.round, {}
        if workload not in self._standings:
            standing = self._assess(workload, may_be_old=True)
            is_at_rest = standing and not (standing.missing or standing.unready)
            self._standings[workload] = standing if is_at_rest else self._assess(workload, may_be_old=False)
        return self._standings[workload]

    def _assess(self, workload: Workload, *, may_be_old: bool) -> Standing | None:
        controller = self.view.controller(workload, may_be_old=may_be_old)
        if controller is None or controller.is_exempt:
            return None
        pods = [pod for pod in self.view.replicas_of(workload) if pod.is_lasting and not pod.has_ended]
        groups: dict[Health, list[Replica]] = defaultdict(list)
        for pod in pods:
            groups[self._judge(pod, controller)].append(pod)
        self._note_flaps(workload, groups)
        known = self._expectations.get(workload) or self._inherited.get(workload)
        expectation = known or _Expectation(0, controller.generation)
        count = self._count_daemons if workload.is_daemon_set else self._count_replicas
        expected, owed, has_crashed = count(controller, groups, expectation)
        return Standing(
            controller=controller,
            ready=groups[Health.READY],
            unready=[pod for health, group in groups.items() if health is not Health.READY for pod in group],
            starting=groups[Health.STARTING],
            expected=expected,
            owed=owed,
            has_crashed=has_crashed,
            budget=None if workload.is_daemon_set else self.view.budget_of(pods),
            max_unavailable=self.max_unavailable,
        )

    def _count_replicas(
        self, controller: Controller, groups: Mapping[Health, list[Replica]], known: _Expectation
    ) -> tuple[int, int, bool]:
        """Update the expectation. Return the replicas that are expected and owed, and whether one crashed."""
        ready, starting = len(groups[Health.READY]), len(groups[Health.STARTING])
        present = [pod for health, group in groups.items() if health is not Health.LEAVING for pod in group]
        present = [pod for pod in present if not pod.is_terminating]
        is_changing = bool(starting or groups[Health.LEAVING]) or self._has_changed(controller)
        wanted = self._wanted(controller, present, known, is_changing)
        coming = max(wanted - len(present), 0) if is_changing else 0
        hoped = min(ready + starting + coming, wanted)
        stuck = sum(
            not pod.is_pending
            and not (pod.is_terminating and pod.controller.kind == "ReplicaSet")
            and self.attendance.is_given_up(pod.node)
            for pod in groups[Health.FAILING]
        )
        if controller.workload.kind == "Deployment":  # When it scales down, it deletes failing pods first.
            known.excused = min(known.excused, wanted - known.floor)
        known.floor = min(known.floor, wanted - max(known.excused, stuck))
        known.floor = max(known.floor, min(len(self._proven(groups[Health.READY])), wanted))
        known.peak, crashed = max(known.peak, ready), len(groups[Health.CRASHED])
        room = max(wanted - max(known.floor, ready), 0)
        known.hopeless = min(max(known.hopeless, wanted - hoped - crashed), room)
        known.excused = min(max(known.hopeless, wanted - hoped), room)
        # The scheduler uses a lost Node that still looks Ready. Such a pod moves five minutes later.
        misplaced = sum(
            pod.is_pending and bool(pod.node) and self.attendance.is_given_up(pod.node) for pod in present
        )
        due = max(known.floor, min(known.peak, wanted - known.excused))
        return wanted - known.excused, max(due - ready - misplaced, 0), hoped < known.floor and crashed > 0

    def _note_flaps(self, workload: Workload, groups: Mapping[Health, list[Replica]]) -> None:
        """One pod that has started during the run and has lasted shows that the others can last too."""
        if any(self.view.report_age(pod) < math.inf for pod in self._proven(groups[Health.READY])):
            self._flaps[workload] = 0.0
        for crash in filter(None, (pod.crash for pod in groups[Health.CRASHED])):
            self._flaps[workload] = max(self._flaps[workload], crash.seconds, STEADY)

    def _proven(self, pods: Iterable[Replica]) -> list[Replica]:
        """Leave out the new pods that may yet crash as an earlier one of their workload did."""
        return [pod for pod in pods if self.view.report_age(pod) >= self._flaps[pod.workload] * _OUTLASTS]

    def _wanted(
        self, controller: Controller, pods: Sequence[Replica], known: _Expectation, is_changing: bool
    ) -> int:
        """An operator that declares no number has scaled down if it creates no pod after an edit."""
        declared, is_custom = controller.wanted, built_in_kinds.is_custom(controller.workload.api_version)
        has_own_pods = is_custom and not any(pod.controller.kind == "ReplicaSet" for pod in pods)
        if declared is not None and not has_own_pods:
            return declared
        before = known.floor + known.excused
        if controller.generation == known.generation:
            return max(len(pods), before, declared or 0)
        if declared is not None and declared >= len(pods):
            return declared
        return max(len(pods), before if is_changing else 0)

    def _count_daemons(
        self, controller: Controller, groups: Mapping[Health, list[Replica]], known: _Expectation
    ) -> tuple[int, int, bool]:
        """The same for a DaemonSet, whose pods do not replace each other."""
        nodes = {health: {pod.node for pod in groups[health]} for health in Health}
        ready, present = nodes[Health.READY], set[str]().union(*nodes.values())
        unplaced = max((controller.wanted or 0) - len(present), controller.unplaced)
        has_changed = self._has_changed(controller)
        owed = {
            node
            for node in known.nodes - ready
            if (node in present or unplaced) and not self.attendance.is_given_up(node)
        }
        coming = (nodes[Health.STARTING] | nodes[Health.LEAVING]) - ready
        absent = max(unplaced - len(owed - present), 0) if has_changed else 0
        return len(ready | owed | coming) + absent, len(owed), bool(owed & nodes[Health.CRASHED])

    def _has_changed(self, controller: Controller) -> bool:
        """Return whether the controller may be about to create a pod."""
        is_recent = self.view.quiet_for(controller.workload) < timeouts.scaled(_CREATION)
        return is_recent and not controller.refusal

    def _judge(self, pod: Replica, controller: Controller) -> Health:
        view = self.view
        report, until = self._doubted.get(pod.uid, (None, 0.0))
        if pod.uid in self._taken and not pod.is_terminating:
            return Health.LEAVING
        if pod.report == report and view.now < until:
            return Health.STARTING
        if pod.node and not pod.is_pending and self.attendance.is_down(pod.node):
            return Health.FAILING
        crash = pod.crash if pod.restarts != self._rebooted.get(pod.uid) and not pod.is_terminating else None
        uptime = view.uptime(pod) if crash else math.inf
        if crash and uptime < (crash.seconds * _OUTLASTS if pod.is_ready else replicas.CRASH_LOOP):
            return Health.CRASHED
        if pod.is_ready:
            needed = max(DOUBTFUL if uptime < replicas.CRASH_LOOP else STEADY, controller.min_ready)
            is_steady = min(view.report_age(pod), uptime) >= needed
            return Health.READY if is_steady else Health.CRASHED if uptime < DOUBTFUL else Health.STARTING
        if view.unready_for(pod) >= timeouts.scaled(self.seconds):
            return Health.FAILING
        return Health.LEAVING if pod.is_terminating else Health.STARTING


@functools.cache
def own_daemon_sets() -> frozenset[Workload]:
    """Return kubeboot's DaemonSets, for which the steps of each machine wait."""
    return frozenset(Workload(*each, "DaemonSet", "apps/v1") for each in addons.daemon_sets())


@functools.cache
def own_workloads() -> frozenset[Workload]:
    """Return the workloads that kubeboot installs in every cluster."""
    return own_daemon_sets() | {Workload(KUBE_SYSTEM, "coredns", "Deployment", "apps/v1")}
