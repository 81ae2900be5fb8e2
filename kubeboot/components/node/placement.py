"""The state of Nodes, and what pods require of them. Free capacity is not considered."""

from __future__ import annotations

import dataclasses
import datetime
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.objects.cluster import CONTROL_PLANE_LABEL, kubelet_version
from kubeboot.kube.objects.selectors import selects_labels, selects_node
from kubeboot.kube.records.upgrade_record import CORDONED
from kubeboot.steps import waits

Terms = Sequence[Mapping[str, Any]]
"""The terms of a required node affinity."""

CORDON_TAINT = "node.kubernetes.io/unschedulable"
_HOSTNAME = "kubernetes.io/hostname"
_OWN_CORDONS = "kubeboot.io/cordoned-by-"
_REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
_TWO_RENEWALS = datetime.timedelta(seconds=20)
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
    is_in_maintenance: bool = False
    """Whether any of kubeboot's commands has cordoned it."""

    def back_in_service(self) -> NodeState:
        """Return the state of the Node once it is Ready and uncordoned."""
        return dataclasses.replace(self, problem=None, is_schedulable=True, taints=self.taints - _WHILE_AWAY)

    def after_maintenance(self) -> NodeState:
        """Return the state once it works again. A cordon or a taint that the user has set stays."""
        taints = frozenset(key for key in self.taints if not key.startswith("node.kubernetes.io/"))
        is_schedulable = self.is_schedulable or self.is_in_maintenance
        return dataclasses.replace(self, problem=None, is_schedulable=is_schedulable, taints=taints)

    def can_take_pods_of(self, other: NodeState) -> bool:
        """Return whether the other Node's pods can run here, which requires no additional taints here."""
        is_usable = self.problem is None and self.is_schedulable
        return is_usable and self.name != other.name and self.taints <= other.taints

    def satisfies(self, terms: Terms) -> bool:
        return not terms or selects_node(terms, {"metadata": {"name": self.name, "labels": self.labels}})


@dataclasses.dataclass(frozen=True, slots=True)
class Constraints:
    """What a pod requires of its Node."""

    tolerated: tuple[str, ...]
    """The keys of taints; an empty key stands for all."""
    labels: Mapping[str, str] | None
    terms: Terms
    apart_by: tuple[str, ...]
    """The topology keys by which the pod must keep away from the other replicas, also for a host port."""
    spread: tuple[tuple[str, int], ...]
    """The topology key and maxSkew of each required spread in which a cordoned Node still counts."""
    claims: tuple[str, ...]
    """The PersistentVolumeClaims, as namespace/name."""

    @classmethod
    def of(cls, pod: Object) -> Constraints:
        meta, spec = pod["metadata"], pod["spec"]
        affinity, labels = spec.get("affinity") or {}, meta.get("labels") or {}
        avoided = (affinity.get("podAntiAffinity") or {}).get(_REQUIRED) or ()
        apart = (term["topologyKey"] for term in avoided if selects_labels(term.get("labelSelector"), labels))
        ports = (port for each in spec.get("containers") or () for port in each.get("ports") or ())
        spread = (
            (each["topologyKey"], each["maxSkew"])
            for each in spec.get("topologySpreadConstraints") or ()
            if each["whenUnsatisfiable"] == "DoNotSchedule" and each.get("nodeTaintsPolicy") != "Honor"
            if selects_labels(each.get("labelSelector"), labels)
        )
        return cls(
            tuple(each.get("key", "") for each in spec.get("tolerations") or () if _affects_scheduling(each)),
            spec.get("nodeSelector"),
            ((affinity.get("nodeAffinity") or {}).get(_REQUIRED) or {}).get("nodeSelectorTerms") or (),
            (*apart, *([_HOSTNAME] if any(port.get("hostPort") for port in ports) else ())),
            tuple(spread),
            tuple(f"{meta['namespace']}/{name}" for name in claim_names(pod)),
        )

    def obstacle_on(self, node: NodeState) -> str:
        """Return why the scheduler would not choose this Node, or "" if it may."""
        if "" not in self.tolerated:
            if not node.is_schedulable and CORDON_TAINT not in self.tolerated:
                return f"{node.name} is cordoned"
            if taints := node.taints.difference(self.tolerated):
                return f"{node.name} has the taint {min(taints)}"
        return self.mismatch_of(node)

    def mismatch_of(self, node: NodeState) -> str:
        """The same for the node selector and the node affinity alone."""
        if lacking := (self.labels or {}).items() - node.labels.items():
            return f"{node.name} lacks the label {'='.join(min(lacking))}"
        return "" if node.satisfies(self.terms) else f"{node.name} does not match its node affinity"


def _affects_scheduling(toleration: Mapping[str, Any]) -> bool:
    """Leave out those that only let a pod stay, such as the two that the API server gives to every pod."""
    is_general = not toleration.get("key") or toleration["key"] in _WHILE_AWAY
    return not (is_general and toleration.get("effect") in ("NoExecute", _SOFT))


def is_pinned(api: ApiView, namespace: str, name: str) -> bool | None:
    """Return whether a pod's creator has named its Node, or None if that is not recorded.

    Such a nodeName has a field manager, but one from the scheduler's binding has none.
    """
    entries = (api.get("v1", "Pod", name, namespace) or {"metadata": {}})["metadata"].get("managedFields")
    specs = [(entry.get("fieldsV1") or {}).get("f:spec", {}) for entry in entries or ()]
    return any("f:nodeName" in spec for spec in specs) if specs else None


def claim_names(pod: Object) -> Iterator[str]:
    """Yield the names of the pod's PersistentVolumeClaims, without the ephemeral ones."""
    volumes = pod["spec"].get("volumes") or ()
    return (each["persistentVolumeClaim"]["claimName"] for each in volumes if "persistentVolumeClaim" in each)


def read_nodes(api: ApiView) -> tuple[NodeState, ...]:
    """Return the state of all Nodes."""
    return tuple(api.list("v1", "Node", keep=_read_node))


def find_silent(api: ApiView, seconds_ago: float = 0.0) -> set[str]:
    """Return the Nodes that had stopped renewing their Leases by then. They stay Ready for up to a minute.

    The newest Lease serves as the clock, so after an outage none is found until a kubelet has reconnected.
    """
    leases = api.list("coordination.k8s.io/v1", "Lease", "kube-node-lease", keep=_read_lease)
    renewed = {name: datetime.datetime.fromisoformat(time) for name, time in leases if time}
    newest = max(renewed.values(), default=None)
    silence = _TWO_RENEWALS + datetime.timedelta(seconds=seconds_ago)
    return {name for name, time in renewed.items() if newest and newest - time > silence}


def _read_lease(lease: Object) -> tuple[str, str | None]:
    return lease["metadata"]["name"], lease.get("spec", {}).get("renewTime")


def can_move_pods(node: NodeState, nodes: Iterable[NodeState]) -> bool:
    """Return whether a drain would move this Node's pods, instead of only stopping them."""
    return any(other.can_take_pods_of(node) for other in nodes)


def reports(node: Object) -> bool:
    """Return whether the Node's kubelet reports its status, even if that is NotReady."""
    return waits.condition_status(node, "Ready") in ("True", "False")


def _read_node(node: Object) -> NodeState:
    spec, labels = node.get("spec") or {}, node["metadata"].get("labels") or {}
    annotations = node["metadata"].get("annotations") or {}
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
        CORDONED in annotations,
        bool(spec.get("unschedulable")) and any(key.startswith(_OWN_CORDONS) for key in annotations),
    )
