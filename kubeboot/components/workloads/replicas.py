"""The workload to which a pod belongs, and the current replicas of a workload."""

from __future__ import annotations

import dataclasses
import datetime
import functools
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from kubeboot.components.node.placement import Constraints
from kubeboot.kube.clients import built_in_kinds
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.steps import waits

SKIP_WAIT = "kubeboot.io/skip-wait"
"""The annotation with which the user exempts a workload or a Node."""
MIRROR = "kubernetes.io/config.mirror"
_LISTED = 200
"""The pods of a workload with more replicas are not listed. Its status has their number, with a delay."""
_SHORT_RUN = datetime.timedelta(minutes=1)
TERMINATING, UNSCHEDULABLE = "Terminating", "Unschedulable"


@dataclasses.dataclass(frozen=True, slots=True, order=True)
class Workload:
    """A Deployment, another controller of pods, or a pod that has none."""

    namespace: str
    name: str
    kind: str
    api_version: str

    def __str__(self) -> str:
        return f"{self.kind} {self.namespace}/{self.name}"

    @property
    def is_daemon_set(self) -> bool:
        return self.kind == "DaemonSet"

    def kubectl(self, verb: str) -> str:
        """Return the kubectl command that applies this verb to the workload."""
        is_custom = built_in_kinds.is_custom(self.api_version)
        group = f".{built_in_kinds.group_of(self.api_version)}" if is_custom else ""
        return f"kubectl -n {self.namespace} {verb} {self.kind.lower()}{group} {self.name}"

    def get(self, api: ApiView) -> Object | None:
        return api.get(self.api_version, self.kind, self.name, self.namespace)


@dataclasses.dataclass(frozen=True, slots=True)
class Replica:
    """The few facts about a pod that are kept, because a cluster may have 30,000 of them."""

    name: str
    uid: str
    node: str
    controller: Workload
    workload: Workload
    """The Deployment of a ReplicaSet, and otherwise the controller."""
    owner_label: str
    """A label that has the controller's name as its value, by which an operator's pods can be listed."""
    is_lasting: bool
    """Whether the pod is meant to keep running, unlike that of a Job. Static pods do not count."""
    reason: str
    """Why the pod is not ready, in one word of Kubernetes. It is empty for a ready pod."""
    details: str
    """The text that follows the reason."""
    report: int
    """Identifies the kubelet's report. It changes when a container restarts or the readiness changes."""
    is_probed: bool
    has_crashed: bool
    has_ended: bool
    has_custom_owner: bool
    constraints: Constraints

    @property
    def is_ready(self) -> bool:
        return not self.reason

    @property
    def problem(self) -> str:
        return self.reason + self.details


@dataclasses.dataclass(frozen=True)
class State:
    """A workload's object and its pods. `unlisted` is the number of ready pods that were not listed."""

    obj: Object
    pods: Sequence[Replica] = ()
    wanted: int | None = None
    """The number of pods that the workload wants, which is unknown for a custom kind."""
    unlisted: int = 0

    @property
    def ready(self) -> int:
        return self.unlisted + sum(pod.is_ready for pod in self.pods)

    @property
    def size(self) -> int:
        return len(self.pods) if self.wanted is None else self.wanted

    @property
    def generation(self) -> int:
        return int(self.obj["metadata"].get("generation", 0))

    @property
    def spec(self) -> Mapping[str, Any]:
        return self.obj.get("spec") or {}


_shared = functools.lru_cache(maxsize=256)(Workload)
"""A list has the pods of a workload next to each other, so they can share one value."""


def replica_of(pod: Object) -> Replica:
    """Return the facts about a pod."""
    meta, spec, status = pod["metadata"], pod["spec"], pod.get("status") or {}
    labels, owners = meta.get("labels") or {}, meta.get("ownerReferences") or ()
    itself = {"name": meta["name"], "kind": "Pod", "apiVersion": "v1"}
    owner = next((each for each in owners if each.get("controller")), itself)
    controller = _shared(meta["namespace"], owner["name"], owner["kind"], owner["apiVersion"])
    workload, suffix = controller, f"-{labels.get('pod-template-hash')}"
    if controller.kind == "ReplicaSet" and controller.name.endswith(suffix):
        workload = _shared(meta["namespace"], controller.name.removesuffix(suffix), "Deployment", "apps/v1")
    containers = status.get("containerStatuses") or ()
    since = [
        each.get("lastTransitionTime") for each in status.get("conditions") or () if each["type"] == "Ready"
    ]
    is_ready = waits.is_ready(pod) and "deletionTimestamp" not in meta
    reason, details = ("", "") if is_ready else next(_problems(pod))
    return Replica(
        meta["name"],
        meta.get("uid", ""),
        spec.get("nodeName") or "",
        controller,
        workload,
        next((f"{key}={value}" for key, value in labels.items() if value == controller.name), ""),
        spec.get("restartPolicy", "Always") == "Always" and MIRROR not in (meta.get("annotations") or {}),
        reason,
        details,
        hash((meta.get("uid"), *since, *(each.get("containerID") for each in containers))),
        any("readinessProbe" in each for each in spec.get("containers") or ()),
        any(map(_has_crashed, containers)),
        waits.has_ended(pod),
        has_custom_owner(pod),
        Constraints.of(pod),
    )


