"""Moves pods off a Node: the cordon and the drain."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Sequence
from typing import ClassVar

from kubeboot import errors, timeouts, unknown, waiting
from kubeboot.components.node import placement
from kubeboot.components.workloads import pauses, replicas
from kubeboot.components.workloads.places import Places
from kubeboot.components.workloads.recovery import Recovery
from kubeboot.engine.step import CLUSTER, Check, Drift, Impact, Ok, Step, StepRef, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import Api, ApiAccessDenied, ApiError, ApiView, Object
from kubeboot.kube.objects import selectors
from kubeboot.kube.objects.names import full_name, list_names, shortened
from kubeboot.steps import waits

_INTERVAL = 2.0
_SCHEDULER_LAG = 60.0
"""Seconds for which the scheduler may miss a cordon while it reconnects to a restarted API server."""
_GRACE = 30
"""The default termination grace period of a pod, in seconds."""
_KILLED_WITHIN = 30.0
"""Seconds from a pod's last signal until it is gone."""
BY_REMOVAL = "kubeboot.io/cordoned-by-removal"
MARKED = "true"
"""The value of the annotation that marks a cordon."""
_FORCE = "run `kubeboot node remove` or `reset` with --force to continue without draining"


def steps(
    phase: str,
    node: str,
    seconds: float,
    *,
    mark: str = BY_REMOVAL,
    bypass: str = _FORCE,
    requires: frozenset[StepRef] = frozenset(),
    recovery: Recovery | None = None,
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
        mark=mark,
        bypass=bypass,
        recovery=recovery,
    )


@dataclasses.dataclass(frozen=True, kw_only=True)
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


def cordon(api: Api, node: str, mark: str, value: str = MARKED) -> None:
    """Mark the Node as unschedulable, and write the annotation."""
    patch = {"metadata": {"annotations": {mark: value}}, "spec": {"unschedulable": True}}
    api.patch_merge("v1", "Node", node, patch)


def uncordon(api: Api, node: str, mark: str) -> None:
    """Mark the Node as schedulable again, and remove the annotation."""
    patch = {"metadata": {"annotations": {mark: None}}, "spec": {"unschedulable": None}}
    api.patch_merge("v1", "Node", node, patch)


