"""The small records that are kept of pods and their controllers, because a cluster may have 30,000 pods."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from kubeboot.base import clocks
from kubeboot.base.quoting import arg
from kubeboot.components.node import placement
from kubeboot.components.node.placement import Constraints
from kubeboot.components.workloads import pauses
from kubeboot.config import built_in_kinds
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.objects import object_status

MIRROR = "kubernetes.io/config.mirror"
TERMINATING, UNSCHEDULABLE = "Terminating", "Unschedulable"
GRACE = 30
"""The default termination grace period of a pod, in seconds."""
CRASH_LOOP = 600.0
"""A container that has run for this many seconds is in no crash loop. The kubelet then resets its backoff."""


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
        return f"kubectl -n {arg(self.namespace)} {verb} {arg(self.kind.lower() + group, self.name)}"

    def get(self, api: ApiView) -> Object | None:
        return api.get(self.api_version, self.kind, self.name, self.namespace)


class Crash(NamedTuple):
    """A container's previous run, which has lasted for `seconds`. `restarted` is by its Node's clock."""

    seconds: float
    restarted: float | None


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Replica:
    """A pod."""

    name: str
    uid: str
    node: str
    labels: Mapping[str, str]
    controller: Workload
    """A pod without a controller is its own."""
    workload: Workload
    """The owner of a ReplicaSet, and otherwise the controller."""
    constraints: Constraints
    images: int
    """Identifies its images, which can be edited in a pod."""
    is_lasting: bool
    """Whether the pod is meant to keep running, unlike that of a Job. Static pods do not count."""
    stays: bool
    """Whether a drain leaves it alone."""
    is_pinned: bool
    """Whether it is known that its creator has chosen its Node."""
    is_exempt: bool
    is_unmanaged: bool
    """Whether its eviction loses it for good. The test pods of `os upgrade` and `verify` are no loss."""
    has_custom_owner: bool

    reason: str
    """Why the pod is not ready, in one word of Kubernetes. It is empty for a ready pod."""
    details: str
    """The text that follows the reason."""
    report: int
    """Identifies the kubelet's report. It changes when a container restarts or the readiness changes."""
    since: float
    """When the pod was created, or deleted if it is terminating, by the API server's clock."""
    is_pending: bool
    is_probed: bool
    restarts: int
    crash: Crash | None
    has_ended: bool

    grace: int
    """The termination grace period, in seconds."""
    finalizers: Sequence[str]
    has_local_data: bool
    selinux: str
    """The SELinux label, as far as the pod specifies it."""
    paused_work: str
    """What pauses without this pod, if it is a built-in addon's controller on a control plane."""
    addon_work: str
    """What the controllers of its addon do, wherever they run."""

    @property
    def namespace(self) -> str:
        return self.workload.namespace

    @property
    def full_name(self) -> str:
        return f"{self.namespace}/{self.name}"

    @property
    def is_owned(self) -> bool:
        return self.controller.kind != "Pod"

    @property
    def is_ready(self) -> bool:
        return not self.reason

    @property
    def is_terminating(self) -> bool:
        return self.reason == TERMINATING

    @property
    def is_superseded(self) -> bool:
        """A ReplicaSet creates the replacement without waiting for the pod's end."""
        return self.is_terminating and self.controller.kind == "ReplicaSet"

    @property
    def problem(self) -> str:
        return self.reason + self.details

    @property
    def ordinal(self) -> int | None:
        """Its number, if it belongs to a StatefulSet."""
        number = self.name.rpartition("-")[2]
        return int(number) if self.controller.kind == "StatefulSet" and number.isdecimal() else None

    @property
    def revision(self) -> str:
        return self.labels.get("controller-revision-hash", "")

    def is_made_like(self, other: Replica) -> bool:
        """Return whether both pods are from the same template."""
        is_same_revision = self.controller == other.controller and self.revision == other.revision
        return is_same_revision and self.images == other.images


class Members(NamedTuple):
    """How a StatefulSet creates its pods."""

    ordinals: range
    is_ordered: bool = True
    partition: int = 0
    current_revision: str = ""
    update_revision: str = ""

    def revision_for(self, ordinal: int) -> str:
        """Return the revision of a new pod. Only a partition reliably keeps the current one."""
        is_kept = ordinal < self.ordinals.start + self.partition
        return self.current_revision if is_kept else self.update_revision


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Controller:
    """The object of a workload."""

    workload: Workload
    uid: str = ""
    generation: int = 0
    wanted: int | None = 1
    """The number of pods that it asks for. For a custom kind, this is a guess or unknown."""
    unplaced: int = 0
    """The number of Nodes for which a DaemonSet has yet to create a pod."""
    min_ready: int = 0
    is_exempt: bool = False
    refusal: str = ""
    """Why it cannot create pods."""
    members: Members | None = None


