"""What a run remembers of each workload. It feeds the view to the pure rule, and keeps the results."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence

from kubeboot.base import timeouts, waiting
from kubeboot.components.cluster import addons
from kubeboot.components.workloads import expectations, replicas
from kubeboot.components.workloads.attendance import Attendance
from kubeboot.components.workloads.budgets import Cover
from kubeboot.components.workloads.expectations import Assessment, Expectation, Observation
from kubeboot.components.workloads.health import OUTLASTS, Sighting
from kubeboot.components.workloads.record import Row
from kubeboot.components.workloads.replicas import Replica, Workload
from kubeboot.components.workloads.shares import Standing
from kubeboot.components.workloads.view import Budget, ClusterView
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.objects.selectors import selects_labels

_CREATION = 60.0
"""Seconds within which a controller creates a missing pod, if it can, even after a leader election."""


class Ledger:
    """Use it only while the view is being read. A pod may be starting for `seconds`.

    Reading changes no expectation. An assessment takes effect at the next `update`, or when the run acts.
    """

    def __init__(self, view: ClusterView, seconds: float, max_unavailable: int) -> None:
        self.view, self.seconds, self.max_unavailable = view, seconds, max_unavailable
        self.attendance = Attendance(view)
        self._expectations: dict[Workload, Expectation] = {}
        self._inherited: dict[Workload, Expectation] = {}
        """What unfinished runs of other commands expect. This run adopts it when it disrupts the workload."""
        self.taken: set[str] = set()
        """The UIDs of the pods that are being evicted, which the view may not show yet."""
        self._awaited: set[str] = set()
        """The UIDs of the pods for which the run has waited, until they are ready."""
        self._served: set[str] = set()
        """The UIDs of the DaemonSets' pods that have been ready."""
        self._doubted: dict[str, tuple[int, float]] = {}
        """For a pod's UID, a report that may be out of date, and the time until which it does not count."""
        self._rebooted: dict[str, int] = {}
        """For a pod's UID, the number of restarts that the run's reboot explains."""
        self._flaps: dict[Workload, float] = {}
        self._assessments: dict[Workload, Assessment | None] = {}
        self._selections = _Selections(view)
        self._round = -1

    @contextlib.contextmanager
    def current(self) -> Iterator[None]:
        """Read the current view within the block."""
        self.view.begin(with_pods=True)
        with self.view.current():
            self.update()
            yield

    def update(self) -> None:
        """Follow the view. Call it first whenever the view is read without `current`."""
        self.attendance.update()
        if self._round != self.view.round:
            self._round, self._selections = self.view.round, _Selections(self.view)
            self._settle(*self._assessments)

    def _settle(self, *workloads: Workload) -> None:
        """Keep the results of these workloads' assessments, which are about to become outdated."""
        for workload in workloads:
            if found := self._assessments.pop(workload, None):
                self._flaps[workload] = found.flap
                self._awaited.difference_update(pod.uid for pod in found.standing.proven)
                self._served.update(pod.uid for pod in found.standing.ready if workload.is_daemon_set)
                known = self._expectations if workload in self._expectations else self._inherited
                if workload in known:
                    known[workload] = found.expectation

    @property
    def workloads(self) -> Sequence[Workload]:
        """The workloads that have been disrupted."""
        return list(self._expectations)

    # What the run does to pods.

    def expect(self, pods: Iterable[Replica]) -> None:
        """Note that these serving pods are about to be disrupted."""
        for workload, group in replicas.by_workload(pods).items():
            if (found := self._assessment(workload)) is None:
                continue
            self._settle(workload)
            nodes = {
                pod.node for pod in group if workload.is_daemon_set and _has_lasted(self.view, pod, found)
            }
            self._expectations[workload] = dataclasses.replace(
                found.expectation, nodes=found.expectation.nodes | nodes
            )

    def wait_for(self, standings: Iterable[Standing]) -> None:
        """Note that a disruption waits for these workloads. Their pods are not excused if they then fail.

        A daemon that has worked, and fails on a Node that the run has left alone, concerns only that Node.
        """
        for each in standings:
            excusable = self._served if len(each.ready) > 1 else set()
            self._awaited |= {pod.uid for pod in (*each.starting, *each.leaving)} - excusable

    def insist(self, standings: Iterable[Standing]) -> None:
        """Expect the replicas for which a wait has expired, so that the next run waits for them too."""
        for each in standings:
            if each.missing and (found := self._assessment(each.workload)):
                self._settle(each.workload)
                known = found.expectation
                if each.workload.is_daemon_set:
                    nodes = {pod.node for pod in (*each.starting, *each.overdue) if pod.node}
                    known = dataclasses.replace(known, nodes=known.nodes | nodes)
                else:
                    known = dataclasses.replace(known, floor=max(known.floor, each.expected))
                self._expectations[each.workload] = known

    def take(self, pod: Replica) -> None:
        """Count a pod as missing from now on."""
        self._settle(pod.workload)
        self.taken.add(pod.uid)

    def give_back(self, pod: Replica) -> None:
        """Note that a pod has not been evicted after all."""
        if pod.uid in self.taken:
            self._settle(pod.workload)
            self.taken.remove(pod.uid)

    def write_off(self, pod: Replica) -> None:
        """Expect no replacement for an evicted pod."""
        self._settle(pod.workload)
        if expectation := self._expectations.get(pod.workload):
            self._expectations[pod.workload] = expectation.without_one()

    def doubt(self, pod: Replica, seconds: float = math.inf, *, reboots: bool = False) -> None:
        """Do not believe the pod's present report for this long, because its kubelet restarts."""
        self._settle(pod.workload)
        self._doubted[pod.uid] = pod.report, waiting.CLOCK.now() + timeouts.scaled(seconds)
        self._rebooted |= {pod.uid: pod.restarts + 1} if reboots else {}

    # The record for a resumed run.

    def rows(self, homeless: Iterable[Replica] = ()) -> Iterator[Row]:
        """Yield the expectations, without the pods that are going to be written off."""
        lost = replicas.by_workload(pod for pod in homeless if pod.uid not in self.taken)
        for workload, settled in self._expectations.items():
            each = found.expectation if (found := self._assessments.get(workload)) else settled
            if workload.is_daemon_set:
                yield from (Row(workload, node, 1, each.generation) for node in sorted(each.nodes))
            else:
                yield Row(workload, "", max(each.floor - len(lost.get(workload, ())), 0), each.generation)

    def restore(self, rows: Iterable[Row]) -> None:
        self._settle(*self._assessments)
        self._expectations |= self._read(rows)

    def inherit(self, rows: Iterable[Row]) -> list[Workload]:
        """Expect at least what another command's record does, and return its workloads."""
        self._settle(*self._assessments)
        recorded = self._read(rows)
        for workload, each in recorded.items():
            known = self._expectations if workload in self._expectations else self._inherited
            own = known.get(workload, each)
            floor, nodes = max(own.floor, each.floor), own.nodes | each.nodes
            known[workload] = dataclasses.replace(own, floor=floor, nodes=nodes)
        return list(recorded)

    def _read(self, rows: Iterable[Row]) -> dict[Workload, Expectation]:
        groups: dict[Workload, list[Row]] = defaultdict(list)
        for row in rows:  # The ReplicaSets of a custom kind may have a row each.
            owner = self.view.owner_of(row.workload) if row.workload.kind == "ReplicaSet" else None
            groups[owner or row.workload].append(row)
        return {
            workload: Expectation(
                generation=own[0].generation,
                floor=0 if workload.is_daemon_set else sum(row.ready for row in own),
                nodes=frozenset(row.node for row in own if workload.is_daemon_set and row.ready),
            )
            for workload, own in groups.items()
        }

    def clear(self) -> None:
        self._expectations, self._inherited, self._assessments, self._awaited = {}, {}, {}, set()

    # How pods and workloads stand.

    def serving(self, pods: Iterable[Replica]) -> list[Replica]:
        """Return those of these pods whose loss counts against the share of their workload."""
        ready = [pod for pod in pods if pod.is_lasting and pod.is_ready]
        standings = self.standings(replicas.by_workload(ready).keys() - own_daemon_sets())
        uids = {pod.uid for each in standings for pod in (*each.ready, *each.starting)}
        return [pod for pod in ready if pod.uid in uids]

    def standings(self, workloads: Iterable[Workload]) -> list[Standing]:
        """Return how these workloads stand, except for those that are exempt or have been deleted."""
        return [found.standing for workload in workloads if (found := self._assessment(workload))]

    def covers(self, pods: Iterable[Replica]) -> list[tuple[Cover, Replica]]:
        """Return each budget that selects any of these pods, with one of them."""
        found = {(b.namespace, b.name): (b, pod) for pod in pods for b in self._selections.budgets_of(pod)}
        return [(self._cover(budget), pod) for budget, pod in found.values()]

    def _cover(self, budget: Budget) -> Cover:
        pods = self._selections.pods_of(budget)
        standings = self.standings(replicas.by_workload(pod for pod in pods if pod.is_lasting))
        unready = {pod.uid for each in standings for pod in each.unready}
        return Cover(
            budget,
            ready=[pod for pod in pods if pod.is_ready and pod.uid not in unready],
            unready=[pod for pod in pods if pod.uid in unready and not pod.is_superseded],
            incomplete=[each.workload for each in standings if each.is_incomplete],
        )

    def _assessment(self, workload: Workload) -> Assessment | None:
        if workload not in self._assessments:
            found = self._assess(workload, may_be_old=True)
            is_at_rest = found and not (found.standing.missing or found.standing.unready)
            self._assessments[workload] = found if is_at_rest else self._assess(workload, may_be_old=False)
        return self._assessments[workload]

    def _assess(self, workload: Workload, *, may_be_old: bool) -> Assessment | None:
        controller = self.view.controller(workload, may_be_old=may_be_old)
        if controller is None or controller.is_exempt:
            return None
        pods = [pod for pod in self.view.replicas_of(workload) if pod.is_lasting and not pod.has_ended]
        known = self._expectations.get(workload) or self._inherited.get(workload)
        before = known or Expectation(generation=controller.generation)
        now = Observation(
            controller=controller,
            pods=tuple(map(self._sight, pods)),
            has_changed=self.view.quiet_for(workload) < timeouts.scaled(_CREATION) and not controller.refusal,
            flap=self._flaps.get(workload, 0.0),
            lost_nodes=frozenset(filter(self.attendance.is_given_up, before.nodes)),
            budget=None if workload.is_daemon_set else self.view.budget_of(pods),
            max_unavailable=self.max_unavailable,
        )
        return expectations.assess(now, before)

    def _sight(self, pod: Replica) -> Sighting:
        view, (report, until) = self.view, self._doubted.get(pod.uid, (None, 0.0))
        has_crashed = pod.crash and pod.restarts != self._rebooted.get(pod.uid) and not pod.is_terminating
        is_cut_off = bool(pod.node) and self.attendance.is_down(pod.node)
        return Sighting(
            pod,
            report_age=view.report_age(pod),
            uptime=view.uptime(pod) if has_crashed else math.inf,
            is_late=not pod.is_ready and view.unready_for(pod) >= timeouts.scaled(self.seconds),
            is_taken=pod.uid in self.taken,
            is_doubted=pod.report == report and view.now < until,
            is_awaited=pod.uid in self._awaited,
            is_cut_off=is_cut_off,
            is_given_up=is_cut_off and self.attendance.is_given_up(pod.node),
        )


