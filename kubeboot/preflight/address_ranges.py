"""Checks whether the pod and service subnets overlap with networks that are already in use."""

from __future__ import annotations

import fnmatch
import ipaddress
import itertools
from collections.abc import Iterable

from kubeboot.base.quoting import arg
from kubeboot.components.network import coredns, flannel_backends, providers
from kubeboot.components.node import kernel
from kubeboot.config import node_cidrs, syntax
from kubeboot.config.existing_cluster import RECREATE
from kubeboot.config.rules.networking import MAX_NODE_BITS
from kubeboot.host.routes import read_routes
from kubeboot.kube.objects import member_names
from kubeboot.pki import addresses
from kubeboot.preflight.model import Check, Finding, PreflightContext, on_member

Network = ipaddress.IPv4Network | ipaddress.IPv6Network

SERVICE_LINKS = ("kube-ipvs0", "kube-dummy-if", "nodelocaldns")
"""kube-proxy in ipvs mode, kube-router and NodeLocal DNSCache put the addresses of Services on these."""
IGNORED_LINKS = ("cni0", "lo", *flannel_backends.LINKS, *SERVICE_LINKS)
MIN_NODES = 4
_MAX_NAMED = 3
_USUAL = {4: "10.244.0.0/16", 6: "fd00:244::/56"}
_PRIVATE = {4: ("10.0.0.0/8", "172.16.0.0/12", "100.64.0.0/10"), 6: ("fd00:244::/32",)}
_MOST_TRIED = 256
_CANNOT_GROW = "the pod subnet of a running cluster cannot grow"
VPN_PREFIX = 1
"""A VPN replaces the default route by 0.0.0.0/1 and 128.0.0.0/1; more specific routes still win."""


@on_member("adapt")
def overlap(context: PreflightContext) -> Iterable[Finding]:
    connected = [
        (nic.name, ipaddress.ip_interface(address).network)
        for nic in context.facts.nics
        if not _is_ignored(context, nic.name)
        for address in nic.addresses
    ]
    for (kind, subnet), (nic_name, network) in itertools.product(_subnets(context), connected):
        is_pods = _may_be_pods(context, kind) and nic_name != context.node.interface
        if subnet.overlaps(network) and not is_pods:
            yield Finding(
                "CIDROverlap",
                f"the {kind} subnet {subnet} overlaps with the network {network} of {nic_name}",
                _fix(context, kind, f"give {nic_name} another network"),
            )


def _is_ignored(context: PreflightContext, link: str) -> bool:
    """Return whether an interface is the cluster's own. LXC's bridge only has a similar name."""
    own = any(fnmatch.fnmatchcase(link, pattern) for pattern in providers.of(context.spec).links())
    return link in IGNORED_LINKS or (own and not link.startswith("lxcbr"))


def _may_be_pods(context: PreflightContext, kind: str) -> bool:
    """Return whether a range may hold the cluster's pod addresses, on links and routes of any name."""
    return kind == "pod" and not providers.of(context.spec).has_only_own_links()


@on_member("adapt")
def routes(context: PreflightContext) -> Iterable[Finding]:
    """Check for overlaps with networks that are reached through a gateway."""
    own = {ipaddress.ip_interface(a).network for nic in context.facts.nics for a in nic.addresses}
    own |= {ipaddress.ip_network(subnet) for subnet in kernel.service_ranges(context.spec, context.node)}
    for device, destination in _routes(context):
        for kind, subnet in _subnets(context):
            is_specific = destination not in own and destination.prefixlen > VPN_PREFIX
            if is_specific and subnet.overlaps(destination) and not _may_be_pods(context, kind):
                removal = (
                    f"ip route delete {arg(destination)} (also remove it from the network configuration)"
                )
                yield Finding(
                    "RouteOverlap",
                    f"the {kind} subnet {subnet} overlaps with the route to {destination} through {device}",
                    _fix(context, kind, removal) + ("" if _has_fixed_subnets(context) else f"; or {removal}"),
                )


def _routes(context: PreflightContext) -> Iterable[tuple[str, Network]]:
    """Yield the device and the destination of each route that is not the cluster's own.

    WireGuard's blackhole route to the pod subnet also exists while encryption is being turned off.
    """
    pod_subnets = [subnet for kind, subnet in _subnets(context) if kind == "pod"]
    for route in read_routes(context.host):
        if route.device and not _is_ignored(context, route.device):
            yield route.device, route.destination
        elif not route.device and route.destination.version == 4 and route.destination not in pod_subnets:
            yield "a blackhole", route.destination


@on_member("adapt")
def resolvers(context: PreflightContext) -> Iterable[Finding]:
    """Check the name servers. A cluster member may use the cluster DNS, as kubespray's machines do."""
    own = coredns.service_address(context.spec) if context.is_member else ""
    servers = (server for server in context.facts.nameservers if server != own)
    for server, (kind, subnet) in itertools.product(servers, _subnets(context)):
        if _contains(subnet, server):
            yield Finding(
                "ResolverOverlap",
                f"the name server {server} is in the {kind} subnet {subnet}, so pods cannot reach it",
                _fix(context, kind, "give the machine another name server"),
            )


