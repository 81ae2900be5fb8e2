"""Moves pods and volumes off a node: cordon, drain, detach."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator, Sequence
from typing import ClassVar

from kubeboot import errors, timeouts, unknown, waiting
from kubeboot.components.node import placement
from kubeboot.engine.step import CLUSTER, Check, Drift, Impact, Ok, Step, StepRef, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import Api, ApiAccessDenied, ApiError, ApiView, Object
from kubeboot.kube.objects import selectors
from kubeboot.kube.objects.names import full_name, list_names, shortened
from kubeboot.steps import waits

OUT_OF_SERVICE = {"key": "node.kubernetes.io/out-of-service", "value": "removed", "effect": "NoExecute"}
"""The taint for a machine that is down, so that its volumes can be attached to other machines at once."""
_MIRROR = "kubernetes.io/config.mirror"
_INTERVAL = 2.0
_CORDON_TAINT = "node.kubernetes.io/unschedulable"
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
        nodes = [node for node in listed if node.name not in self.leaving]
        stranded = [full_name(pod) for pod in pods if placement.is_stranded(pod, nodes)]
        return f"no other Node can take these pods of {self.node}: {shortened(stranded)}" if stranded else ""

    def apply(self, target: Target, values: Values) -> None:
        try:
            self._move_pods(target)
        except errors.KubebootError:
            unknown.attempt(lambda: self._undo_cordon(target.api))
            raise

    def _undo_cordon(self, api: Api) -> None:
        node = api.get("v1", "Node", self.node) or {"metadata": {}}
        if (node["metadata"].get("annotations") or {}).get(self.mark) == MARKED:
            uncordon(api, self.node, self.mark)

    def _move_pods(self, target: Target) -> None:
        api, deadline = target.api, waiting.Deadline(self.within, is_exact=True)
        leaving = {_uid(pod) for pod in evictable(api, self.node)}
        limits: dict[str, float] = {}
        pods: list[Object] = []
        blocked: dict[str, str] = {}

        def probe() -> waiting.NotYet | None:
            nonlocal pods, blocked
            observed = deadline.elapsed
            present = evictable(api, self.node) if kubelet_reports(api, self.node) else []
            if observed < _SCHEDULER_LAG:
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
            raise expired.error or self._timed_out(pods, blocked, expired.waited)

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
        listed = unknown.attempt(lambda: api.list("policy/v1", "PodDisruptionBudget", namespace))
        found = () if isinstance(listed, unknown.Unknown) else selectors.budgets_of(pod, listed)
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

    def _timed_out(self, pods: Sequence[Object], blocked: dict[str, str], seconds: float) -> errors.TimedOut:
        ending = [
            f"{full_name(pod)}: is still terminating{_finalizers(pod)}"
            for pod in pods
            if full_name(pod) not in blocked
        ]
        return errors.TimedOut(
            f"{self.node} is not drained after {seconds:.0f}s: {list_names(pods)}",
            hint="free up capacity on other Nodes or resolve what blocks the evictions, and run the same "
            f"command again; or {self.bypass}",
            reason="KB_DRAIN",
            output="\n".join((*(f"{pod_name}: {reason}" for pod_name, reason in blocked.items()), *ending)),
        )


@dataclasses.dataclass(frozen=True, kw_only=True)
class DetachVolumes(Step):
    """No volume is attached to the machine, except those of pods that stay on it.

    If the Node were deleted before that, the volumes would count as mounted for six more minutes.
    """

    node: str

    def check(self, view: View, values: Values) -> Check:
        count = len(volume_attachments(view.api, self.node))
        return (
            Drift(f"detach {count} volume{'s' if count > 1 else ''} of {self.node}", "remove")
            if count
            else Ok()
        )

    def apply(self, target: Target, values: Values) -> None:
        """Taint the Node if its machine is down. `settle` then waits for the cluster's controllers."""
        node = target.api.get("v1", "Node", self.node)
        if node is None or kubelet_reports(target.api, self.node):
            return
        taints = list(node["spec"].get("taints") or ())
        if OUT_OF_SERVICE not in taints:
            target.api.patch_merge("v1", "Node", self.node, {"spec": {"taints": [*taints, OUT_OF_SERVICE]}})


