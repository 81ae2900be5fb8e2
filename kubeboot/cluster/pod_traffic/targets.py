"""The pods and Nodes that a pod should reach, as far as the command's credentials may read them."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

from kubeboot.components.network import coredns
from kubeboot.components.network.agent import Agent
from kubeboot.kube.clients.api import ApiAccessDenied, ApiView, Object
from kubeboot.kube.objects import object_status
from kubeboot.kube.objects.cluster import CONTROL_PLANE_LABEL, node_addresses, pod_ranges
from kubeboot.pki.addresses import is_ip
from kubeboot.steps import waits

_SAMPLE = 3
"""The number of other Nodes that one Node tests, so that the cost grows linearly with the cluster."""


@dataclasses.dataclass(frozen=True)
class Node:
    """A Node. `tunnels` has the addresses of its flannel devices."""

    name: str
    address: str = ""
    tunnels: tuple[str, ...] = ()
    is_ready: bool = True
    lacks_network: bool = False
    is_control_plane: bool = False


@dataclasses.dataclass(frozen=True)
class Target:
    """An address in the pod network, and its Node."""

    address: str
    node: str


def devices(nodes: Iterable[Node], routers: Mapping[str, Sequence[str]] | None = None) -> Iterator[Target]:
    """Yield the pod network's devices on these Nodes.

    `routers` has their addresses, unless these are the first of each Node's ranges.
    """
    for node in nodes:
        found = node.tunnels if routers is None else routers.get(node.name, ())
        yield from (Target(address, node.name) for address in found)


def peers(own: str, nodes: Iterable[Node], absent: Collection[str] = ()) -> list[Node]:
    """Return the other Nodes that must respond. One that is not Ready has a problem of its own."""
    return [node for node in nodes if node.name != own and node.is_ready and node.name not in absent]


class Survey:
    """The cluster at one moment. `absent` names the Nodes that are not expected to work.

    A join token may read Nodes but no pods, and a kubelet may read Endpoints but only its own Node. So a
    worker passes its kubelet's client as `kubelet`.
    """

    def __init__(
        self,
        api: ApiView,
        kubelet: ApiView | None,
        own: Collection[str],
        absent: Collection[str],
        agent: Agent | None,
    ) -> None:
        self._api, self.agent = api, agent
        pods = list(read_dns_endpoints(kubelet) if kubelet else _read_pods(api))
        self.nodes = _read_nodes(api, own, [pod.node for pod in pods])
        self._usable = {node.name for node in peers("", self.nodes.values(), absent)}
        self._pods = [pod for pod in pods if pod.node in self._usable]

    @property
    def has_starting_pod(self) -> bool:
        """Whether a DNS pod has a working Node, and is not Ready yet."""
        return any(not pod.address for pod in self._pods)

    def dns_pods(self, node: str) -> tuple[Target, ...]:
        """Return the Ready DNS pods on this Node and on a few others."""
        ready = [pod for pod in self._pods if pod.address]
        chosen = {node, *sorted({pod.node for pod in ready} - {node})[:_SAMPLE]}
        return tuple(pod for pod in ready if pod.node in chosen)

    def tunnels(self, node: str, routers: Mapping[str, Sequence[str]] | None) -> tuple[Target, ...]:
        """Return the pod network's devices on a few other Nodes, preferably on those with DNS pods."""
        others = peers(node, self._preferred)[:_SAMPLE]
        return tuple(devices(others, routers))

    @functools.cached_property
    def _preferred(self) -> Sequence[Node]:
        with_dns = {pod.node for pod in self._pods if pod.address}
        nodes = (self.nodes[name] for name in sorted(self._usable))
        ordered = sorted(nodes, key=lambda each: (each.name not in with_dns, not each.is_control_plane))
        return ordered[: _SAMPLE + 1]

    @functools.cached_property
    def may_have_policies(self) -> bool:
        """Whether a policy may isolate the DNS pods. The probe matches no selector of a NetworkPolicy."""
        try:
            policies = self._api.list("networking.k8s.io/v1", "NetworkPolicy", coredns.NAMESPACE)
            return bool(
                policies or (self.agent and self.agent.may_have_policies(self._api, coredns.NAMESPACE))
            )
        except ApiAccessDenied:
            return True


def _read_pods(api: ApiView) -> Iterator[Target]:
    """Yield the addresses of the DNS pods. That of a pod which is not Ready is empty."""
    for pod in api.list("v1", "Pod", coredns.NAMESPACE, coredns.LABELS):
        spec = pod.get("spec", {})
        if object_status.has_ended(pod) or "deletionTimestamp" in pod["metadata"] or spec.get("hostNetwork"):
            continue
        found = object_status.pod_addresses(pod) if object_status.is_ready(pod) else ("",)
        yield from (Target(address, spec.get("nodeName", "")) for address in found)


def read_dns_endpoints(api: ApiView) -> Iterator[Target]:
    """Like `_read_pods`, with what a kubelet may read."""
    for subset in (api.get("v1", "Endpoints", "kube-dns", coredns.NAMESPACE) or {}).get("subsets") or ():
        ready = (each for each in subset.get("addresses", ()) if is_ip(each["ip"]))
        yield from (Target(each["ip"], each.get("nodeName", "")) for each in ready)
        yield from (Target("", each.get("nodeName", "")) for each in subset.get("notReadyAddresses", ()))


def _read_nodes(api: ApiView, own: Collection[str], with_dns: Collection[str]) -> Mapping[str, Node]:
    try:
        return {node.name: node for node in api.list("v1", "Node", keep=summarize)}
    except ApiAccessDenied:
        found = {name: summarize(node) for name in own if (node := api.get("v1", "Node", name))}
        return {name: Node(name) for name in with_dns if name} | found


def summarize(node: Object) -> Node:
    """Return what the choice of targets needs to know about a Node."""
    return Node(
        node["metadata"]["name"],
        next(iter(node_addresses(node)), ""),
        tuple(each.partition("/")[0] for each in pod_ranges(node)),
        object_status.is_ready(node),
        waits.lacks_network(node),
        CONTROL_PLANE_LABEL in (node["metadata"].get("labels") or {}),
    )
