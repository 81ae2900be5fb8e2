"""Moves pods off a Node: the cordon and the drain."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import ClassVar

from kubeboot.base import errors, unknown, waiting
from kubeboot.base.quoting import arg
from kubeboot.components.node import evictions, placement, unmanaged_pods
from kubeboot.components.node.evictions import Evictions
from kubeboot.components.workloads import replicas, shortfalls, wait
from kubeboot.components.workloads.places import Places
from kubeboot.components.workloads.replicas import Replica
from kubeboot.components.workloads.shares import Standing
from kubeboot.components.workloads.turns import Turn
from kubeboot.engine.step import CLUSTER, Check, Drift, Impact, Ok, Step, StepRef, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import Api, ApiAccessDenied, ApiError, ApiView, Object
from kubeboot.kube.objects import selectors
from kubeboot.kube.objects.names import list_names, shortened

BY_REMOVAL = "kubeboot.io/cordoned-by-removal"
MARKED = "true"
"""The value of the annotation that marks a cordon."""
_FORCE = "run `kubeboot node remove` or `reset` with --force to continue without draining"
_ELECTION_SECONDS = 60.0
"""The time that a controller manager gets to restart and to acquire its Lease."""


def steps(
    phase: str,
    node: str,
    seconds: float,
    *,
    ignored: frozenset[str],
    mark: str = BY_REMOVAL,
    bypass: str = _FORCE,
    requires: frozenset[StepRef] = frozenset(),
    turn: Turn | None = None,
    warns: bool = True,
) -> tuple[Step, Step]:
    """Return the steps that cordon and drain a Node. `Drain` describes the arguments."""
    first = Cordon(
        id=f"{phase}/cordon", title=f"Cordon {node}", on=CLUSTER, requires=requires, node=node, mark=mark
    )
    return first, Drain(
        id=f"{phase}/drain",
        title=f"Drain {node}",
        on=CLUSTER,
        requires=frozenset({first.id}),
        node=node,
        within=seconds,
        ignored=ignored,
        mark=mark,
        bypass=bypass,
        turn=turn,
        warns=warns,
    )


class Cordon(Step):
    """No new pods are scheduled to the Node. An annotation records that kubeboot cordoned it."""

    node: str
    mark: str = BY_REMOVAL
    """The name of that annotation."""

    def check(self, view: View, values: Values) -> Check:
        if not kubelet_reports(view.api, self.node):
            return Ok()
        node = view.api.get("v1", "Node", self.node) or {}
        return Ok() if node["spec"].get("unschedulable") else Drift(f"cordon {self.node}", "change")

    def apply(self, target: Target, values: Values) -> None:
        cordon(target.api, self.node, self.mark)


class Uncordon(Step):
    """The Node has no cordon with this mark. Any other cordon stays."""

    node: str
    mark: str

    def check(self, view: View, values: Values) -> Check:
        node = view.api.get("v1", "Node", self.node) or {"metadata": {}}
        is_marked = self.mark in (node["metadata"].get("annotations") or {})
        return Drift(f"uncordon {self.node}", "change") if is_marked else Ok()

    def apply(self, target: Target, values: Values) -> None:
        uncordon(target.api, self.node, self.mark)


def cordon(api: Api, node: str, mark: str, value: str = MARKED) -> None:
    """Mark the Node as unschedulable, and write the annotation."""
    patch = {"metadata": {"annotations": {mark: value}}, "spec": {"unschedulable": True}}
    api.patch_merge("v1", "Node", node, patch)


def uncordon(api: Api, node: str, mark: str) -> None:
    """Mark the Node as schedulable again, and remove the annotation."""
    patch = {"metadata": {"annotations": {mark: None}}, "spec": {"unschedulable": None}}
    api.patch_merge("v1", "Node", node, patch)


class Drain(Step):
    """Evicts the Node's pods, except static and DaemonSet pods, and waits until they have terminated.

    Pods that arrive during the drain stay if they bypass the cordon: they would return after each eviction.
    PodDisruptionBudgets apply. There is no wait if the Node's kubelet is not reporting, because nothing could
    terminate its pods. A pod without a controller fails the drain, even if it has appeared after the
    command's checks. After a failure the Node is uncordoned, if kubeboot cordoned it.
    """

    node: str
    within: float
    """Seconds within which every eviction must be allowed. Each pod then gets its own grace period."""
    ignored: frozenset[str] = frozenset()
    """The preflight errors that the user ignores."""
    mark: str = BY_REMOVAL
    """The annotation of the cordon."""
    bypass: str = _FORCE
    """How the user can continue without draining."""
    leaving: frozenset[str] = frozenset()
    """Other Nodes that the same run removes."""
    turn: Turn | None = dataclasses.field(default=None, repr=False, compare=False)
    """If set, the pods come from the run's view, and leave only as the shares of their workloads allow."""
    warns: bool = True
    """Whether it names the workloads that become unavailable. Without a turn, that lists all Nodes."""
    impact: Impact = Impact.DRAIN
    converges: ClassVar[bool] = False

    def check(self, view: View, values: Values) -> Check:
        with self._reading(view.api) as pods:
            outage = self._outage(view.api, pods) if pods and self.warns else ""
        if not pods:
            return Ok()
        unmanaged = _note("these have no controller to recreate them", (p for p in pods if p.is_unmanaged))
        data = _note("these lose the data in their emptyDir volumes", (p for p in pods if p.has_local_data))
        summary = _joined(f"evict {_names(pods)}", unmanaged, data, describe_slow_pods(pods, self.within))
        lost = unmanaged if unmanaged_pods.is_waived(self.ignored) else ""
        warning = _joined(outage, lost and f"the drain of {self.node} evicts pods for good; {lost}")
        return Drift(summary, "remove", warning=warning, outage=outage)

    @contextlib.contextmanager
    def _reading(self, api: ApiView) -> Iterator[Sequence[Replica]]:
        """Yield the pods that must leave. Within the block, the run's view is current."""
        if self.turn is None:
            yield evictable(api, self.node) if kubelet_reports(api, self.node) else ()
            return
        with self.turn.view.current():
            node = self.turn.view.nodes.get(self.node)
            yield [pod for pod in self.turn.view.on(self.node) if not pod.stays and node and node.reports]

    def _outage(self, api: ApiView, pods: Sequence[Replica]) -> str:
        places = unknown.attempt(
            lambda: self.turn.view.places if self.turn else Places(api, placement.read_nodes(api)),
            ApiAccessDenied,
        )
        if isinstance(places, unknown.Unknown):  # a kubelet may read only its own Node
            return f"the other Nodes cannot be listed, so the pods of {self.node} may have nowhere to run"
        stuck = [pod for pod in pods if not places.can_move(pod, self.leaving)]
        together = {pod.workload for pod in stuck if places.moves_with_others(pod)}
        stranded = {pod.workload for pod in stuck} - together
        others = [pod for pod in pods if pod.workload not in stranded and self.mark == BY_REMOVAL]
        outages = {
            f"no other Node can take the pods that {self.node} runs for": stranded,
            "the replicas of these must stay together, and move at once:": together,
            "these have no other ready pod meanwhile:": {p.workload for p in others if _is_alone(places, p)},
        }
        return "; ".join(
            f"{text} {', '.join(map(str, sorted(named)))}" for text, named in outages.items() if named
        )

    def apply(self, target: Target, values: Values) -> None:
        try:
            while not self._move_pods(target.api) and self.turn:
                was_cordoned = self._undo_cordon(target.api)
                self.turn.step_aside()
                if was_cordoned:
                    cordon(target.api, self.node, self.mark)
        except errors.KubebootError:
            unknown.attempt(lambda: self._undo_cordon(target.api))
            raise

    def _undo_cordon(self, api: Api) -> bool:
        node = api.get("v1", "Node", self.node) or {"metadata": {}}
        if is_own := (node["metadata"].get("annotations") or {}).get(self.mark) == MARKED:
            uncordon(api, self.node, self.mark)
        return is_own

    def _move_pods(self, api: Api) -> bool:
        """Return False if the Node must first give its room to the other drains of its batch."""
        _await_controllers(api, self.node)
        deadline, progress = waiting.Deadline(self.within, is_exact=True), Evictions()
        pods: Sequence[Replica] = ()

        def probe() -> bool | waiting.NotYet:
            nonlocal pods
            with self._reading(api) as present:
                observed = deadline.elapsed
                pods = progress.follow(api, present, observed)
                unmanaged_pods.require_none(self.node, pods, self.ignored)
                offered = progress.offer(pods, observed)
                chosen = self.turn.choose(offered) if self.turn else offered
                if not pods or (self.turn and not chosen and self.turn.must_step_aside):
                    return not pods
            if held := self.turn.held_by_budgets(self.within) if self.turn else ():
                raise self._timed_out(api, pods, progress.refusals, observed, held)
            for pod in chosen:
                progress.note(pod, self._evict(api, pod), deadline.elapsed)
            for pod in offered:
                if pod not in chosen:
                    progress.pause(pod, observed)
            # Slow responses do not count: only a pod that was seen after its limit fails the drain.
            deadline.seconds = progress.limit(pods, self.within, observed) + deadline.elapsed - observed
            return waiting.NotYet(_names(pods))

        what, interval = f"{self.node} to be drained", wait.INTERVAL if self.turn else evictions.INTERVAL
        result = waiting.poll(probe, what, deadline, interval=interval, report=waiting.silently)
        if isinstance(result, waiting.Expired):
            raise result.error or self._timed_out(api, pods, progress.refusals, result.waited)
        return result

    def _evict(self, api: Api, pod: Replica) -> str | None:
        """Evict a pod. Return the reason if that is not allowed now."""
        try:
            refusal = api.evict(pod.name, pod.namespace, pod.uid)
        except ApiError as error:
            raise self._refused(api, pod, error) from error
        if self.turn:
            self.turn.note_eviction(pod, is_accepted=refusal is None)
        return refusal

    def _refused(self, api: ApiView, pod: Replica, error: ApiError) -> errors.KubebootError:
        """Return the error for a pod that cannot be evicted, however long the drain waits."""
        namespace = pod.namespace
        listed = unknown.attempt(lambda: _budgets_of(api, pod))
        found = () if isinstance(listed, unknown.Unknown) else listed
        budgets = [str(budget["metadata"]["name"]) for budget in found]
        if len(budgets) > 1:
            message = f"it matches the PodDisruptionBudgets {' and '.join(budgets)}, but only one is allowed"
            hint = (
                "keep only one of them, for example with "
                f"`kubectl -n {arg(namespace)} delete pdb {arg(budgets[-1])}`"
            )
        else:
            message = error.message
            hint = f"`kubectl -n {arg(namespace)} describe pod,pdb` shows what protects it"
        return errors.KubebootError(
            f"{pod.full_name} cannot be evicted: {message}",
            hint=f"{hint}; or {self.bypass}",
            reason="KB_DRAIN",
        )

    def _timed_out(
        self,
        api: ApiView,
        pods: Sequence[Replica],
        refusals: Mapping[str, str],
        seconds: float,
        lacking: Sequence[Standing] = (),
    ) -> errors.TimedOut:
        """`lacking` are workloads whose budgets are closed because their replacements have not started."""
        closed = {each.workload: shortfalls.describe_cause(api, each) for each in lacking}
        reasons = {
            pod.uid: f"its budget allows no eviction: {closed[pod.workload]}"
            for pod in pods
            if pod.workload in closed
        }
        reasons |= refusals
        held = [pod for pod in pods if pod.uid in reasons and not pod.is_terminating]
        is_operated = unknown.attempt(
            lambda: any(replicas.is_operated(api, p, _budgets_of(api, p)) for p in held)
        )
        hint = (
            "the operator of these pods holds them until it is safe to evict them: check its status, and run "
            "the same command again; or allow more time with --drain-timeout"
            if is_operated is True
            else "free up capacity on other Nodes or resolve what blocks the evictions, and run the same "
            f"command again; or allow more time with --drain-timeout; or {self.bypass}"
        )
        blocked = [f"{pod.full_name}: {reasons[pod.uid]}" for pod in held]
        ending = [f"{p.full_name}: is still terminating{_finalizers(p)}" for p in pods if p.is_terminating]
        return errors.TimedOut(
            _joined(f"{self.node} is not drained after {seconds:.0f}s: {_names(pods)}", *blocked[:1]),
            hint=hint,
            reason="KB_DRAIN",
            symptoms=() if held else (errors.Symptom("node", (self.node,)),),
            output="\n".join((*blocked, *ending)),
        )


