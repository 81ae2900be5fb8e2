"""The cluster state that the pre-upgrade checks use.

Each list is read once for all checks, and only the required fields are kept, as there may be 30,000 pods.
"""

from __future__ import annotations

import dataclasses
import functools
from collections import Counter
from collections.abc import Mapping
from typing import Any

from kubeboot import timeouts
from kubeboot.components.node import drain, placement
from kubeboot.components.node.placement import NodeState
from kubeboot.config import versions
from kubeboot.kube.bootstrap.rbac import SYSTEM_NAMESPACES
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.etcd.etcd_api import EtcdView
from kubeboot.kube.objects.endpoint_slices import ready_endpoints
from kubeboot.steps import waits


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
    """A pod that an upgrade terminates, and that its controller then recreates."""

    namespace: str
    name: str
    labels: Mapping[str, str]
    moves: bool
    """Whether the pod is evicted. Other pods are replaced by their DaemonSet or Deployment."""
    is_owned: bool = True
    has_budget: bool = True
    """Whether PodDisruptionBudgets apply to the pod. They do not while it is pending or terminating."""
    is_ready: bool = True
    has_local_data: bool = False
    grace: int = 0
    """The termination grace period, in seconds."""
    claims: tuple[str, ...] = ()
    selinux: str = ""
    """The SELinux label, as far as the pod specifies it."""
    stranded_on: str = ""
    """The pod's Node, if the pod is evicted and no other Node can take it."""

    @property
    def full_name(self) -> str:
        """namespace/name."""
        return f"{self.namespace}/{self.name}"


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
    def pods(self) -> tuple[PodState, ...]:
        """The pods that will be replaced."""
        found = self.api.list(
            "v1", "Pod", keep=functools.partial(_read_pod, drained=self.drained, nodes=self.nodes)
        )
        return tuple(pod for pod in found if pod is not None)

    @property
    def moving(self) -> tuple[PodState, ...]:
        """The pods that will be evicted."""
        return tuple(pod for pod in self.pods if pod.moves)

    @functools.cached_property
    def backends(self) -> Counter[str]:
        """The number of ready endpoints of each Service that has a slice."""
        count: Counter[str] = Counter()
        for name, ready in self.api.list("discovery.k8s.io/v1", "EndpointSlice", keep=_read_slice):
            count[name] += ready
        del count[""]
        return count


def _read_pod(pod: Object, drained: frozenset[str], nodes: tuple[NodeState, ...]) -> PodState | None:
    """Return the pod's state, or None if an upgrade does not affect the pod."""
    meta, spec, status = pod["metadata"], pod["spec"], pod.get("status") or {}
    moves = spec.get("nodeName") in drained and not drain.stays(pod)
    owners = {owner.get("kind") for owner in meta.get("ownerReferences") or ()}
    is_addon = meta["namespace"] in SYSTEM_NAMESPACES and owners & {"DaemonSet", "ReplicaSet"}
    if not moves and not is_addon:
        return None
    volumes = spec.get("volumes") or ()
    return PodState(
        meta["namespace"],
        meta["name"],
        dict(meta.get("labels") or {}),
        moves,
        is_owned=bool(owners),
        has_budget=status.get("phase") != "Pending" and "deletionTimestamp" not in meta,
        is_ready=waits.condition_status(pod, "Ready") == "True",
        has_local_data=any("emptyDir" in volume for volume in volumes),
        grace=int(spec.get("terminationGracePeriodSeconds") or 0),
        claims=tuple(
            str(v["persistentVolumeClaim"]["claimName"]) for v in volumes if "persistentVolumeClaim" in v
        ),
        selinux=_selinux_label(spec),
        stranded_on=spec["nodeName"] if moves and placement.is_stranded(pod, nodes) else "",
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
