"""Finds the other Nodes in flannel's network. flannel's device has the first address of its Node's range."""

from __future__ import annotations

import contextlib
import dataclasses
import ipaddress
from collections.abc import Iterable, Iterator

from kubeboot.actions.doctor import network
from kubeboot.actions.doctor.context import DoctorContext
from kubeboot.components.network import flannel_backends, flannel_routes
from kubeboot.kube.clients.api import ApiAccessDenied, Object
from kubeboot.kube.objects import object_status
from kubeboot.kube.objects.cluster import pod_ranges
from kubeboot.kube.objects.names import shortened
from kubeboot.preflight.model import Finding


@dataclasses.dataclass(frozen=True)
class Peer:
    """flannel's device on another Node. `mtu` is that of this machine's device."""

    name: str
    address: str
    mtu: int
    is_ready: bool = False
    """False if this machine may not read the Node, which may just be switched off."""


def find_peers(context: DoctorContext) -> Iterator[Peer]:
    """Yield the peers to test. Nodes that are not Ready are skipped, because they are reported already."""
    backend, links = flannel_backends.of(context.spec), {link.name: link for link in context.host.links()}
    nodes = {
        part.partition("/")[0]: node
        for node in context.fleet_nodes or context.nodes
        for part in pod_ranges(node)
    }
    is_routed = backend is flannel_backends.VXLAN
    addresses = _routed_addresses(context) if is_routed else {*nodes, *_addresses_with_dns_pods(context)}
    for address in sorted(addresses):
        link = links.get(backend.device_for(address).name)
        if link is None or any(own.partition("/")[0] == address for own in link.addresses):
            continue
        if address not in nodes:
            yield Peer(f"the Node with the pod range {address}", address, link.mtu)
        elif object_status.is_ready(nodes[address]):
            yield Peer(nodes[address]["metadata"]["name"], address, link.mtu, is_ready=True)


def _routed_addresses(context: DoctorContext) -> set[str]:
    """VXLAN's routes show which Nodes exist, also on a worker, which may not list Nodes."""
    routed = network.ipv4_routes(context.host) | flannel_routes.ipv6_routes(context.host)
    return {address for address in routed if not address.startswith(("fe80:", "ff00:"))}


def _addresses_with_dns_pods(context: DoctorContext) -> set[str]:
    """A worker cannot list the Nodes, but it finds those with CoreDNS."""
    if len(context.fleet_nodes or context.nodes) != 1 or not context.nodes:
        return set()
    subsets: Iterable[Object] = ()
    with contextlib.suppress(ApiAccessDenied):
        subsets = (context.api.get("v1", "Endpoints", "kube-dns", "kube-system") or {}).get("subsets") or ()
    pods = [ipaddress.ip_address(pod["ip"]) for subset in subsets for pod in subset.get("addresses", ())]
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
    own = {part.partition("/")[0] for node in context.nodes for part in pod_ranges(node)}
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