class DeletePods(Step):
    """No pod is bound to the deleted Node. Kubernetes' own garbage collection takes a minute.

    Pods that are deleted already, and wait for their finalizers, do not count.
    """

    node: str

    def check(self, view: View, values: Values) -> Check:
        pods = [pod for pod in pods_on_node(view.api, self.node) if not _is_deleted(pod)]
        return Drift(f"delete {list_names(pods)}", "remove") if pods else Ok()

    def apply(self, target: Target, values: Values) -> None:
        for pod in pods_on_node(target.api, self.node):
            meta = pod["metadata"]
            target.api.delete("v1", "Pod", meta["name"], meta["namespace"], now=True, uid=meta.get("uid", ""))


def kubelet_reports(api: ApiView, node: str) -> bool:
    """Return whether the Node's kubelet is reporting (even as NotReady), so it can terminate pods."""
    node_object = api.get("v1", "Node", node)
    return node_object is not None and placement.reports(node_object)


def pods_on_node(api: ApiView, node: str) -> list[Object]:
    """Return the pods on a Node."""
    return list(api.list("v1", "Pod", fields=f"spec.nodeName={node}"))


def evictable(api: ApiView, node: str) -> list[Replica]:
    """Return the pods on a Node that a drain evicts."""
    pods = api.list("v1", "Pod", fields=f"spec.nodeName={node}", keep=replicas.replica_of)
    return [pod for pod in pods if not pod.stays]


