"""The state of Nodes, and what pods require of them. Free capacity is not considered."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.objects import object_status
from kubeboot.kube.objects.cluster import CONTROL_PLANE_LABEL, kubelet_version
from kubeboot.kube.objects.selectors import selects_labels, selects_node
from kubeboot.kube.records.upgrade_record import CORDONED

Terms = Sequence[Mapping[str, Any]]
"""The terms of a required node affinity."""

SKIP_WAIT = "kubeboot.io/skip-wait"
"""The annotation with which the user exempts a workload or a Node."""
_HOSTNAME = "kubernetes.io/hostname"
_OWN_CORDONS = "kubeboot.io/cordoned-by-"
_REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
_SOFT = "PreferNoSchedule"
_WHILE_AWAY = frozenset(
    f"node.kubernetes.io/{name}" for name in ("not-ready", "unreachable", "unschedulable")
)


class Taint(NamedTuple):
    key: str
    value: str = ""
    effect: str = "NoSchedule"


CORDON = Taint("node.kubernetes.io/unschedulable")


@dataclasses.dataclass(frozen=True, slots=True)
class NodeState:
    """The state of a Node. `problem` is the reason why it is not Ready, or None."""

    name: str
    is_control_plane: bool
    problem: str | None
    version: str
    is_schedulable: bool
    taints: frozenset[Taint]
    """The taints that prevent pods from being scheduled."""
    labels: Mapping[str, str]
    reports: bool
    """Whether the kubelet reports its status. Otherwise it cannot terminate evicted pods."""
    is_upgrading: bool = False
    """Whether an upgrade has cordoned the Node."""
    is_in_maintenance: bool = False
    """Whether any of kubeboot's commands has cordoned it."""
    is_exempt: bool = False

    @property
    def control_plane_taint(self) -> Taint | None:
        return next((taint for taint in self.taints if taint.key == CONTROL_PLANE_LABEL), None)

    def back_in_service(self) -> NodeState:
        """Return the state of the Node once it is Ready and uncordoned."""
        taints = frozenset(taint for taint in self.taints if taint.key not in _WHILE_AWAY)
        return dataclasses.replace(self, problem=None, is_schedulable=True, taints=taints)

    def after_maintenance(self) -> NodeState:
        """Return the state once it works again. A cordon or a taint that the user has set stays."""
        taints = frozenset(taint for taint in self.taints if not taint.key.startswith("node.kubernetes.io/"))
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

    tolerations: tuple[tuple[str, str | None, str], ...]
    """The key, value and effect of each. An empty key or effect, and the value None, stand for all."""
    labels: Mapping[str, str] | None
    terms: Terms
    apart_by: tuple[str, ...]
    """The topology keys by which the pod must keep away from the other replicas, also for a host port."""
    together_by: tuple[str, ...]
    """The topology keys by which the pod must stay close to another replica."""
    spread: tuple[tuple[str, int], ...]
    """The topology key and maxSkew of each required spread in which a cordoned Node still counts."""
    claims: tuple[str, ...]
    """The PersistentVolumeClaims, as namespace/name."""

    @classmethod
    def of(cls, pod: Object) -> Constraints:
        meta, spec = pod["metadata"], pod["spec"]
        affinity, labels = spec.get("affinity") or {}, meta.get("labels") or {}
        sidecars = (
            each for each in spec.get("initContainers") or () if each.get("restartPolicy") == "Always"
        )
        ports = (
            port for each in (*(spec.get("containers") or ()), *sidecars) for port in each.get("ports") or ()
        )
        spread = (
            (each["topologyKey"], each["maxSkew"])
            for each in spec.get("topologySpreadConstraints") or ()
            if each["whenUnsatisfiable"] == "DoNotSchedule" and each.get("nodeTaintsPolicy") != "Honor"
            if selects_labels(each.get("labelSelector"), labels)
        )

        def keys_of(rule: str) -> Iterator[str]:
            terms = (affinity.get(rule) or {}).get(_REQUIRED) or ()
            return (
                each["topologyKey"] for each in terms if selects_labels(each.get("labelSelector"), labels)
            )

        return cls(
            tuple(
                _read_toleration(each) for each in spec.get("tolerations") or () if _affects_scheduling(each)
            ),
            spec.get("nodeSelector"),
            ((affinity.get("nodeAffinity") or {}).get(_REQUIRED) or {}).get("nodeSelectorTerms") or (),
            (
                *keys_of("podAntiAffinity"),
                *([_HOSTNAME] if any(port.get("hostPort") for port in ports) else ()),
            ),
            tuple(keys_of("podAffinity")),
            tuple(spread),
            tuple(f"{meta['namespace']}/{name}" for name in claim_names(pod)),
        )

    def obstacle_on(self, node: NodeState) -> str:
        """Return why the scheduler would not choose this Node, or "" if it may."""
        if not node.is_schedulable and not self.tolerates(CORDON):
            return f"{node.name} is cordoned"
        if taints := [taint.key for taint in node.taints if not self.tolerates(taint)]:
            return f"{node.name} has the taint {min(taints)}"
        return self.mismatch_of(node)

    def tolerates(self, taint: Taint) -> bool:
        return any(
            key in ("", taint.key) and value in (None, taint.value) and effect in ("", taint.effect)
            for key, value, effect in self.tolerations
        )

    def mismatch_of(self, node: NodeState) -> str:
        """The same for the node selector and the node affinity alone."""
        if lacking := (self.labels or {}).items() - node.labels.items():
            return f"{node.name} lacks the label {'='.join(min(lacking))}"
        return "" if node.satisfies(self.terms) else f"{node.name} does not match its node affinity"


