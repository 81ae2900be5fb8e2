"""The cluster state that the pre-upgrade checks use. Each list is read once for all checks."""

from __future__ import annotations

import dataclasses
import functools
from collections import Counter
from collections.abc import Mapping, Sequence

from kubeboot.base import timeouts
from kubeboot.components.node import placement
from kubeboot.components.node.placement import NodeState
from kubeboot.components.workloads import replicas
from kubeboot.components.workloads.places import Places
from kubeboot.components.workloads.replicas import Replica, Workload
from kubeboot.components.workloads.view import ClusterView
from kubeboot.config import versions
from kubeboot.kube.clients.api import Object, WatchableApi
from kubeboot.kube.etcd.etcd_api import EtcdView
from kubeboot.kube.objects.endpoint_slices import ready_endpoints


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


@dataclasses.dataclass(frozen=True)
class UpgradeContext:
    """A cluster before an upgrade or a rollback."""

    api: WatchableApi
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
    view: ClusterView | None = None
    """The run's view, if it has one."""

    @functools.cached_property
    def _view(self) -> ClusterView:
        view = self.view or ClusterView(self.api)
        with view.current():
            return view

    @functools.cached_property
    def nodes(self) -> tuple[NodeState, ...]:
        """All Nodes. Workers that an interrupted upgrade has cordoned return to service before the others."""
        with self._view.last():
            nodes = tuple(self._view.nodes.values())
        return tuple(
            dataclasses.replace(node, is_schedulable=True, taints=node.taints - {placement.CORDON})
            if node.is_upgrading and node.name in self.machines and not node.is_control_plane
            else node
            for node in nodes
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
    def pods(self) -> Sequence[Replica]:
        """All pods."""
        with self._view.last():
            return self._view.pods

    @functools.cached_property
    def moving(self) -> tuple[Replica, ...]:
        """The pods that will be evicted."""
        return tuple(pod for pod in self.pods if pod.node in self.drained and not pod.stays)

    @functools.cached_property
    def workloads(self) -> Mapping[Workload, Sequence[Replica]]:
        """The pods of each workload."""
        return replicas.by_workload(self.pods)

    @functools.cached_property
    def places(self) -> Places:
        return self._view.places_among(self.nodes)

    @functools.cached_property
    def backends(self) -> Counter[str]:
        """The number of ready endpoints of each Service that has a slice."""
        count: Counter[str] = Counter()
        for name, ready in self.api.list("discovery.k8s.io/v1", "EndpointSlice", keep=read_slice):
            count[name] += ready
        del count[""]
        return count


def read_slice(endpoint_slice: Object) -> tuple[str, int]:
    """Return the slice's Service (empty if it has none) and the number of its ready endpoints."""
    meta = endpoint_slice["metadata"]
    service = (meta.get("labels") or {}).get("kubernetes.io/service-name")
    return (f"{meta['namespace']}/{service}" if service else "", len(ready_endpoints(endpoint_slice)))