def _problems(pod: Object) -> Iterator[tuple[str, str]]:
    """Yield the reasons why a pod is not ready with their details, the most specific one first."""
    status = pod.get("status") or {}
    if "deletionTimestamp" in pod["metadata"]:
        yield TERMINATING, ""
    if waits.has_ended(pod):
        yield _reason({"reason": status["phase"], **status})
    if waits.condition_status(pod, "PodScheduled") == "False":
        yield UNSCHEDULABLE, f": {waits.condition_message(pod, 'PodScheduled')}"
    if not pod["spec"].get("nodeName"):
        yield "Pending", f": {pod['spec'].get('schedulerName', 'the scheduler')} has not placed it"
    for container in (*(status.get("initContainerStatuses") or ()), *(status.get("containerStatuses") or ())):
        state = container.get("state") or {}
        ended = state.get("terminated") or (container.get("lastState") or {}).get("terminated")
        if "running" not in state and not container.get("ready") and (ended or "waiting" in state):
            last = f" (container {container['name']} exited with code {ended['exitCode']})" if ended else ""
            yield _reason(state.get("waiting") or ended or {}, last)
    phase = "NotReady" if status.get("phase") == "Running" else "Pending"
    yield phase, f": {waits.condition_message(pod, 'Ready') or 'it is not ready'}"


def _reason(state: Mapping[str, Any], note: str = "") -> tuple[str, str]:
    message = state.get("message")
    return state.get("reason") or "Waiting", f": {message}{note}" if message else note


def _has_crashed(container: Mapping[str, Any]) -> bool:
    """Return whether the container's previous run ended soon. After a reboot, the reason is Unknown."""
    last = (container.get("lastState") or {}).get("terminated") or {}
    if not (last.get("startedAt") and last.get("finishedAt")) or last.get("reason") == "Unknown":
        return False
    started, finished = (datetime.datetime.fromisoformat(last[key]) for key in ("startedAt", "finishedAt"))
    return finished - started < _SHORT_RUN


def by_workload(pods: Iterable[Replica]) -> Mapping[Workload, Sequence[Replica]]:
    """Group pods by their workloads."""
    groups: dict[Workload, list[Replica]] = {}
    for pod in pods:
        groups.setdefault(pod.workload, []).append(pod)
    return groups


def on_node(api: ApiView, node: str) -> Sequence[Replica]:
    """Return the ready pods on a Node that are meant to keep running."""
    pods = api.list("v1", "Pod", fields=f"spec.nodeName={node}", keep=replica_of)
    return [pod for pod in pods if pod.is_lasting and pod.is_ready]


def read(api: ApiView, workload: Workload, node: str, label: str, *, whole: bool = False) -> State | None:
    """Return a workload's state, or None if it has been deleted. A DaemonSet is read only on `node`.

    `label` is the `owner_label` of one of its pods. With `whole`, even a large workload's pods are listed.
    """
    obj = workload.get(api)
    if obj is None or "deletionTimestamp" in obj["metadata"]:
        return None
    if workload.kind == "Pod":
        return None if waits.has_ended(obj) else State(obj, (replica_of(obj),), 1)
    spec, status, wanted = obj.get("spec") or {}, obj.get("status") or {}, None
    if not built_in_kinds.is_custom(workload.api_version):
        selected = (spec.get("selector") or {}).get("matchLabels") or {}
        label, wanted = ",".join(f"{key}={value}" for key, value in selected.items()), spec.get("replicas", 1)
        if wanted > _LISTED and not whole:
            return State(obj, wanted=wanted, unlisted=status.get("readyReplicas", 0))
    fields = f"spec.nodeName={node}" if workload.is_daemon_set else None
    listed = api.list("v1", "Pod", workload.namespace, label, fields, keep=replica_of)
    pods = [pod for pod in listed if pod.is_lasting and workload in (pod.workload, pod.controller)]
    is_complete = status.get("currentNumberScheduled", 0) >= status.get("desiredNumberScheduled", 0)
    if workload.is_daemon_set and not pods and is_complete:
        wanted = 0
    return State(obj, pods, wanted)


def is_exempt(obj: Object) -> bool:
    """Return whether the user has asked not to wait for this workload or Node."""
    return (obj["metadata"].get("annotations") or {}).get(SKIP_WAIT) == "true"


def has_custom_owner(obj: Object) -> bool:
    """Return whether an object of a custom kind owns this one."""
    owners = obj["metadata"].get("ownerReferences") or ()
    return any(built_in_kinds.is_custom(owner["apiVersion"]) for owner in owners)


def is_operated(api: ApiView, pod: Replica, budgets: Iterable[Object]) -> bool:
    """Return whether an operator manages the pod or its budgets. It may allow evictions after the cordon."""
    if pod.has_custom_owner or any(map(has_custom_owner, budgets)):
        return True
    return has_custom_owner(pod.workload.get(api) or {"metadata": {}})
