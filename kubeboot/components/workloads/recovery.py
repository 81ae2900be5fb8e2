"""The wait until workloads have as many ready pods as before a disruption."""

from __future__ import annotations

import dataclasses
import functools
import math
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

from kubeboot import timeouts, waiting
from kubeboot.components.cluster import addons
from kubeboot.components.node import placement
from kubeboot.components.node.placement import NodeState
from kubeboot.components.workloads import replicas, shortfalls
from kubeboot.components.workloads.places import Places
from kubeboot.components.workloads.replicas import Replica, State, Workload
from kubeboot.components.workloads.shortfalls import Expectation, Shortfall
from kubeboot.config import versions
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.clients.cached import CONCURRENT_READS
from kubeboot.kube.objects import selectors

T = TypeVar("T")
R = TypeVar("R")

SMALL = 10
"""A workload with at most this many replicas loses one at a time."""
STEADY = 2.0
"""Seconds for which a pod must stay ready. Without a probe, even a crashing container is ready briefly."""
DOUBTFUL = 20.0
"""The same for a pod that has crashed before, or whose status may be older than its kubelet."""
_INTERVAL = 1.0
_LOST_INTERVAL = 3.0
"""Seconds between two searches for lost Nodes, while a wait lasts."""


class Recovery:
    """Follows the workloads of disrupted Nodes through one run. It never lists all pods.

    `seconds` is the limit of each wait, and `tell` prints what a wait is waiting for. `find_lost` returns
    the Nodes that were lost before the run, which may have looked Ready at first.
    """

    def __init__(
        self,
        api: ApiView,
        seconds: float,
        tell: Callable[[str], None],
        find_lost: Callable[[], Collection[str]] = frozenset,
    ) -> None:
        self._api, self._seconds, self._tell, self._find_lost = api, seconds, tell, find_lost
        self._was_counted: dict[str, bool] = {}
        """For the UID of each pod that existed before a disruption, whether an expectation includes it."""
        self._misplaced: set[tuple[Workload, str]] = set()
        """The expectations for which a wait has done without a new pod that was placed on a lost Node."""
        self._known: dict[tuple[Workload, str], Expectation] = {}
        self._is_small: dict[Workload, bool] = {}
        self._on_batch: Sequence[Replica] = ()
        self._needed: dict[int, float] = {}
        """For how long a pod with this report must be seen ready, unless the default applies."""
        self._first_seen: dict[int, float] = {}

    def remember(self, expectations: Iterable[Expectation]) -> None:
        """Expect at least this much whenever these workloads are disrupted again."""
        self._known |= {each.key: each for each in expectations}

    def find_independent(self, nodes: Sequence[str]) -> list[str]:
        """Return the first of these Nodes, and as many others as possible without a shared small workload."""
        by_workload: dict[Workload, dict[str, Replica]] = defaultdict(dict)
        for pod in self._read_pods(nodes):
            if not pod.workload.is_daemon_set:
                by_workload[pod.workload][pod.node] = pod
        shared = {workload: pods for workload, pods in by_workload.items() if len(pods) > 1}
        unknown = [next(iter(shared[each].values())) for each in shared.keys() - self._is_small.keys()]
        for pod, size in zip(unknown, _map(self._read_size, unknown), strict=True):
            self._is_small[pod.workload] = 0 < size <= SMALL
        chosen: list[str] = []
        excluded: set[str] = set()
        for node in nodes:
            if node not in excluded:
                chosen.append(node)
                excluded.update(*(on for each, on in shared.items() if node in on and self._is_small[each]))
        return chosen

    def expect(
        self, batch: Collection[str], nodes: Iterable[NodeState], *, leaves: bool
    ) -> list[Expectation]:
        """Return what must be ready again after these Nodes are disrupted. `leaves`: they do not return."""
        self._on_batch, self._needed, self._first_seen = self._read_pods(batch), {}, {}
        groups: dict[tuple[Workload, str], list[Replica]] = defaultdict(list)
        for pod in self._on_batch:
            if not (leaves and pod.workload.is_daemon_set):
                groups[shortfalls.key_of(pod.workload, pod.node)].append(pod)
        places = Places(self._api, nodes)
        found = _map(lambda pods: self._expect(pods, places, batch, leaves), list(groups.values()))
        expectations = [each for each in found if each is not None]
        self.remember(expectations)
        return expectations

    def _expect(
        self, pods: Sequence[Replica], places: Places, batch: Collection[str], leaves: bool
    ) -> Expectation | None:
        first = pods[0]
        for workload in dict.fromkeys((first.workload, first.controller)):  # a ReplicaSet may be an orphan
            if state := replicas.read(self._api, workload, first.node, first.owner_label):
                break
        if state is None or replicas.is_exempt(state.obj):
            return None
        down = [pod for pod in state.pods if pod.is_ready and places.is_down(pod.node)]
        self._needed |= {pod.report: math.inf if pod in down else 0.0 for pod in state.pods}
        for pod in state.pods:
            self._was_counted.setdefault(pod.uid, pod.is_ready and pod not in down)
        ready = state.ready - len(down)
        expectation = Expectation(workload, first.node, ready, state.generation, first.owner_label)
        if workload.is_daemon_set:
            return expectation
        known = self._known.get(expectation.key)
        ready = max(ready, known.target(state) if known else 0)
        is_pinned = (leaves or len(pods) > 1) and placement.is_pinned(
            self._api, workload.namespace, first.name
        )
        stranded = [pod for pod in pods if is_pinned or not places.can_move(pod, batch)]
        homeless = sum(
            is_pinned or not places.can_move(pod, is_removed=True)
            if leaves
            else bool(places.why_homeless(pod))
            for pod in stranded
        )
        at_once = 0 if stranded else 1 if state.size <= SMALL else max(1, ready // 2)
        return dataclasses.replace(expectation, ready=ready - homeless, at_once=at_once)

    def turns(self, read_pods: Callable[[], Sequence[Object]]) -> Iterator[list[Object]]:
        """Yield the pods that a drain must evict before the others, each time that it may go on.

        Pods without a place stay until the end, because the replacements of others may depend on them.
        """
        waiting_pods = {pod["metadata"].get("uid") for pod in read_pods()}
        moved: set[Expectation] = set()
        while True:
            groups: dict[Expectation, list[Object]] = defaultdict(list)
            for pod in read_pods():
                replica = replicas.replica_of(pod)
                known = self._known.get(shortfalls.key_of(replica.workload, replica.node))
                if known and known.at_once and replica.is_ready and replica.uid in waiting_pods:
                    groups[known].append(pod)
            self.wait([each for each in groups if each.at_once == 1 or each in moved], is_before=True)
            moved = {each for each, pods in groups.items() if self._is_crowded(each, pods)}
            turn = [pod for each in groups if each in moved for pod in groups[each][: each.at_once]]
            if not turn:
                return
            waiting_pods -= {pod["metadata"].get("uid") for pod in turn}
            yield turn

    def _is_crowded(self, expectation: Expectation, pods: Sequence[Object]) -> bool:
        """Return whether one Node has more replicas than may go together, and no budget decides that."""
        if len(pods) <= expectation.at_once:
            return False
        budgets = self._api.list("policy/v1", "PodDisruptionBudget", expectation.workload.namespace)
        return not all(selectors.budgets_of(pod, budgets) for pod in pods)

    def explain_budgets(self, pods: Iterable[Object]) -> list[str]:
        """Describe the replacements that have not started, for which budgets may be holding these pods."""
        keys = {shortfalls.key_of(pod.workload, pod.node) for pod in map(replicas.replica_of, pods)}
        found = (self._find_shortfall(self._known[key]) for key in sorted(keys & self._known.keys()))
        return [
            shortfalls.describe_cause(self._api, each) for each in found if each and each.ready < each.target
        ]

    def doubt_reports(self, node: str) -> None:
        """Note that a machine is about to reboot. Its pods look ready until its kubelet reports again."""
        for pod in self._read_pods((node,)):
            self._doubt(pod, DOUBTFUL)

    def note_restarts(self, nodes: Mapping[str, NodeState]) -> None:
        """Note that the kubelets of the batch may have restarted, and have yet to report their pods."""
        for pod in self._on_batch:
            is_reset = pod.is_probed and versions.resets_readiness(nodes[pod.node].version)
            self._doubt(pod, DOUBTFUL if is_reset else STEADY)

    def _doubt(self, pod: Replica, seconds: float) -> None:
        self._needed[pod.report] = max(self._needed.get(pod.report, 0.0), timeouts.scaled(seconds))
        self._first_seen.pop(pod.report, None)

    def has_misplaced_pod(self, expectation: Expectation) -> bool:
        """Return whether an earlier wait has left a replica of this workload pending on a lost Node."""
        return expectation.key in self._misplaced

    def wait(
        self, expectations: Sequence[Expectation], nodes: Collection[str] = (), *, is_before: bool = False
    ) -> None:
        """Wait for the workloads, and until these Nodes are Ready. Raise TimedOut with the causes.

        `is_before`: a drain is about to evict more of their replicas.
        """
        pending, deadline, told = list(expectations), waiting.Deadline(self._seconds), set[str]()
        lacking: list[Shortfall] = []
        lost, next_search = frozenset[str](), waiting.Deadline(_LOST_INTERVAL)

        def probe() -> waiting.NotYet | None:
            nonlocal pending, lacking, nodes, lost, next_search
            if not next_search.remaining:
                lost, next_search = frozenset(self._find_lost()), waiting.Deadline(_LOST_INTERVAL)
                nodes = set(nodes) - lost
            found = _map(lambda each: self._find_shortfall(each, lost, is_before), pending)
            lacking = [each for each in found if each is not None]
            pending = [each.expectation for each in lacking]
            state = shortfalls.summarize(lacking or shortfalls.find_failed_nodes(self._api, nodes))
            is_ending = told and lacking and all(each.ready >= each.target for each in lacking)
            if state and state not in told and not is_ending and deadline.elapsed >= waiting.QUIET_SECONDS:
                told.add(state)
                self._tell(f"waiting up to {deadline.remaining:.0f}s: {state}")
            return waiting.unless(state or None)

        expired = waiting.poll(probe, "the workloads", deadline, interval=_INTERVAL, report=waiting.silently)
        if expired is not None:
            raise expired.error or shortfalls.explain(self._api, lacking, nodes, expired)

    def _find_shortfall(
        self, expectation: Expectation, lost: Collection[str] = (), is_before: bool = False
    ) -> Shortfall | None:
        state = expectation.read(self._api)
        if state is None or replicas.is_exempt(state.obj):
            return None
        excused = [pod for pod in state.pods if self._is_excused(pod, expectation, lost, is_before)]
        ready = (pod for pod in state.pods if pod.is_ready and pod not in excused)
        steady = state.unlisted + len(excused) + sum(self._is_steady(pod, state) for pod in ready)
        if steady < expectation.target(state):
            return Shortfall.of(expectation, state)
        if any(pod.uid not in self._was_counted for pod in excused):
            self._misplaced.add(expectation.key)
        return None

    def _is_excused(
        self, pod: Replica, expected: Expectation, lost: Collection[str], is_before: bool
    ) -> bool:
        """Return whether the expectation includes the pod, although it is on a lost Node.

        The scheduler also puts new pods on a Node that still looks Ready. Kubernetes moves them after five
        minutes, which is worth waiting for only before another working replica goes down.
        """
        if pod.node not in lost or pod.node == expected.node:
            return False
        protects_replica = is_before and expected.node not in lost
        is_new_and_excused = not protects_replica and pod.reason != replicas.TERMINATING
        return self._was_counted.get(pod.uid, is_new_and_excused)

    def _is_steady(self, pod: Replica, state: State) -> bool:
        now, available = waiting.CLOCK.now(), state.spec.get("minReadySeconds")
        default = max(DOUBTFUL if pod.has_crashed else STEADY, available if isinstance(available, int) else 0)
        return now - self._first_seen.setdefault(pod.report, now) >= self._needed.get(pod.report, default)

    def _read_size(self, pod: Replica) -> int:
        state = replicas.read(self._api, pod.workload, pod.node, pod.owner_label)
        return 0 if state is None or replicas.is_exempt(state.obj) else state.size

    def _read_pods(self, nodes: Collection[str]) -> list[Replica]:
        """Return the ready pods on these Nodes that a run waits for."""
        by_node = _map(lambda node: replicas.on_node(self._api, node), list(nodes))
        return [pod for pods in by_node for pod in pods if pod.workload not in own_daemon_sets()]


@functools.cache
def own_daemon_sets() -> frozenset[Workload]:
    """Return kubeboot's DaemonSets, for which the steps of each machine wait."""
    return frozenset(Workload(*each, "DaemonSet", "apps/v1") for each in addons.daemon_sets())


@functools.cache
def own_workloads() -> frozenset[Workload]:
    """Return the workloads that kubeboot installs in every cluster."""
    return own_daemon_sets() | {Workload(KUBE_SYSTEM, "coredns", "Deployment", "apps/v1")}


def _map(read: Callable[[T], R], items: Sequence[T]) -> list[R]:
    if len(items) < 2:
        return [read(item) for item in items]
    with ThreadPoolExecutor(CONCURRENT_READS, thread_name_prefix="workloads") as pool:
        return list(pool.map(read, items))
