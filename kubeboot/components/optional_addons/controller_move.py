"""Moves a built-in addon's controllers to the control planes, without stopping old pods before new ones work.

An old pod is a controller that is not tied to the control planes, or a pod whose workload has since been
given another ServiceAccount. Its token has more rights than a worker may hold.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator
from typing import ClassVar

from kubeboot.base import waiting
from kubeboot.base.quoting import arg
from kubeboot.components.optional_addons import controllers
from kubeboot.components.optional_addons.objects import is_workload, load
from kubeboot.config.addons import Addon, shipped
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Check, Drift, Ok, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.objects import object_status
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.objects.selectors import selects
from kubeboot.kube.records import addon_records
from kubeboot.kube.records.addon_records import LABEL, ObjectKey
from kubeboot.steps.objects import ApiStep

RIGHTS = ("ServiceAccount", "Role", "RoleBinding", "ClusterRole", "ClusterRoleBinding")
"""The kinds of obsolete objects that stay while an old pod runs."""
_UNSCHEDULABLE_SECONDS = 10.0
"""A Node that has just restarted keeps a taint for a few seconds."""


@dataclasses.dataclass(frozen=True)
class OldPod:
    """An old pod, and the workload that replaces it."""

    namespace: str
    name: str
    uid: str
    node: str
    account: str
    workload: ObjectKey
    has_ended: bool
    is_terminating: bool

    def __str__(self) -> str:
        return f"{self.namespace}/{self.name} on {self.node}"


@dataclasses.dataclass(frozen=True)
class Handover:
    """The workloads that an addon with controllers must have."""

    addon: str
    workloads: tuple[Object, ...] = dataclasses.field(repr=False)

    @classmethod
    def of(cls, addon: Addon, objects: Iterable[Object]) -> Handover | None:
        """Return None unless the addon is built in and has a controller."""
        found = cls(addon.name, tuple(filter(is_workload, objects)))
        return found if not addon.own and found.controllers else None

    @classmethod
    def read(cls, api: ApiView, addon: Addon) -> Handover | None:
        """The same with the recorded options; None unless the addon is enabled, and managed by kubeboot."""
        record = None if addon.own else addon_records.read(api, addon.name)
        if record is None or not (record.enabled and record.is_managed):
            return None
        return cls.of(addon, load(addon, ClusterSpec(addons={addon.name: dict(record.options)}), {}))

    @property
    def controllers(self) -> tuple[Object, ...]:
        return tuple(filter(controllers.is_controller, self.workloads))

    def old_pods(self, api: ApiView) -> tuple[OldPod, ...]:
        """Return the old pods that have a Node."""
        return tuple(filter(None, api.list("v1", "Pod", labels=f"{LABEL}={self.addon}", keep=self._as_old)))

    def _as_old(self, pod: Object) -> OldPod | None:
        meta, node = pod["metadata"], (pod.get("spec") or {}).get("nodeName")
        workload = next((each for each in self.workloads if _has_pod(each, pod)), None)
        if not node or workload is None or not _is_old(pod, workload):
            return None
        return OldPod(
            meta["namespace"],
            meta["name"],
            meta.get("uid", ""),
            node,
            _account(pod),
            ObjectKey.of(workload),
            object_status.has_ended(pod),
            "deletionTimestamp" in meta,
        )

    def running(self, api: ApiView, *, or_terminating: bool = False) -> tuple[OldPod, ...]:
        """Return the old pods that run on Ready Nodes."""
        pods = [pod for pod in self.old_pods(api) if or_terminating or not pod.is_terminating]
        ready = api.list("v1", "Node", keep=_name_if_ready) if pods else ()
        return tuple(pod for pod in pods if pod.node in ready and not pod.has_ended)

    def outdated(self, api: ApiView) -> Iterator[ObjectKey]:
        """Yield the workloads that still create old pods."""
        return (ObjectKey.of(each) for each in self.workloads if _is_outdated(api, each))

    def is_unfinished(self, api: ApiView) -> bool:
        """Return whether old pods still work, or may start."""
        return bool(self.running(api)) or any(self.outdated(api))

    def must_stay(self, api: ApiView, workload: Object) -> bool:
        """Return whether applying the workload now would stop old pods that nothing can replace."""
        if controllers.is_controller(workload):
            is_new = api.get(*ObjectKey.of(workload)) is None
            has_old = bool(self.running(api)) if is_new else _is_outdated(api, workload)
            return has_old and not controllers.has_room(api, workload)
        return _is_outdated(api, workload) and not all(_will_work(api, each) for each in self.controllers)

    def starting(self, api: ApiView) -> Iterator[ObjectKey]:
        """Yield the controllers that exist, but have no available pod."""
        found = (api.get(*ObjectKey.of(each)) for each in self.controllers)
        return (ObjectKey.of(live) for live in found if live is not None and not _is_available(live))

    def is_unschedulable(self, api: ApiView) -> bool:
        """Return whether the scheduler has found no control plane for a controller's pod."""
        return any(api.list("v1", "Pod", labels=f"{LABEL}={self.addon}", keep=_is_unschedulable_controller))

    def is_stuck(self, api: ApiView) -> bool:
        """Return whether a controller has no room or does not start. A dry run sees old pods in any case."""
        has_no_room = any(self.must_stay(api, each) for each in self.controllers)
        return has_no_room or self.is_unschedulable(api) or any(self.starting(api))

    def advice(self) -> str:
        """Return what completes the handover."""
        return (
            "uncordon a control plane or make room on it, and run `kubeboot up` or `kubeboot addon enable"
            f" {arg(self.addon)}`; `kubectl get pods -A -o wide -l {LABEL}={arg(self.addon)}` shows the pods"
        )