_shared = functools.lru_cache(maxsize=256)(Workload)
"""A list has the pods of a workload next to each other, so they can share one value."""


def workload_of(obj: Object) -> Workload:
    """Return the controller that owns an object, or else the object itself."""
    meta = obj["metadata"]
    owner = next((each for each in meta.get("ownerReferences") or () if each.get("controller")), None)
    if owner is None:
        return Workload(meta["namespace"], meta["name"], obj.get("kind", "Pod"), obj.get("apiVersion", "v1"))
    return _shared(meta["namespace"], owner["name"], owner["kind"], owner["apiVersion"])


def replica_of(pod: Object) -> Replica:
    """Return the record of a pod."""
    meta, spec, status = pod["metadata"], pod["spec"], pod.get("status") or {}
    labels, containers = meta.get("labels") or {}, status.get("containerStatuses") or ()
    workload = controller = workload_of(pod)
    suffix = f"-{labels.get('pod-template-hash')}"
    if controller.kind == "ReplicaSet" and controller.name.endswith(suffix):
        workload = _shared(meta["namespace"], controller.name.removesuffix(suffix), "Deployment", "apps/v1")
    changes = (c.get("lastTransitionTime") for c in status.get("conditions") or () if c["type"] == "Ready")
    is_deleted, is_static = "deletionTimestamp" in meta, MIRROR in (meta.get("annotations") or {})
    reason, details = ("", "") if object_status.is_ready(pod) and not is_deleted else next(_problems(pod))
    periods = (meta.get("deletionGracePeriodSeconds"), spec.get("terminationGracePeriodSeconds"), GRACE)
    grace = next(int(each) for each in periods if each is not None)
    owners = (each["kind"] for each in meta.get("ownerReferences") or ())
    is_disposable = "Node" in owners or labels.get("app.kubernetes.io/name") == "kubeboot-verify"
    since = clocks.seconds_of(meta.get("deletionTimestamp") or meta.get("creationTimestamp"))
    crashes = filter(None, map(_read_crash, (*(status.get("initContainerStatuses") or ()), *containers)))
    return Replica(
        name=meta["name"],
        uid=meta.get("uid", ""),
        node=spec.get("nodeName") or "",
        labels=labels,
        controller=controller,
        workload=workload,
        constraints=Constraints.of(pod),
        images=hash(tuple(each.get("image") for each in spec.get("containers") or ())),
        is_lasting=spec.get("restartPolicy", "Always") == "Always" and not is_static,
        stays=is_static or controller.is_daemon_set or object_status.has_ended(pod),
        is_pinned=bool(placement.is_pinned(pod)),
        is_exempt=placement.is_exempt(pod),
        is_unmanaged=controller.kind == "Pod" and not is_disposable,
        has_custom_owner=has_custom_owner(pod),
        reason=reason,
        details=details,
        report=hash((reason == "", *changes, *(each.get("containerID") for each in containers))),
        since=since - grace * is_deleted if since is not None else 0.0,
        is_pending=status.get("phase") == "Pending",
        is_probed=any("readinessProbe" in each for each in spec.get("containers") or ()),
        restarts=max((each.get("restartCount", 0) for each in containers), default=0),
        crash=max(crashes, key=lambda each: each.restarted or float("inf"), default=None),
        has_ended=object_status.has_ended(pod),
        grace=grace,
        finalizers=meta.get("finalizers") or (),
        has_local_data=any("emptyDir" in volume for volume in spec.get("volumes") or ()),
        selinux=_selinux_label(spec),
        paused_work=pauses.work_of(pod),
        addon_work=pauses.work_of_addon(pod),
    )


def controller_of(workload: Workload, obj: Object | None) -> Controller | None:
    """Return the record of a workload's object, or None if that has been deleted."""
    if obj is None or "deletionTimestamp" in obj["metadata"]:
        return None
    spec, status = obj.get("spec") or {}, obj.get("status") or {}
    desired = status.get("desiredNumberScheduled", 0) if workload.is_daemon_set else None
    default = None if built_in_kinds.is_custom(workload.api_version) else 1
    counts = (desired, spec.get("replicas"), spec.get("instances"))
    return Controller(
        workload=workload,
        uid=obj["metadata"].get("uid", ""),
        generation=int(obj["metadata"].get("generation", 0)),
        wanted=next((each for each in counts if isinstance(each, int)), default),
        unplaced=max(desired - status.get("currentNumberScheduled", 0), 0) if desired else 0,
        min_ready=seconds if isinstance(seconds := spec.get("minReadySeconds"), int) else 0,
        is_exempt=placement.is_exempt(obj),
        refusal=object_status.condition_message(obj, "ReplicaFailure") or "" if default else "",
        members=_members(spec, status) if default and workload.kind == "StatefulSet" else None,
    )


