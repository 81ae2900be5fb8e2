"""Moves pods and volumes off a node: cordon, drain, detach."""

from __future__ import annotations

import contextlib
import dataclasses
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import ClassVar

from kubeboot import errors
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import Api, ApiError, ApiView, Object
from kubeboot.kube.objects import selectors
from kubeboot.kube.objects.names import full_name, list_names, shortened
from kubeboot.steps import waits

OUT_OF_SERVICE = {"key": "node.kubernetes.io/out-of-service", "value": "removed", "effect": "NoExecute"}
"""The taint for a machine that is down, so that its volumes can be attached to other machines at once."""
_MIRROR = "kubernetes.io/config.mirror"
_INTERVAL = 2.0
_GRACE = 30
"""Seconds that a pod has to end if it does not say how many."""
_KILLED_WITHIN = 30.0
"""Seconds from a pod's last signal until it is gone."""
BY_REMOVAL = "kubeboot.io/cordoned-by-removal"
MARKED = "true"
"""The value of such an annotation."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class Cordon(Step):
    """No new pods are scheduled to the Node. An annotation says that kubeboot did it."""

    node: str
    mark: str = BY_REMOVAL
    """The annotation."""

    def check(self, view: View, values: Values) -> Check:
        if not kubelet_reports(view.api, self.node):
            return Ok()
        node = view.api.get("v1", "Node", self.node) or {}
        return Ok() if node["spec"].get("unschedulable") else Drift(f"cordon {self.node}", "change")

    def apply(self, target: Target, values: Values) -> None:
        cordon(target.api, self.node, self.mark)


def cordon(api: Api, node: str, mark: str, value: str = MARKED) -> None:
    """Let the Node take no new pods, and write the annotation."""
    patch = {"metadata": {"annotations": {mark: value}}, "spec": {"unschedulable": True}}
    api.patch_merge("v1", "Node", node, patch)


def uncordon(api: Api, node: str, mark: str) -> None:
    """Let the Node take pods again."""
    patch = {"metadata": {"annotations": {mark: None}}, "spec": {"unschedulable": None}}
    api.patch_merge("v1", "Node", node, patch)


@dataclasses.dataclass(frozen=True, kw_only=True)
class Drain(Step):
    """The pods that were on the Node are evicted and have ended, except static ones and those of DaemonSets.

    Pods that come meanwhile stay: they tolerate the cordon, and would come again after each eviction.
    PodDisruptionBudgets apply. There is no wait for a Node whose kubelet does not report: nothing there could
    end a pod. After a failure the Node is uncordoned, if kubeboot has cordoned it.
    """

    node: str
    within: float
    """Seconds in which every eviction must be allowed. Then each pod may take its own time to end."""
    mark: str = BY_REMOVAL
    """The annotation of the cordon."""
    bypass: str = "use --force to continue without draining"
    """How the user can go on without it."""
    pause: Callable[[float], None] = dataclasses.field(default=time.sleep, repr=False)
    clock: Callable[[], float] = dataclasses.field(default=time.monotonic, repr=False)
    converges: ClassVar[bool] = False

    def check(self, view: View, values: Values) -> Check:
        pods = evictable(view.api, self.node) if kubelet_reports(view.api, self.node) else []
        if not pods:
            return Ok()
        unmanaged = [full_name(pod) for pod in pods if not pod["metadata"].get("ownerReferences")]
        unmanaged_note = (
            f"; these have no controller that starts them again: {shortened(unmanaged)}" if unmanaged else ""
        )
        with_local_data = [full_name(pod) for pod in pods if _has_local_data(pod)]
        data_note = (
            f"; these lose the data in their emptyDir volumes: {shortened(with_local_data)}"
            if with_local_data
            else ""
        )
        slow = describe_slow_pods(pods, self.within)
        return Drift(
            f"evict {list_names(pods)}{unmanaged_note}{data_note}{f'; {slow}' if slow else ''}", "remove"
        )

    def apply(self, target: Target, values: Values) -> None:
        try:
            self._move_pods(target)
        except errors.KubebootError:
            with contextlib.suppress(errors.KubebootError):
                self._undo_cordon(target.api)
            raise

    def _undo_cordon(self, api: Api) -> None:
        node = api.get("v1", "Node", self.node) or {"metadata": {}}
        if (node["metadata"].get("annotations") or {}).get(self.mark) == MARKED:
            uncordon(api, self.node, self.mark)

    def _move_pods(self, target: Target) -> None:
        start = self.clock()
        leaving = {_uid(pod) for pod in evictable(target.api, self.node)}
        ending_since: dict[str, float] = {}

        def limit(pod: Object) -> float:
            since = ending_since.get(_uid(pod))
            own = start if since is None else since + _grace_seconds(pod) + _KILLED_WITHIN
            return max(own, start + self.within)

        while kubelet_reports(target.api, self.node):
            pods = [pod for pod in evictable(target.api, self.node) if _uid(pod) in leaving]
            if not pods:
                return
            blocked, now = self._evict(target, pods), self.clock()
            for pod in pods:
                if full_name(pod) not in blocked:
                    ending_since.setdefault(_uid(pod), now)
            if any(now > limit(pod) for pod in pods):
                raise self._timed_out(pods, blocked, now - start)
            self.pause(_INTERVAL)

    def _evict(self, target: Target, pods: Iterable[Object]) -> dict[str, str]:
        """The pods that cannot be evicted now, and why."""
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
        """The error for a pod that no wait makes evictable."""
        namespace = pod["metadata"]["namespace"]
        budgets: list[str] = []
        with contextlib.suppress(errors.KubebootError):  # a kubelet may not read them
            found = selectors.budgets_of(pod, api.list("policy/v1", "PodDisruptionBudget", namespace))
            budgets = [str(budget["metadata"]["name"]) for budget in found]
        if len(budgets) > 1:
            message = f"it has the PodDisruptionBudgets {' and '.join(budgets)}, and Kubernetes allows one"
            hint = f"keep one of them, as with `kubectl -n {namespace} delete pdb {budgets[-1]}`"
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
            f"{full_name(pod)}: is still ending{_finalizers(pod)}"
            for pod in pods
            if full_name(pod) not in blocked
        ]
        return errors.TimedOut(
            f"{self.node} is not drained after {seconds:.0f}s: {list_names(pods)}",
            hint="make room on other Nodes, or change what blocks the pods, and run the same command again; "
            f"or {self.bypass}",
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
        """Only the taint, for a machine that is down; `settle` waits for the cluster's controllers."""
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
            "the kubelet unmounts them, kube-controller-manager and the volumes' CSI driver detach them: "
            "see their logs, or use --force to continue without detaching"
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
    """Whether the Node's kubelet reports, so that it can end pods. It may report that it is not ready."""
    node_object = api.get("v1", "Node", node)
    return node_object is not None and waits.condition_status(node_object, "Ready") in ("True", "False")