@on_member("same")
def node_address(context: PreflightContext) -> Iterable[Finding]:
    for kind, subnet in _subnets(context):
        for host, port in context.cluster.control_planes if context.cluster else ():
            if _contains(subnet, host):
                yield Finding(
                    "PeerOverlap",
                    f"the control plane {addresses.join(host, port)} is in the {kind} subnet {subnet}",
                    _fix(context, kind, "give that control plane an address outside the subnet"),
                )


@on_member("adapt")
def capacity(context: PreflightContext) -> Iterable[Finding]:
    """Check that the Nodes fit. A run continues after a warning, so its fix must also work afterwards."""
    spec, planned = context.spec, context.planned_nodes
    if not (spec.networking.pod_subnet and context.node.is_node):
        return
    rooms = {net: node_cidrs.max_nodes(spec, net) for kind, net in _subnets(context) if kind == "pod"}
    max_nodes, is_fixed = min(rooms.values()), _has_fixed_subnets(context)
    peers = context.cluster.peers if context.cluster else ()
    others = [peer for peer in peers if peer.name != context.node.name]
    joining = context.cluster.joining if context.cluster else 0
    # In a running cluster, the warning comes only when no further Node fits.
    wanted = len(others) + joining + 2 if is_fixed else max(MIN_NODES, 2 * planned)
    is_too_small = not is_fixed and max_nodes < max(planned, 1)
    size = f"the pod subnet {spec.networking.pod_subnet} is large enough for"
    recreate = f"{_CANNOT_GROW}, so for more Nodes, {RECREATE}"
    if context.cluster is not None and len(others) + joining >= max_nodes:
        removal = "".join(
            f"if {name} no longer exists, run "
            f"`sudo kubeboot node remove {arg(member_names.of_node(name))}` on a control plane; "
            for name in [peer.name for peer in others if not peer.is_ready][:_MAX_NAMED]
        )
        message = f"{size} {max_nodes} nodes, and the cluster has {len(others)} already"
        message += f"; {joining + 1} more are planned" if joining else ""
        yield Finding("CIDRFull", message, removal + recreate, member_hint=f"{removal}{_CANNOT_GROW}")
    elif is_too_small or (max_nodes < wanted and not spec.single):
        larger = [_free(context, net, wanted) if room < wanted else net for net, room in rooms.items()]
        choose = "choose a larger subnet with --pod-network-cidr"
        choose += f", such as {','.join(map(str, larger))}" if all(larger) else ""
        message = f"{size} only {max_nodes} node{'' if max_nodes == 1 else 's'}"
        if planned > 1:
            message += f"; {planned} are planned"
        elif max_nodes == 1 and not is_fixed:
            message += ", so no worker can join, and ordinary pods run only with `single: true`"
        yield Finding(
            "CIDRCapacity",
            message,
            choose if is_too_small else recreate if is_fixed else f"{choose}; {recreate}",
            "error" if is_too_small else "warning",
            member_hint=f"{_CANNOT_GROW}, so plan for no further Nodes",
        )


def _free(context: PreflightContext, pods: Network, nodes: int) -> Network | None:
    """Return a range of the same family that holds these Nodes, and passes the other checks of ranges."""
    usual = ipaddress.ip_network(_USUAL[pods.version])
    of_node = node_cidrs.node_prefix_length(context.spec, pods.version) or node_cidrs.DEFAULTS[pods.version]
    length = min(max(usual.prefixlen, of_node - MAX_NODE_BITS), of_node - (nodes - 1).bit_length())
    blocks = [net for net in map(ipaddress.ip_network, _PRIVATE[pods.version]) if net.prefixlen <= length]
    if not blocks:
        return None
    candidates: list[Network] = [ipaddress.ip_network((usual.network_address, length), strict=False)]
    for block in blocks:
        candidates += itertools.islice(block.subnets(new_prefix=length), _MOST_TRIED)
    nics = (nic for nic in context.facts.nics if not _is_ignored(context, nic.name))
    taken = [
        *(subnet for kind, subnet in _subnets(context) if kind == "service"),
        *(ipaddress.ip_interface(address).network for nic in nics for address in nic.addresses),
        *(destination for _, destination in _routes(context) if destination.prefixlen > VPN_PREFIX),
    ]
    free = (net for net in candidates if not any(map(net.overlaps, taken)))
    return next((net for net in free if not any(_contains(net, a) for a in context.facts.nameservers)), None)


def _subnets(context: PreflightContext) -> list[tuple[str, Network]]:
    """Return each subnet with its kind, `pod` or `service`. Dual-stack clusters have two of each kind."""
    networking = context.spec.networking
    subnets = (("pod", networking.pod_ranges), ("service", networking.service_ranges))
    return [(kind, ipaddress.ip_network(part)) for kind, ranges in subnets for part in ranges]


def _contains(subnet: Network, address: str) -> bool:
    ip = syntax.parse_ip(address.split("%")[0])
    return ip is not None and ip in subnet


def _has_fixed_subnets(context: PreflightContext) -> bool:
    return context.is_member or context.cluster is not None


def _fix(context: PreflightContext, kind: str, on_machine: str) -> str:
    if _has_fixed_subnets(context):
        return f"the subnets of a running cluster cannot change, so change the machine: {on_machine}"
    return f"choose another subnet with --{'pod-network' if kind == 'pod' else 'service'}-cidr"


CHECKS: tuple[Check, ...] = (
    overlap,
    routes,
    resolvers,
    node_address,
    capacity,
)
