"""Adding an IPv6 pod CIDR to a Node that has an IPv4 pod CIDR.

A Node's pod CIDRs are immutable, so its object is deleted and recreated with both. That takes milliseconds,
in which the Node's pods are orphaned: the pod garbage collector waits for 40 s, and other controllers see the
new object with the next event. A systemd unit on a control plane does both, so that no Node is lost if the
workstation is switched off in between. The new object is on disk before the old one is deleted.
"""

from __future__ import annotations

import dataclasses
import ipaddress
import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from kubeboot.base import errors, malformed, retries, templating, waiting
from kubeboot.components.network.flannel_routes import MANAGED
from kubeboot.config import node_cidrs
from kubeboot.config.node_cidrs import Network
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Check, Drift, Impact, Later, Ok, Target, View
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.kube.clients.api import Api, ApiError, ApiView, Collection, Object
from kubeboot.kube.clients.watch import Mirror
from kubeboot.kube.objects.cluster import pod_ranges
from kubeboot.steps import files, units
from kubeboot.steps.objects import ApiStep

DIRECTORY = "/var/lib/kubeboot/nodes"
"""The objects that are being created, by name."""
UNIT = "kubeboot-node.service"
UNIT_FILE = f"/etc/systemd/system/{UNIT}"
_ENDPOINTS_RETURN = 20.0
"""Seconds to wait until a recreated Node's pods are Service endpoints again."""
_MIRROR = "kubernetes.io/config.mirror"
_NAMED_LIKE_NODE = (
    ("storage.k8s.io/v1", "CSINode", None),
    ("coordination.k8s.io/v1", "Lease", "kube-node-lease"),
)
_OF_SERVER = ("creationTimestamp", "generation", "managedFields", "resourceVersion", "uid")


@dataclasses.dataclass(frozen=True)
class PodRanges:
    """The cluster's pod CIDRs, IPv4 first, and the prefix length of each Node's share."""

    cluster: tuple[Network, Network]
    lengths: tuple[int, int]

    @classmethod
    def of(cls, spec: ClusterSpec) -> PodRanges:
        """Return the pod ranges of a dual-stack cluster."""
        first, second = (ipaddress.ip_network(text) for text in spec.networking.pod_ranges)
        lengths = (node_cidrs.node_prefix_length(spec, version) for version in (4, 6))
        four, six = (length or node_cidrs.DEFAULTS[v] for v, length in zip((4, 6), lengths, strict=True))
        return cls((first, second), (four, six))

    def choose(self, node: Object, others: Iterable[Object]) -> str:
        """Return the IPv6 range with the same index as the Node's IPv4 range, or else the first free one."""
        taken = {text for other in others for text in pod_ranges(other) if ":" in text}
        for number in (self._number(node), *range(self.count)):
            found = str(self._part(number))
            if number < self.count and found not in taken:
                return found
        raise errors.ConfigInvalid(
            f"{self.cluster[1]} has only {self.count} ranges for Nodes, and all are taken",
            hint="remove Nodes whose machines no longer exist: kubectl delete node NAME",
            reason="KB_IPV6",
        )

    @property
    def count(self) -> int:
        """The number of Nodes that can get an IPv6 range."""
        return int(2 ** (self.lengths[1] - self.cluster[1].prefixlen))

    def _number(self, node: Object) -> int:
        own = next((ipaddress.ip_network(text) for text in pod_ranges(node) if ":" not in text), None)
        if own is None:
            return 0
        return (int(own[0]) - int(self.cluster[0][0])) >> (32 - self.lengths[0])

    def _part(self, number: int) -> Network:
        start = int(self.cluster[1][0]) + (number << (128 - self.lengths[1]))
        return ipaddress.IPv6Network((start, self.lengths[1]))


class TakenRanges:
    """The pod CIDRs of all Nodes. The steps of a run share one list, and keep it current with watches."""

    def __init__(self) -> None:
        self._mirror: Mirror[Object] | None = None

    def read(self, api: Api) -> Iterable[Object]:
        """Return the Nodes as they are now, with only their `spec`."""
        mirror = self._mirror = self._mirror or Mirror(
            api,
            Collection("v1", "Node"),
            lambda node: (node["metadata"]["name"], {"spec": node.get("spec", {})}),
        )

        def catch_up() -> waiting.NotYet | None:
            mirror.apply(update := mirror.fetch())
            return None if update.is_current else waiting.NotYet("the watch has not caught up", pause=0.0)

        waiting.until(catch_up, "the pod CIDRs of all Nodes", retries.LONG, hint="run the same command again")
        return mirror.items.values()


def has_both(node: Object) -> bool:
    """Return whether the Node's pods get addresses of both IP families."""
    return len(pod_ranges(node)) > 1


def _count_endpoints(api: ApiView, node: str) -> int:
    """Return the number of Service endpoints on the Node. They are in the namespaces of its pods."""

    def count(endpoint_slice: Object) -> int:
        return sum(each.get("nodeName") == node for each in endpoint_slice.get("endpoints") or ())

    pods = api.list("v1", "Pod", fields=f"spec.nodeName={node}")
    namespaces = sorted({pod["metadata"]["namespace"] for pod in pods})
    return sum(sum(api.list("discovery.k8s.io/v1", "EndpointSlice", each, keep=count)) for each in namespaces)


def _annotations(obj: Object) -> Mapping[str, str]:
    return obj["metadata"].get("annotations") or {}