def pods_on_node(api: ApiView, node: str) -> list[Object]:
    """The pods on a Node."""
    return list(api.list("v1", "Pod", fields=f"spec.nodeName={node}"))


def evictable(api: ApiView, node: str) -> list[Object]:
    """The pods on a Node that a drain evicts."""
    return [pod for pod in pods_on_node(api, node) if not stays(pod)]


def volume_attachments(api: ApiView, node: str) -> list[str]:
    """The Node's VolumeAttachments, except those of pods that a drain does not evict."""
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
    """The PersistentVolume's name."""
    return str(attachment["spec"].get("source", {}).get("persistentVolumeName") or "")


def _kept_volumes(api: ApiView, node: str) -> frozenset[str]:
    """The PersistentVolumes of pods that a drain does not evict."""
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
    """The names of its PersistentVolumeClaims; an ephemeral one has the pod's name before its own."""
    for volume in pod["spec"].get("volumes") or ():
        if "persistentVolumeClaim" in volume:
            yield volume["persistentVolumeClaim"]["claimName"]
        elif "ephemeral" in volume:
            yield f"{pod['metadata']['name']}-{volume['name']}"


def stays(pod: Object) -> bool:
    """Whether a drain leaves the pod: a static one, one of a DaemonSet, or one that has ended."""
    meta = pod["metadata"]
    owners = meta.get("ownerReferences") or ()
    of_daemon = any(owner.get("kind") == "DaemonSet" and owner.get("controller") for owner in owners)
    mirror = _MIRROR in (meta.get("annotations") or {})
    return mirror or of_daemon or waits.has_ended(pod)


def _is_deleted(pod: Object) -> bool:
    """Whether the pod is deleted, and only waits for its finalizers."""
    meta = pod["metadata"]
    return "deletionTimestamp" in meta and meta.get("deletionGracePeriodSeconds") == 0


def describe_slow_pods(pods: Iterable[Object], within: float) -> str:
    """The pods that may take longer than that to end; empty if there is none but by Kubernetes' default."""
    seconds = {full_name(pod): _grace_seconds(pod) for pod in pods}
    slow = [name for name, own in seconds.items() if own > max(within, _GRACE)]
    return f"these may take {max(seconds.values()):.0f} s to end: {shortened(slow)}" if slow else ""


def _grace_seconds(pod: Object) -> float:
    """How long the pod may take to end after it was evicted."""
    own = pod["metadata"].get("deletionGracePeriodSeconds")
    own = pod["spec"].get("terminationGracePeriodSeconds") if own is None else own
    return float(_GRACE if own is None else own)


def _uid(pod: Object) -> str:
    return str(pod["metadata"].get("uid", ""))


def _has_local_data(pod: Object) -> bool:
    return any("emptyDir" in volume for volume in pod["spec"].get("volumes") or ())


def _finalizers(pod: Object) -> str:
    """The finalizers that a pod waits for."""
    finalizers = pod["metadata"].get("finalizers")
    return f", waits for the finalizers {', '.join(finalizers)}" if finalizers else ""