def _members(spec: Mapping[str, Any], status: Mapping[str, Any]) -> Members:
    start = (spec.get("ordinals") or {}).get("start", 0)
    return Members(
        ordinals=range(start, start + spec.get("replicas", 1)),
        is_ordered=spec.get("podManagementPolicy") != "Parallel",
        partition=((spec.get("updateStrategy") or {}).get("rollingUpdate") or {}).get("partition") or 0,
        current_revision=status.get("currentRevision", ""),
        update_revision=status.get("updateRevision", ""),
    )


def _problems(pod: Object) -> Iterator[tuple[str, str]]:
    """Yield the reasons why a pod is not ready with their details, the most specific one first."""
    status = pod.get("status") or {}
    if "deletionTimestamp" in pod["metadata"]:
        yield TERMINATING, ""
    if object_status.has_ended(pod):
        yield _reason({"reason": status["phase"], **status})
    if object_status.condition_status(pod, "PodScheduled") == "False":
        yield UNSCHEDULABLE, f": {object_status.condition_message(pod, 'PodScheduled')}"
    if not pod["spec"].get("nodeName"):
        yield "Pending", f": {pod['spec'].get('schedulerName', 'the scheduler')} has not placed it"
    for container in (*(status.get("initContainerStatuses") or ()), *(status.get("containerStatuses") or ())):
        state = container.get("state") or {}
        ended = state.get("terminated") or (container.get("lastState") or {}).get("terminated")
        if "running" not in state and not container.get("ready") and (ended or "waiting" in state):
            last = f" (container {container['name']} exited with code {ended['exitCode']})" if ended else ""
            yield _reason(state.get("waiting") or ended or {}, last)
    phase = "NotReady" if status.get("phase") == "Running" else "Pending"
    yield phase, f": {object_status.condition_message(pod, 'Ready') or 'it is not ready'}"


def _reason(state: Mapping[str, Any], note: str = "") -> tuple[str, str]:
    message = state.get("message")
    return state.get("reason") or "Waiting", f": {message}{note}" if message else note


def _read_crash(container: Mapping[str, Any]) -> Crash | None:
    """After a reboot, the reason is Unknown. An init container that has completed does not count.

    A malformed time does not show that the container has run for long, so it counts as a crash.
    """
    state = container.get("state") or {}
    last = state.get("terminated") or (container.get("lastState") or {}).get("terminated") or {}
    is_done = (state.get("terminated") or {}).get("exitCode") == 0
    if is_done or not (last.get("startedAt") and last.get("finishedAt")) or last.get("reason") == "Unknown":
        return None
    start, end = clocks.seconds_of(last["startedAt"]), clocks.seconds_of(last["finishedAt"])
    seconds = 0.0 if start is None or end is None or last.get("reason") == "StartError" else end - start
    restarted = clocks.seconds_of((state.get("running") or {}).get("startedAt"))
    return Crash(seconds, restarted) if seconds < CRASH_LOOP else None


def _selinux_label(spec: Mapping[str, Any]) -> str:
    """Return the pod's SELinux label, or "" if the runtime chooses it or files are relabelled recursively."""
    context = spec.get("securityContext") or {}
    if context.get("seLinuxChangePolicy") == "Recursive":
        return ""
    contexts = (*(each.get("securityContext") or {} for each in spec.get("containers") or ()), context)
    options: Mapping[str, Any] = next(
        (each["seLinuxOptions"] for each in contexts if each.get("seLinuxOptions")), {}
    )
    return ":".join(str(options.get(part, "")) for part in ("user", "role", "type", "level")).strip(":")


def by_workload(pods: Iterable[Replica]) -> Mapping[Workload, Sequence[Replica]]:
    """Group pods by their workloads."""
    groups: dict[Workload, list[Replica]] = {}
    for pod in pods:
        groups.setdefault(pod.workload, []).append(pod)
    return groups


def has_custom_owner(obj: Object) -> bool:
    """Return whether an object of a custom kind owns this one."""
    owners = obj["metadata"].get("ownerReferences") or ()
    return any(built_in_kinds.is_custom(owner["apiVersion"]) for owner in owners)


def is_operated(api: ApiView, pod: Replica, budgets: Iterable[Object]) -> bool:
    """Return whether an operator manages the pod or its budgets. It may allow evictions after the cordon."""
    if pod.has_custom_owner or any(map(has_custom_owner, budgets)):
        return True
    return has_custom_owner(pod.workload.get(api) or {"metadata": {}})