@dataclasses.dataclass(frozen=True, kw_only=True)
class Drain(Step):
    """Evicts the Node's pods, except static and DaemonSet pods, and waits until they have terminated.

    Pods that arrive during the drain stay if they bypass the cordon: they would return after each eviction.
    PodDisruptionBudgets apply. There is no wait if the Node's kubelet is not reporting, because nothing could
    terminate its pods. After a failure the Node is uncordoned, if kubeboot cordoned it.
    """

    node: str
    within: float
    """Seconds within which every eviction must be allowed. Each pod then gets its own grace period."""
    mark: str = BY_REMOVAL
    """The annotation of the cordon."""
    bypass: str = _FORCE
    """How the user can continue without draining."""
    leaving: frozenset[str] = frozenset()
    """Other Nodes that the same run removes."""
    recovery: Recovery | None = dataclasses.field(default=None, repr=False, compare=False)
    """If set, replicas of one workload are evicted in turn, each after the previous one's replacement."""
    impact: Impact = Impact.DRAIN
    converges: ClassVar[bool] = False

    def check(self, view: View, values: Values) -> Check:
        pods = evictable(view.api, self.node) if kubelet_reports(view.api, self.node) else []
        if not pods:
            return Ok()
        unmanaged = [full_name(pod) for pod in pods if not pod["metadata"].get("ownerReferences")]
        unmanaged_note = (
            f"; these have no controller to recreate them: {shortened(unmanaged)}" if unmanaged else ""
        )
        with_local_data = [full_name(pod) for pod in pods if _has_local_data(pod)]
        data_note = (
            f"; these lose the data in their emptyDir volumes: {shortened(with_local_data)}"
            if with_local_data
            else ""
        )
        slow = describe_slow_pods(pods, self.within)
        summary = f"evict {list_names(pods)}{unmanaged_note}{data_note}{f'; {slow}' if slow else ''}"
        outage = self._outage(view.api, pods)
        return Drift(summary, "remove", warning=outage, outage=outage)

    def _outage(self, api: ApiView, pods: Iterable[Object]) -> str:
        listed = unknown.attempt(lambda: placement.read_nodes(api), ApiAccessDenied)
        if isinstance(listed, unknown.Unknown):  # a kubelet may read only its own Node
            return f"the other Nodes cannot be listed, so the pods of {self.node} may have nowhere to run"
        places, evicted = Places(api, listed), [replicas.replica_of(pod) for pod in pods]
        stranded = {pod.workload for pod in evicted if not places.can_move(pod, self.leaving)}
        others = [pod for pod in evicted if pod.workload not in stranded and self.mark == BY_REMOVAL]
        outages = {
            f"no other Node can take the pods that {self.node} runs for": stranded,
            "these have no other ready pod meanwhile:": {
                pod.workload for pod in others if _is_alone(api, pod)
            },
        }  # Upgrades and OS updates name single replicas in their plans.
        return "; ".join(
            f"{text} {', '.join(map(str, sorted(named)))}" for text, named in outages.items() if named
        )

    def apply(self, target: Target, values: Values) -> None:
        def read_pods() -> list[Object]:
            return evictable(target.api, self.node) if kubelet_reports(target.api, self.node) else []

        try:
            for pods in self.recovery.turns(read_pods) if self.recovery else ():
                self._move_pods(target, pods, with_arrivals=False)
            pods = evictable(target.api, self.node)
            if any(map(pauses.work_of, pods)):  # Envoy learns from Contour which pods have gone.
                self._move_pods(target, [pod for pod in pods if not pauses.work_of(pod)], with_arrivals=False)
            self._move_pods(target, pods, with_arrivals=True)
        except errors.KubebootError:
            unknown.attempt(lambda: self._undo_cordon(target.api))
            raise

    def _undo_cordon(self, api: Api) -> None:
        node = api.get("v1", "Node", self.node) or {"metadata": {}}
        if (node["metadata"].get("annotations") or {}).get(self.mark) == MARKED:
            uncordon(api, self.node, self.mark)

    def _move_pods(self, target: Target, chosen: Iterable[Object], *, with_arrivals: bool) -> None:
        api, deadline = target.api, waiting.Deadline(self.within, is_exact=True)
        leaving = {_uid(pod) for pod in chosen}
        limits: dict[str, float] = {}
        pods: list[Object] = []
        blocked: dict[str, str] = {}

        def probe() -> waiting.NotYet | None:
            nonlocal pods, blocked
            observed = deadline.elapsed
            present = evictable(api, self.node) if kubelet_reports(api, self.node) else []
            if with_arrivals and observed < _SCHEDULER_LAG:
                arrived = [pod for pod in present if _uid(pod) not in leaving]
                leaving.update(_uid(pod) for pod in arrived if _obeys_cordon(api, pod))
            pods = [pod for pod in present if _uid(pod) in leaving]
            if not pods:
                return None
            blocked, now = self._evict(target, pods), deadline.elapsed
            for pod in pods:
                if full_name(pod) not in blocked:
                    limits.setdefault(
                        _uid(pod), now + _grace_seconds(pod) + timeouts.extended(_KILLED_WITHIN)
                    )
            # Slow responses do not count: only a pod that was seen after its limit fails the drain.
            earliest = min(max(limits.get(_uid(pod), 0.0), self.within) for pod in pods)
            deadline.seconds = earliest + now - observed
            return waiting.NotYet(list_names(pods))

        what = f"{self.node} to be drained"
        expired = waiting.poll(probe, what, deadline, interval=_INTERVAL, report=waiting.silently)
        if expired is not None:
            raise expired.error or self._timed_out(api, pods, blocked, expired.waited)

    def _evict(self, target: Target, pods: Iterable[Object]) -> dict[str, str]:
        """Evict the pods. Return those that cannot be evicted now, with the reason."""
        staying = {}
        for pod in pods:
            meta = pod["metadata"]
            if "deletionTimestamp" in meta:
                continue
            try:
                refusal = target.api.evict(meta["name"], meta["namespace"], meta.get("uid", ""))
            except ApiError as error:
                raise self._refused(target.api, pod, error) from error
            if refusal is not None:
                staying[full_name(pod)] = refusal
        return staying

    def _refused(self, api: ApiView, pod: Object, error: ApiError) -> errors.KubebootError:
        """Return the error for a pod that cannot be evicted, however long the drain waits."""
        namespace = pod["metadata"]["namespace"]
        listed = unknown.attempt(lambda: _budgets_of(api, pod))
        found = () if isinstance(listed, unknown.Unknown) else listed
        budgets = [str(budget["metadata"]["name"]) for budget in found]
        if len(budgets) > 1:
            message = f"it matches the PodDisruptionBudgets {' and '.join(budgets)}, but only one is allowed"
            hint = (
                f"keep only one of them, for example with `kubectl -n {namespace} delete pdb {budgets[-1]}`"
            )
        else:
            message = error.message
            hint = f"`kubectl -n {namespace} describe pod,pdb` shows what protects it"
        return errors.KubebootError(
            f"{full_name(pod)} cannot be evicted: {message}",
            hint=f"{hint}; or {self.bypass}",
            reason="KB_DRAIN",
        )

    def _timed_out(
        self, api: ApiView, pods: Sequence[Object], blocked: dict[str, str], seconds: float
    ) -> errors.TimedOut:
        held = [pod for pod in pods if full_name(pod) in blocked]
        is_operated = unknown.attempt(
            lambda: any(replicas.is_operated(api, replicas.replica_of(p), _budgets_of(api, p)) for p in held)
        )
        hint = (
            "the operator of these pods holds them until it is safe to evict them: check its status, and run "
            "the same command again; or allow more time with --drain-timeout"
            if is_operated is True
            else "free up capacity on other Nodes or resolve what blocks the evictions, and run the same "
            f"command again; or allow more time with --drain-timeout; or {self.bypass}"
        )
        cause = f"; {full_name(held[0])}: {blocked[full_name(held[0])]}" if held else ""
        unready = unknown.attempt(lambda: self.recovery.explain_budgets(held) if self.recovery else [])
        cause += "" if isinstance(unready, unknown.Unknown) else "".join(f"; {each}" for each in unready)
        ending = [
            f"{full_name(pod)}: is still terminating{_finalizers(pod)}"
            for pod in pods
            if full_name(pod) not in blocked
        ]
        return errors.TimedOut(
            f"{self.node} is not drained after {seconds:.0f}s: {list_names(pods)}{cause}",
            hint=hint,
            reason="KB_DRAIN",
            symptoms=() if held else (errors.Symptom("node", (self.node,)),),
            output="\n".join((*(f"{pod_name}: {reason}" for pod_name, reason in blocked.items()), *ending)),
        )


