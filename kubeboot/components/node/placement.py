"""Whether the pods of a drained Node can run elsewhere. Free capacity and affinities are not considered."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping

from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.objects.cluster import CONTROL_PLANE_LABEL, kubelet_version
from kubeboot.kube.records.upgrade_record import CORDONED
from kubeboot.steps import waits

_SOFT = "PreferNoSchedule"
_WHILE_AWAY = frozenset(
    f"node.kubernetes.io/{name}" for name in ("not-ready", "unreachable", "unschedulable")
)


@dataclasses.dataclass(frozen=True, slots=True)
class NodeState:
    """The state of a Node. `problem` is the reason why it is not Ready, or None."""

    name: str
    is_control_plane: bool
    problem: str | None
    version: str
    is_schedulable: bool
    taints: frozenset[str]
    """The keys of the taints that prevent pods from being scheduled."""
    labels: Mapping[str, str]
    reports: bool
    """Whether the kubelet reports its status. Otherwise it cannot terminate evicted pods."""
    is_upgrading: bool = False
    """Whether an upgrade has cordoned the Node."""

    def back_in_service(self) -> NodeState:
        """Return the state of the Node once it is Ready and uncordoned."""
        return dataclasses.replace(self, problem=None, is_schedulable=True, taints=self.taints - _WHILE_AWAY)

    def can_take_pods_of(self, other: NodeState) -> bool:
        """Return whether the other Node's pods can run here, which requires no additional taints here."""
        return self._is_alternative_to(other.name) and self.taints <= other.taints

    def can_take(self, pod: Object) -> bool:
        """Return whether the tolerations and the node selector of another Node's pod allow it here."""
        spec = pod["spec"]
        tolerated = {each.get("key", "") for each in spec.get("tolerations") or ()}
        return (
            self._is_alternative_to(spec["nodeName"])
            and ("" in tolerated or self.taints <= tolerated)
            and (spec.get("nodeSelector") or {}).items() <= self.labels.items()
        )

    def _is_alternative_to(self, name: str) -> bool:
        return self.problem is None and self.is_schedulable and self.name != name


def read_nodes(api: ApiView) -> tuple[NodeState, ...]:
    """Return the state of all Nodes."""
    return tuple(api.list("v1", "Node", keep=_read_node))


def can_move_pods(node: NodeState, nodes: Iterable[NodeState]) -> bool:
    """Return whether a drain would move this Node's pods, instead of only stopping them."""
    return any(other.can_take_pods_of(node) for other in nodes)


def is_stranded(pod: Object, nodes: Iterable[NodeState]) -> bool:
    """Return whether the pod's replacement would stay Pending while its Node is cordoned."""
    return not any(node.can_take(pod) for node in nodes)


def reports(node: Object) -> bool:
    """Return whether the Node's kubelet reports its status, even if that is NotReady."""
    return waits.condition_status(node, "Ready") in ("True", "False")


def _read_node(node: Object) -> NodeState:
    spec, labels = node.get("spec") or {}, node["metadata"].get("labels") or {}
    problem = waits.condition_message(node, "Ready") or "the kubelet has not reported its status"
    return NodeState(
        node["metadata"]["name"],
        CONTROL_PLANE_LABEL in labels,
        None if waits.is_ready(node) else problem,
        kubelet_version(node),
        not spec.get("unschedulable"),
        frozenset(taint["key"] for taint in spec.get("taints") or () if taint["effect"] != _SOFT),
        labels,
        reports(node),
        CORDONED in (node["metadata"].get("annotations") or {}),
    )