class AddRange(ApiStep):
    """Gives a Node pod CIDRs of both IP families. Its IPv4 range and all its other fields are kept.

    Objects that the Node owns, such as its CSINode, would be deleted with it, so their owner reference is
    removed temporarily. flannel is told to ignore the Node, so that it keeps the routes to the Node's pods.
    """

    node: str
    ranges: PodRanges
    taken: TakenRanges = dataclasses.field(default_factory=TakenRanges, compare=False, repr=False)
    impact: Impact = Impact.RESTART
    cost: float = 3.0

    def _check(self, view: View) -> Check:
        node, pending = view.api.get("v1", "Node", self.node), self._read_pending(view.host)
        if node is None and pending is None:
            return Later(f"the Node {self.node}")
        if node is None or not has_both(node):
            known = pod_ranges(pending or node or {})
            text = ", ".join(known) if len(known) > 1 else f"{', '.join(known)} and an IPv6 range"
            return Drift(f"recreate Node {self.node} with the pod ranges {text}", "change")
        if pending is not None or not all(each.belongs_to(node) for each in _dependents(view.api, self.node)):
            return Drift(f"finish the replacement of Node {self.node}", "change", no_impact=True)
        return Ok()

    def undo(self, view: View) -> Sequence[Undo]:
        return (*files.undo_path(view, UNIT_FILE), *files.undo_path(view, self._path))

    def apply(self, target: Target, values: Values) -> None:
        host, api = target.host, target.api
        node, pending = api.get("v1", "Node", self.node), self._read_pending(host)
        if node is None or not has_both(node):
            host.write(self._path, json.dumps(self._wanted(api, node, pending)).encode(), 0o600)
            unit = templating.template("systemd/kubeboot-node.service.j2", path=self._path)
            host.write(UNIT_FILE, unit.encode())
            host.daemon_reload()
            for dependent in _dependents(api, self.node):
                dependent.give_to(api, None)
            if node is not None and MANAGED in _annotations(node):
                api.patch_merge("v1", "Node", self.node, {"metadata": {"annotations": {MANAGED: "false"}}})
            served = _count_endpoints(api, self.node)
            host.start(UNIT)
            self._await_endpoints(api, served)
            node = api.get("v1", "Node", self.node)
        if node is not None and has_both(node):
            for dependent in _dependents(api, self.node):
                dependent.give_to(api, node)
            units.remove_unit_file(host, UNIT)
            host.remove(self._path)

    def _await_endpoints(self, api: ApiView, served: int) -> None:
        """Wait for the endpoints, which a Service loses for a second if it changes while the Node is missing.

        The next Node may hold the Service's remaining pods. Pods that have terminated do not come back.
        """
        waiting.poll(
            lambda: waiting.NotYet("some are missing") if _count_endpoints(api, self.node) < served else None,
            f"the Service endpoints on {self.node}",
            _ENDPOINTS_RETURN,
        )

    def _wanted(self, api: Api, node: Object | None, pending: Object | None) -> Object:
        """Return the current Node with both ranges, reusing those that an interrupted run chose."""
        current = node or pending or {}
        ranges = pod_ranges(pending or {})
        if len(ranges) < 2:
            ranges = (*pod_ranges(current)[:1], self.ranges.choose(current, self.taken.read(api)))
        meta = {name: value for name, value in current["metadata"].items() if name not in _OF_SERVER}
        if MANAGED in _annotations(current):
            meta["annotations"] = {**_annotations(current), MANAGED: "true"}
        spec = {**current["spec"], "podCIDR": ranges[0], "podCIDRs": [*ranges]}
        return {"apiVersion": "v1", "kind": "Node", **current, "metadata": meta, "spec": spec}

    @property
    def _path(self) -> str:
        return f"{DIRECTORY}/{self.node}.json"

    def _read_pending(self, host: HostView) -> Object | None:
        """Return the object that an interrupted run was creating."""
        try:
            found: Any = malformed.load_json(host.read(self._path) or b"null")
        except ValueError:  # the write was interrupted by a loss of power
            return None
        return found if isinstance(found, dict) else None


@dataclasses.dataclass(frozen=True)
class _Dependent:
    """An object that is deleted together with a Node."""

    api_version: str
    kind: str
    name: str
    namespace: str | None
    owners: tuple[Mapping[str, Any], ...]

    def belongs_to(self, node: Object) -> bool:
        """Return whether this Node object, and not a former one of the same name, is an owner."""
        return any(owner.get("uid") == node["metadata"].get("uid") for owner in self.owners)

    def give_to(self, api: Api, node: Object | None) -> None:
        """Make this Node object the owner, or remove the Node owner reference if `node` is None."""
        others = [owner for owner in self.owners if owner.get("kind") != "Node"]
        meta = node["metadata"] if node else {}
        own = {"apiVersion": "v1", "kind": "Node", "name": meta.get("name"), "uid": meta.get("uid")}
        patch = {"metadata": {"ownerReferences": [*others, own] if node else others}}
        try:
            api.patch_merge(self.api_version, self.kind, self.name, patch, self.namespace)
        except ApiError as error:
            if error.status != 404:  # unless the object was deleted meanwhile
                raise


def _dependents(api: ApiView, node: str) -> Iterator[_Dependent]:
    """Yield a Node's CSINode, its Lease, and its mirror pods."""

    def dependent(version: str, kind: str, obj: Object) -> _Dependent:
        meta = obj["metadata"]
        owners = tuple(meta.get("ownerReferences") or ())
        return _Dependent(version, kind, meta["name"], meta.get("namespace"), owners)

    for version, kind, namespace in _NAMED_LIKE_NODE:
        obj = api.get(version, kind, node, namespace)
        if obj is not None:
            yield dependent(version, kind, obj)
    for pod in api.list("v1", "Pod", fields=f"spec.nodeName={node}"):
        if _MIRROR in _annotations(pod):
            yield dependent("v1", "Pod", pod)
