"""The other Nodes that `doctor` tests through the pod network. `pod_traffic.targets` chooses them."""

from __future__ import annotations

import contextlib
import dataclasses
import ipaddress
from collections.abc import Container, Iterable, Iterator, Sequence

from kubeboot.cluster.pod_traffic import targets
from kubeboot.cluster.pod_traffic.targets import Node
from kubeboot.components.network import flannel_backends, flannel_routes, providers
from kubeboot.kube.clients.api import ApiAccessDenied
from kubeboot.kube.objects.cluster import pod_ranges
from kubeboot.kube.objects.names import shortened
from kubeboot.operations.doctor import network
from kubeboot.operations.doctor.context import DoctorContext
from kubeboot.preflight.model import Finding


@dataclasses.dataclass(frozen=True)
class Peer:
    """The pod network's device on another Node. `mtu` is that of this machine's flannel device."""

    name: str
    address: str
    mtu: int
    is_ready: bool = False
    """False if this machine may not read the Node, which may just be switched off."""


def known_nodes(context: DoctorContext) -> list[Node]:
    """Return the Nodes that this machine or the workstation may read."""
    return [targets.summarize(node) for node in context.fleet_nodes or context.nodes]


def find_peers(context: DoctorContext) -> Iterator[Peer]:
    """Yield the peers to test. Those that only this machine's pod network knows may be switched off."""
    known, agent = known_nodes(context), providers.of(context.spec).agent
    names = {node.name for node in known}
    if agent is None:
        yield from _of_flannel(context, known, names)
        return
    routers = agent.routers(context.host)
    unread = () if context.control_plane or context.fleet_nodes else map(Node, routers.keys() - names)
    for each in targets.devices(targets.peers(context.name, (*known, *unread)), routers):
        yield Peer(each.node, each.address, 0, each.node in names)


def _of_flannel(context: DoctorContext, known: Sequence[Node], names: Container[str]) -> Iterator[Peer]:
    """With VXLAN, a Node without a route is reported elsewhere."""
    backend, links = flannel_backends.of(context.spec), {link.name: link for link in context.host.links()}
    listed = {each.address for each in targets.devices(known)}
    is_routed = backend is flannel_backends.VXLAN
    found = _routed_addresses(context) if is_routed else listed | _addresses_with_dns_pods(context)
    unread = (Node(f"the Node with the pod range {each}", tunnels=(each,)) for each in found - listed)
    chosen = targets.devices(targets.peers(context.name, (*known, *unread)))
    for each in sorted((each for each in chosen if each.address in found), key=lambda each: each.address):
        link = links.get(backend.device_for(each.address).name)
        if link is not None and all(own.partition("/")[0] != each.address for own in link.addresses):
            yield Peer(each.node, each.address, link.mtu, each.node in names)


def _routed_addresses(context: DoctorContext) -> set[str]:
    """VXLAN's routes show which Nodes exist, also on a worker, which may not list Nodes."""
    routed = network.ipv4_routes(context.host) | flannel_routes.ipv6_routes(context.host)
    return {address for address in routed if not address.startswith(("fe80:", "ff00:"))}


def _addresses_with_dns_pods(context: DoctorContext) -> set[str]:
    """A worker cannot list the Nodes, but it finds those with CoreDNS."""
    if len(context.fleet_nodes or context.nodes) != 1 or not context.nodes:
        return set()
    pods = []
    with contextlib.suppress(ApiAccessDenied):
        found = targets.read_dns_endpoints(context.api)
        pods = [ipaddress.ip_address(each.address) for each in found if each.address]
    subnets = [ipaddress.ip_network(subnet) for subnet in context.spec.networking.pod_ranges]
    return {
        str(ipaddress.ip_network(f"{pod}/{own.prefixlen}", strict=False).network_address)
        for own in map(ipaddress.ip_network, pod_ranges(context.nodes[0]))
        for pod in pods
        if pod.version == own.version and any(pod in subnet for subnet in subnets)
    }


def routes_to_dns(context: DoctorContext) -> Iterator[Finding]:
    """On a worker, report the ranges of DNS pods of which flannel knows nothing."""
    if context.control_plane or network.backend(context) is not flannel_backends.VXLAN:
        return
    own = {each.address for each in targets.devices(map(targets.summarize, context.nodes))}
    known = own | _routed_addresses(context) | network.vxlan_peers(context.host)
    for address in sorted(_addresses_with_dns_pods(context) - known):
        yield Finding(
            f"Route-{address}",
            f"there is no route to the pod range {address}, which has a DNS pod",
            "`sudo kubeboot doctor` on a control plane may find the cause; otherwise: "
            f"{network.RESTART_FLANNEL}",
        )


def names(peers: Iterable[Peer]) -> str:
    """Return the names of the peers' Nodes, for a message."""
    return shortened(dict.fromkeys(peer.name for peer in peers))


def unreachable(context: DoctorContext, peers: list[Peer]) -> Finding:
    """Return the finding for peers that do not respond."""
    return Finding(
        "NodeUnreachable",
        f"there is no response through the pod network from {names(peers)}",
        network.unreachable_hint(context, (peer.name for peer in peers)),
        "error" if any(peer.is_ready for peer in peers) else "warning",
        about=names(peers),
    )