@dataclasses.dataclass(frozen=True)
class VolumesDetached:
    """The Node has no VolumeAttachment, except those of pods that stay on it."""

    node: str
    deadline: float = 120.0

    @property
    def sentence(self) -> str:
        return f"the volumes of {self.node} to be detached"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        attachments = volume_attachments(view.api, self.node)
        return f"still attached: {shortened(attachments)}" if attachments else None

    def explain(self, view: View) -> str:
        return (
            "the kubelet unmounts volumes, and kube-controller-manager and the CSI driver detach them: "
            "see their logs, or run `kubeboot node remove` or `reset` with --force to skip detaching"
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


def volume_attachments(api: ApiView, node: str) -> list[str]:
    """Return the Node's VolumeAttachments, except those of pods that a drain does not evict."""
    if api.get("v1", "Node", node) is None:
        return []
    attachments = [
        attachment
        for attachment in api.list("storage.k8s.io/v1", "VolumeAttachment")
        if attachment["spec"]["nodeName"] == node
    ]
    kept_volumes = _kept_volumes(api, node) if attachments and kubelet_reports(api, node) else frozenset()
    return [
        str(attachment["metadata"]["name"])
        for attachment in attachments
        if _volume(attachment) not in kept_volumes
    ]


def _volume(attachment: Object) -> str:
    """Return the name of the attached PersistentVolume."""
    return str(attachment["spec"].get("source", {}).get("persistentVolumeName") or "")


def _kept_volumes(api: ApiView, node: str) -> frozenset[str]:
    """Return the PersistentVolumes of pods that a drain does not evict."""
    claims = (
        api.get("v1", "PersistentVolumeClaim", claim, pod["metadata"]["namespace"])
        for pod in pods_on_node(api, node)
        if stays(pod) and not waits.has_ended(pod)
        for claim in _claims(pod)
    )
    return frozenset(str(claim["spec"]["volumeName"]) for claim in claims if claim and _is_bound(claim))


def _is_bound(claim: Object) -> bool:
    return bool(claim["spec"].get("volumeName"))


def _claims(pod: Object) -> Iterator[str]:
    """Yield the names of the pod's PersistentVolumeClaims. An ephemeral one is named POD-VOLUME."""
    for volume in pod["spec"].get("volumes") or ():
        if "persistentVolumeClaim" in volume:
            yield volume["persistentVolumeClaim"]["claimName"]
        elif "ephemeral" in volume:
            yield f"{pod['metadata']['name']}-{volume['name']}"


def stays(pod: Object) -> bool:
    """Return whether a drain leaves the pod alone: a static, DaemonSet or terminated pod."""
    meta = pod["metadata"]
    owners = meta.get("ownerReferences") or ()
    of_daemon = any(owner.get("kind") == "DaemonSet" and owner.get("controller") for owner in owners)
    mirror = _MIRROR in (meta.get("annotations") or {})
    return mirror or of_daemon or waits.has_ended(pod)


def _obeys_cordon(api: ApiView, pod: Object) -> bool:
    """Return whether the scheduler placed the pod, and would not have if it had known of the cordon.

    A nodeName from the pod's template has a field manager, but one from the scheduler's binding has none.
    """
    if any(each.get("key", "") in ("", _CORDON_TAINT) for each in pod["spec"].get("tolerations") or ()):
        return False
    live = api.get("v1", "Pod", pod["metadata"]["name"], pod["metadata"]["namespace"]) or pod
    fields = [entry.get("fieldsV1") or {} for entry in live["metadata"].get("managedFields") or ()]
    return bool(fields) and not any("f:nodeName" in each.get("f:spec", {}) for each in fields)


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