def _affects_scheduling(toleration: Mapping[str, Any]) -> bool:
    """Leave out the two that the API server gives to every pod, which only let it stay on a lost Node."""
    return not (toleration.get("key") in _WHILE_AWAY and toleration.get("effect") == "NoExecute")


def _read_toleration(toleration: Mapping[str, Any]) -> tuple[str, str | None, str]:
    is_equal = (toleration.get("operator") or "Equal") == "Equal"
    value = toleration.get("value") or "" if is_equal else None
    return toleration.get("key") or "", value, toleration.get("effect") or ""


def is_pinned(pod: Object) -> bool | None:
    """Return whether a pod's creator has named its Node, or None if that is not recorded.

    Such a nodeName has a field manager, but one from the scheduler's binding has none.
    """
    entries = pod["metadata"].get("managedFields")
    specs = [(entry.get("fieldsV1") or {}).get("f:spec", {}) for entry in entries or ()]
    return any("f:nodeName" in spec for spec in specs) if specs else None


def claim_names(pod: Object) -> Iterator[str]:
    """Yield the names of the pod's PersistentVolumeClaims, without the ephemeral ones."""
    volumes = pod["spec"].get("volumes") or ()
    return (each["persistentVolumeClaim"]["claimName"] for each in volumes if "persistentVolumeClaim" in each)


def read_nodes(api: ApiView) -> tuple[NodeState, ...]:
    """Return the state of all Nodes."""
    return tuple(api.list("v1", "Node", keep=node_of))


def can_move_pods(node: NodeState, nodes: Iterable[NodeState]) -> bool:
    """Return whether a drain would move this Node's pods, instead of only stopping them."""
    return any(other.can_take_pods_of(node) for other in nodes)


def reports(node: Object) -> bool:
    """Return whether the Node's kubelet reports its status, even if that is NotReady."""
    return object_status.condition_status(node, "Ready") in ("True", "False")


def is_exempt(obj: Object) -> bool:
    """Return whether the user has asked not to wait for this workload or Node."""
    return (obj["metadata"].get("annotations") or {}).get(SKIP_WAIT) == "true"


def node_of(node: Object) -> NodeState:
    """Return the state of a Node."""
    taints = (node.get("spec") or {}).get("taints") or ()
    spec, labels = node.get("spec") or {}, node["metadata"].get("labels") or {}
    annotations = node["metadata"].get("annotations") or {}
    problem = object_status.condition_message(node, "Ready") or "the kubelet has not reported its status"
    return NodeState(
        node["metadata"]["name"],
        CONTROL_PLANE_LABEL in labels,
        None if object_status.is_ready(node) else problem,
        kubelet_version(node),
        not spec.get("unschedulable"),
        frozenset(Taint(t["key"], t.get("value") or "", t["effect"]) for t in taints if t["effect"] != _SOFT),
        labels,
        reports(node),
        CORDONED in annotations,
        bool(spec.get("unschedulable")) and any(key.startswith(_OWN_CORDONS) for key in annotations),
        is_exempt(node),
    )