def exposures(api: ApiView, addon: Addon) -> tuple[str, ...]:
    """Name the workloads and pods of an enabled addon that give a worker a controller's token, or may."""
    handover = Handover.read(api, addon)
    if handover is None:
        return ()
    outdated = tuple(handover.outdated(api))
    pods = (pod for pod in handover.old_pods(api) if pod.workload not in outdated and not pod.is_terminating)
    valid = (pod for pod in pods if api.get("v1", "ServiceAccount", pod.account, pod.namespace) is not None)
    return (*map(str, outdated), *(f"Pod {pod}" for pod in valid))


def has_substitute(api: ApiView, name: str, key: ObjectKey) -> bool:
    """Return whether this is a built-in addon's controller without room, whose work earlier pods still do."""
    addon = shipped().get(name) if key.kind == "Deployment" else None
    handover = Handover.read(api, addon) if addon else None
    if handover is None or key not in map(ObjectKey.of, handover.controllers):
        return False
    has_old_pods = bool(handover.running(api))
    if api.get(*key) is None:
        return has_old_pods
    return handover.is_unschedulable(api) and (has_old_pods or key not in handover.starting(api))


def _has_pod(workload: Object, pod: Object) -> bool:
    is_near = workload["metadata"]["namespace"] == pod["metadata"]["namespace"]
    return is_near and selects(workload["spec"]["selector"], pod)


def _is_old(pod: Object, workload: Object) -> bool:
    """`pod` may also be a template."""
    is_loose = controllers.is_controller(workload) and not controllers.selects_control_planes(pod)
    return is_loose or _account(pod) != _account(workload["spec"]["template"])


def _is_outdated(api: ApiView, workload: Object) -> bool:
    live = api.get(*ObjectKey.of(workload))
    return live is not None and _is_old(live["spec"]["template"], workload)


def _account(pod: Object) -> str:
    return str(pod["spec"].get("serviceAccountName") or "default")


def _will_work(api: ApiView, controller: Object) -> bool:
    """Only a dry run finds that a controller with room does not exist."""
    live = api.get(*ObjectKey.of(controller))
    return controllers.has_room(api, controller) if live is None else _is_available(live)


def _is_available(deployment: Object) -> bool:
    return bool((deployment.get("status") or {}).get("availableReplicas"))


def _name_if_ready(node: Object) -> str:
    return str(node["metadata"]["name"]) if object_status.is_ready(node) else ""


def _is_unschedulable_controller(pod: Object) -> bool:
    is_refused = any(each.get("reason") == "Unschedulable" for each in object_status.conditions(pod))
    return is_refused and controllers.selects_control_planes(pod)


class _Wait(ApiStep):
    """A wait that never fails, because the old pods keep working."""

    handover: Handover
    converges: ClassVar[bool] = False
    seconds: ClassVar[float] = 120.0

    def _wait(self, api: ApiView) -> None:
        deadline, patience = waiting.Deadline(self.seconds), waiting.Deadline(_UNSCHEDULABLE_SECONDS)

        def probe() -> waiting.NotYet | None:
            pending = self._pending(api)
            if not pending or (not patience.remaining and self.handover.is_unschedulable(api)):
                return None
            return waiting.NotYet(shortened(pending))

        waiting.poll(probe, f"the new pods of {self.handover.addon}", deadline, interval=0.5)

    def _pending(self, api: ApiView) -> list[str]:
        raise NotImplementedError


class AwaitControllers(_Wait):
    """Waits for the controllers that take over the work of other workloads' old pods."""

    def _check(self, view: View) -> Check:
        pending = self._pending(view.api)
        return Drift(f"wait for {shortened(pending)}") if pending else Ok()

    def _pending(self, api: ApiView) -> list[str]:
        others = (each for each in self.handover.workloads if not controllers.is_controller(each))
        is_needed = any(_is_outdated(api, each) for each in others)
        return list(map(str, self.handover.starting(api))) if is_needed else []

    def apply(self, target: Target, values: Values) -> None:
        self._wait(target.api)


class EndOldPods(_Wait):
    """Waits until the old pods are replaced, and deletes those that have ended: their tokens still work."""

    def _check(self, view: View) -> Check:
        pods = [pod for pod in self.handover.old_pods(view.api) if not pod.is_terminating]
        if pods and (names := [*self._pending(view.api), *(str(pod) for pod in pods if pod.has_ended)]):
            return Drift(f"replace {shortened(names)}", "change")
        return Ok()

    def _pending(self, api: ApiView) -> list[str]:
        kept = set(self.handover.outdated(api))
        return [
            str(pod) for pod in self.handover.running(api, or_terminating=True) if pod.workload not in kept
        ]

    def apply(self, target: Target, values: Values) -> None:
        self._wait(target.api)
        for pod in self.handover.old_pods(target.api):
            if pod.has_ended:
                target.api.delete("v1", "Pod", pod.name, pod.namespace, uid=pod.uid)
