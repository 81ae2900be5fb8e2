"""Ensures that flannel knows the new IPv6 range of every Node after IPv6 was added to a cluster.

In dual-stack mode, flannel ignores a Node update in which one IP family is unchanged. A flannel that started
before another machine's therefore lacks that machine's IPv6 range until it is restarted.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping

from kubeboot.components.network.cni_config import SUBNET_FILE
from kubeboot.components.network.flannel import BACKEND_TYPE, PROGRAM, STOP_SIGNAL
from kubeboot.components.network.flannel_backends import VXLAN, WIREGUARD
from kubeboot.engine.step import Check, Drift, Impact, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.host.routes import read_routes
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.objects import object_status
from kubeboot.kube.objects.cluster import node_addresses, pod_ranges
from kubeboot.kube.objects.names import shortened

MANAGED = "flannel.alpha.coreos.com/kube-subnet-manager"
"""Marks a Node that flannel has routes to. flannel ignores all updates of a Node where it is not `true`."""
_ADDRESS = "flannel.alpha.coreos.com/public-ipv6"
"""The annotation of a Node whose flannel has IPv6."""
_IPV6_PEER = "flannel.alpha.coreos.com/backend-v6-data"


class FlannelCondition:
    """The base of the conditions that flannel has to meet."""

    def explain(self, view: View) -> str:
        return "see the log of the flannel pod; `kubectl -n kube-flannel get pods -o wide` lists the pods"


def ipv6_routes(host: HostView, link: str = VXLAN.ipv6.name) -> frozenset[str]:
    """Return the networks that the machine routes through flannel's IPv6 interface."""
    return frozenset(str(each.destination[0]) for each in read_routes(host) if each.device == link)


class KeepWireGuardPeers(Step):
    """Every Node with WireGuard has flannel's annotation for its IPv6 address, before any flannel needs it.

    A dual-stack flannel ignores a Node without it. Its new IPv4 tunnel would therefore lack all the Nodes
    that the rollout has not reached yet.
    """

    def check(self, view: View, values: Values) -> Check:
        names = _missing_addresses(view.api)
        return Drift(f"set {_ADDRESS} on {shortened(names)}", "change") if names else Ok()

    def apply(self, target: Target, values: Values) -> None:
        for name, address in _missing_addresses(target.api).items():
            target.api.patch_merge("v1", "Node", name, {"metadata": {"annotations": {_ADDRESS: address}}})


def _missing_addresses(api: ApiView) -> dict[str, str]:
    """Return, by name, the IPv6 address of each Node that uses WireGuard and lacks the annotation."""

    def keep(node: Object) -> list[tuple[str, str]]:
        annotations = node["metadata"].get("annotations") or {}
        if annotations.get(BACKEND_TYPE) != WIREGUARD.name or _ADDRESS in annotations:
            return []
        return [(node["metadata"]["name"], address) for address in node_addresses(node) if ":" in address]

    return dict(pairs[0] for pairs in api.list("v1", "Node", keep=keep) if pairs)


@dataclasses.dataclass(frozen=True)
class AnnouncesIpv6(FlannelCondition):
    """flannel has an IPv6 address on every Node and has published it to the other Nodes."""

    deadline: float = 120.0
    sentence: str = "flannel to have an IPv6 address on every Node"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        nodes = view.api.list("v1", "Node", keep=_name_of_silent)
        silent = [name for name in nodes if name]
        return f"flannel has no IPv6 address on {shortened(silent)}" if silent else None


def _name_of_silent(node: Object) -> str:
    """Return the Node's name if it is Ready and its flannel has no IPv6 address, or else ""."""
    annotations = node["metadata"].get("annotations") or {}
    announcement = _IPV6_PEER if annotations.get(BACKEND_TYPE) == WIREGUARD.name else _ADDRESS
    is_silent = MANAGED in annotations and announcement not in annotations
    return str(node["metadata"]["name"]) if is_silent and object_status.is_ready(node) else ""


@dataclasses.dataclass(frozen=True)
class KnowsIpv6Ranges(FlannelCondition):
    """flannel on a machine has a route to each other Node's IPv6 range, and gives pods IPv6 addresses."""

    node: str
    ranges: Mapping[str, tuple[str, ...]]
    deadline: float = 60.0

    @property
    def sentence(self) -> str:
        return f"flannel on {self.node} to know the IPv6 ranges of all Nodes"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        if b"FLANNEL_IPV6_SUBNET" not in (view.host.read(SUBNET_FILE) or b""):
            return "flannel has no IPv6 range for this Node yet"
        if ipv6_routes(view.host, WIREGUARD.ipv6.name):  # one route covers the ranges of all Nodes
            return None
        routes = ipv6_routes(view.host)
        others = (text for name, own in self.ranges.items() if name != self.node for text in own)
        missing = [text for text in others if text.partition("/")[0] not in routes]
        return f"there is no route to {shortened(missing)}" if missing else None


def read_ipv6_ranges(api: ApiView) -> dict[str, tuple[str, ...]]:
    """Return the IPv6 ranges that flannel must have routes to, by the name of their Node."""

    def keep(node: Object) -> tuple[str, tuple[str, ...]]:
        meta = node["metadata"]
        is_routed = _ADDRESS in (meta.get("annotations") or {}) and object_status.is_ready(node)
        return meta["name"], tuple(part for part in pod_ranges(node) if is_routed and ":" in part)

    return dict(api.list("v1", "Node", keep=keep))


class LearnIpv6Ranges(Step):
    """Restarts flannel on this machine unless it knows the IPv6 ranges of all Nodes."""

    node: str
    ranges: Mapping[str, tuple[str, ...]] = dataclasses.field(repr=False)
    """From `read_ipv6_ranges`, which a run calls once for all machines."""
    impact: Impact = Impact.RESTART
    cost: float = 3.0

    def __post_init__(self) -> None:
        object.__setattr__(self, "settle", KnowsIpv6Ranges(self.node, self.ranges))

    def check(self, view: View, values: Values) -> Check:
        reason = KnowsIpv6Ranges(self.node, self.ranges).unmet_reason(view, values)
        return Drift(f"restart flannel: {reason}", "change") if reason else Ok()

    def apply(self, target: Target, values: Values) -> None:
        """Terminate flannel. The kubelet restarts it."""
        for process in target.host.processes():
            if process.name == PROGRAM:
                target.host.kill(process.pid, STOP_SIGNAL)