def _await_controllers(api: ApiView, node: str) -> None:
    """Wait until the controller manager has tainted the cordoned Node, which shows that it has a leader.

    Without one, an evicted pod stays in its Services after it has ended. The drain proceeds at the time
    limit, because a rollback must be able to replace a controller manager that does not work.
    """

    def probe() -> waiting.NotYet | None:
        found = api.get("v1", "Node", node)
        state = None if found is None else placement.node_of(found)
        is_unnoticed = state is not None and not state.is_schedulable and placement.CORDON not in state.taints
        return waiting.NotYet(f"it has not noticed the cordon of {node}") if is_unnoticed else None

    waiting.poll(probe, "the controller manager", _ELECTION_SECONDS, interval=wait.INTERVAL)


def _is_alone(places: Places, pod: Replica) -> bool:
    """Return whether this is the only ready pod of a workload that keeps running."""
    is_replaced = pod.is_ready and pod.is_lasting and pod.is_owned
    return is_replaced and sum(each.is_ready for each in places.siblings(pod)) == 1


def _budgets_of(api: ApiView, pod: Replica) -> list[Object]:
    """Return the PodDisruptionBudgets of a pod. Kubernetes evicts no pod that has more than one."""
    budgets = api.list("policy/v1", "PodDisruptionBudget", pod.namespace)
    return [each for each in budgets if selectors.selects_labels(each["spec"].get("selector"), pod.labels)]


def _is_deleted(pod: Object) -> bool:
    """Return whether the pod is deleted and only waits for its finalizers."""
    meta = pod["metadata"]
    return "deletionTimestamp" in meta and meta.get("deletionGracePeriodSeconds") == 0


def describe_slow_pods(pods: Iterable[Replica], within: float) -> str:
    """Describe the pods whose grace period exceeds both `within` and Kubernetes' default, if any."""
    slow = [pod for pod in pods if pod.grace > max(within, replicas.GRACE)]
    return _note(f"these may take {max((pod.grace for pod in slow), default=0)} s to terminate", slow)


def _names(pods: Iterable[Replica]) -> str:
    return shortened(pod.full_name for pod in pods)


def _note(text: str, pods: Iterable[Replica]) -> str:
    return (names := _names(pods)) and f"{text}: {names}"


def _joined(*parts: str) -> str:
    return "; ".join(filter(None, parts))


def _finalizers(pod: Replica) -> str:
    """Describe the finalizers that a pod is waiting for."""
    return f", waiting for the finalizers {', '.join(pod.finalizers)}" if pod.finalizers else ""