@dataclasses.dataclass(frozen=True, kw_only=True)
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


def evictable(api: ApiView, node: str) -> list[Object]:
    """Return the pods on a Node that a drain evicts."""
    return [pod for pod in pods_on_node(api, node) if not stays(pod)]


def _is_alone(api: ApiView, pod: replicas.Replica) -> bool:
    """Return whether this is the only ready pod of a workload that keeps running."""
    is_replaced = pod.is_ready and pod.is_lasting and pod.workload.kind != "Pod"
    state = replicas.read(api, pod.workload, pod.node, pod.owner_label) if is_replaced else None
    return state is not None and state.ready == 1


def _budgets_of(api: ApiView, pod: Object) -> list[Object]:
    return selectors.budgets_of(
        pod, api.list("policy/v1", "PodDisruptionBudget", pod["metadata"]["namespace"])
    )


def stays(pod: Object) -> bool:
    """Return whether a drain leaves the pod alone: a static, DaemonSet or terminated pod."""
    meta = pod["metadata"]
    owners = meta.get("ownerReferences") or ()
    of_daemon = any(owner.get("kind") == "DaemonSet" and owner.get("controller") for owner in owners)
    mirror = replicas.MIRROR in (meta.get("annotations") or {})
    return mirror or of_daemon or waits.has_ended(pod)


def _obeys_cordon(api: ApiView, pod: Object) -> bool:
    """Return whether the scheduler placed the pod, and would not have if it had known of the cordon."""
    if {"", placement.CORDON_TAINT}.intersection(placement.Constraints.of(pod).tolerated):
        return False
    return placement.is_pinned(api, pod["metadata"]["namespace"], pod["metadata"]["name"]) is False


def _is_deleted(pod: Object) -> bool:
    """Return whether the pod is deleted and only waits for its finalizers."""
    meta = pod["metadata"]
    return "deletionTimestamp" in meta and meta.get("deletionGracePeriodSeconds") == 0


def describe_slow_pods(pods: Iterable[Object], within: float) -> str:
    """Describe the pods whose grace period exceeds both `within` and Kubernetes' default, if any."""
    seconds = {full_name(pod): _grace_seconds(pod) for pod in pods}
    slow = [name for name, own in seconds.items() if own > max(within, _GRACE)]
    return f"these may take {max(seconds.values()):.0f} s to terminate: {shortened(slow)}" if slow else ""


def _grace_seconds(pod: Object) -> float:
    """Return how long the pod may take to terminate after its eviction."""
    own = pod["metadata"].get("deletionGracePeriodSeconds")
    own = pod["spec"].get("terminationGracePeriodSeconds") if own is None else own
    return float(_GRACE if own is None else own)


def _uid(pod: Object) -> str:
    return str(pod["metadata"].get("uid", ""))


def _has_local_data(pod: Object) -> bool:
    return any("emptyDir" in volume for volume in pod["spec"].get("volumes") or ())


def _finalizers(pod: Object) -> str:
    """Describe the finalizers that a pod is waiting for."""
    finalizers = pod["metadata"].get("finalizers")
    return f", waiting for the finalizers {', '.join(finalizers)}" if finalizers else ""
