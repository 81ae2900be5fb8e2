"""The cluster state that the pre-upgrade checks use.

Each list is read once for all checks, and only the required fields are kept, as there may be 30,000 pods.
"""

from __future__ import annotations

import dataclasses
import functools
from collections import Counter
from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import Any

from kubeboot import timeouts
from kubeboot.components.node import drain, placement
from kubeboot.components.node.placement import NodeState
from kubeboot.components.workloads import pauses, replicas
from kubeboot.components.workloads.places import Places
from kubeboot.components.workloads.replicas import Replica, Workload
from kubeboot.config import versions
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.etcd.etcd_api import EtcdView
from kubeboot.kube.objects.endpoint_slices import ready_endpoints

_NO_LABELS: Mapping[str, str] = MappingProxyType({})


@dataclasses.dataclass(frozen=True)
class Correction:
    """Builds hints on how to change the cluster's settings in its current state."""

    command: str = "kubeboot up"
    is_under_way: bool = False
    """An upgrade is in progress. `command` is refused until the upgrade has finished or has been aborted."""

    def hint(self, how: str = "") -> str:
        """Return the hint. `how` describes the settings with which to run the command."""
        run = f"run `{self.command}`{f' {how}' if how else ''}"
        if self.is_under_way:
            return f"roll back with `kubeboot upgrade abort`; then {run}, and upgrade again"
        return f"{run}, then run this command again"


@dataclasses.dataclass(frozen=True, slots=True)
class PodState:
    """A pod, and what an upgrade does to it."""

    replica: Replica
    labels: Mapping[str, str]
    moves: bool
    """Whether the pod is evicted."""
    is_owned: bool = True
    has_budget: bool = True
    """Whether PodDisruptionBudgets apply to the pod. They do not while it is pending or terminating."""
    has_local_data: bool = False
    grace: int = 0
    """The termination grace period, in seconds."""
    selinux: str = ""
    """The SELinux label, as far as the pod specifies it."""
    paused_work: str = ""
    """What pauses without this pod, if it is a built-in addon's controller on a control plane."""
    addon_work: str = ""
    """What the controllers of its addon do. This is also set for a pod that stays."""

    @property
    def namespace(self) -> str:
        return self.replica.workload.namespace

    @property
    def full_name(self) -> str:
        """namespace/name."""
        return f"{self.namespace}/{self.replica.name}"


@dataclasses.dataclass(frozen=True)
class UpgradeContext:
    """A cluster before an upgrade or a rollback."""

    api: ApiView
    source: str
    """The running version."""
    target: str
    etcd: EtcdView | None
    """None if etcd is not managed by kubeboot."""
    etcd_version: str = ""
    """The etcd version that belongs to the target."""
    machines: frozenset[str] = frozenset()
    """The Nodes that may be drained."""
    drain_seconds: float = timeouts.DRAIN_SECONDS
    """How long PodDisruptionBudgets may block the drain of one Node."""
    enforces_selinux: bool = False
    """Whether SELinux is enforcing on at least one machine."""
    correction: Correction = Correction()
    undrained: frozenset[str] = frozenset()
    """The Nodes that reboot without a drain."""

    @functools.cached_property
    def nodes(self) -> tuple[NodeState, ...]:
        """All Nodes. Workers that an interrupted upgrade has cordoned return to service before the others."""
        return tuple(
            dataclasses.replace(
                node, is_schedulable=True, taints=node.taints - {"node.kubernetes.io/unschedulable"}
            )
            if node.is_upgrading and node.name in self.machines and not node.is_control_plane
            else node
            for node in placement.read_nodes(self.api)
        )

    @functools.cached_property
    def drained(self) -> frozenset[str]:
        """The Nodes to drain: their kubelet changes its minor version, and their pods can run elsewhere."""
        return frozenset(node.name for node in self._changing if placement.can_move_pods(node, self.nodes))

    @property
    def staying(self) -> frozenset[str]:
        """The Nodes whose kubelet changes its minor version without a drain, as no Node can take the pods."""
        return frozenset(node.name for node in self._changing) - self.drained

    @functools.cached_property
    def _changing(self) -> tuple[NodeState, ...]:
        return tuple(
            node
            for node in self.nodes
            if node.name in self.machines and versions.is_other_minor(node.version, self.target)
        )

    @functools.cached_property
    def pods(self) -> Sequence[PodState]:
        """All pods."""
        return self.api.list("v1", "Pod", keep=functools.partial(_read_pod, drained=self.drained))

    @functools.cached_property
    def moving(self) -> tuple[PodState, ...]:
        """The pods that will be evicted."""
        return tuple(pod for pod in self.pods if pod.moves)

    @functools.cached_property
    def workloads(self) -> Mapping[Workload, Sequence[Replica]]:
        """The pods of each workload."""
        return replicas.by_workload(pod.replica for pod in self.pods)

    @functools.cached_property
    def places(self) -> Places:
        return Places(self.api, self.nodes, lambda pod: self.workloads[pod.workload])

    @functools.cached_property
    def backends(self) -> Counter[str]:
        """The number of ready endpoints of each Service that has a slice."""
        count: Counter[str] = Counter()
        for name, ready in self.api.list("discovery.k8s.io/v1", "EndpointSlice", keep=_read_slice):
            count[name] += ready
        del count[""]
        return count


def _read_pod(pod: Object, drained: frozenset[str]) -> PodState:
    meta, spec, status = pod["metadata"], pod["spec"], pod.get("status") or {}
    if spec.get("nodeName") not in drained or drain.stays(pod):
        return PodState(
            replicas.replica_of(pod), _NO_LABELS, moves=False, addon_work=pauses.work_of_addon(pod)
        )
    return PodState(
        replicas.replica_of(pod),
        dict(meta.get("labels") or {}),
        moves=True,
        is_owned=bool(meta.get("ownerReferences")),
        has_budget=status.get("phase") != "Pending" and "deletionTimestamp" not in meta,
        has_local_data=any("emptyDir" in volume for volume in spec.get("volumes") or ()),
        grace=int(spec.get("terminationGracePeriodSeconds") or 0),
        selinux=_selinux_label(spec),
        paused_work=pauses.work_of(pod),
        addon_work=pauses.work_of_addon(pod),
    )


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


def _read_slice(endpoint_slice: Object) -> tuple[str, int]:
    """Return the slice's Service (empty if it has none) and the number of its ready endpoints."""
    meta = endpoint_slice["metadata"]
    service = (meta.get("labels") or {}).get("kubernetes.io/service-name")
    return (f"{meta['namespace']}/{service}" if service else "", len(ready_endpoints(endpoint_slice)))