def _has_lasted(view: ClusterView, pod: Replica, found: Assessment) -> bool:
    return view.report_age(pod) >= found.flap * OUTLASTS


class _Selections:
    """Which budgets select which pods, between two updates of the view."""

    def __init__(self, view: ClusterView) -> None:
        self._view = view
        self._budgets: dict[str, Sequence[Budget]] = {}
        self._pods: dict[tuple[str, str], Sequence[Replica]] = {}

    def budgets_of(self, pod: Replica) -> Sequence[Budget]:
        if pod.uid not in self._budgets:
            near = self._view.budgets_in(pod.namespace)
            self._budgets[pod.uid] = [each for each in near if selects_labels(each.selector, pod.labels)]
        return self._budgets[pod.uid]

    def pods_of(self, budget: Budget) -> Sequence[Replica]:
        key = budget.namespace, budget.name
        if key not in self._pods:
            label = next(iter(((budget.selector or {}).get("matchLabels") or {}).items()), None)
            near = self._by_label.get((budget.namespace, label), ())
            self._pods[key] = [pod for pod in near if selects_labels(budget.selector, pod.labels)]
        return self._pods[key]

    @functools.cached_property
    def _by_label(self) -> Mapping[tuple[str, tuple[str, str] | None], Sequence[Replica]]:
        """A namespace may have thousands of pods, and hundreds of budgets."""
        index = defaultdict(list)
        for pod in self._view.pods:
            for label in () if pod.has_ended else (None, *pod.labels.items()):
                index[pod.namespace, label].append(pod)
        return index


@functools.cache
def own_daemon_sets() -> frozenset[Workload]:
    """Return kubeboot's DaemonSets, for which the steps of each machine wait."""
    return frozenset(Workload(*each, "DaemonSet", "apps/v1") for each in addons.daemon_sets())


@functools.cache
def own_workloads() -> frozenset[Workload]:
    """Return the workloads that kubeboot installs in every cluster."""
    return own_daemon_sets() | {Workload(KUBE_SYSTEM, "coredns", "Deployment", "apps/v1")}
