"""Checks the links, forwarding switches and routes that the packets of pods depend on."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Iterator

from kubeboot.base.quoting import arg
from kubeboot.components.network import flannel_backends, pod_addresses, pod_mtu
from kubeboot.components.network.flannel_backends import VXLAN
from kubeboot.components.network.pod_network import BRIDGE
from kubeboot.host.routes import Route, read_routes
from kubeboot.kube.objects.cluster import pod_ranges
from kubeboot.operations.doctor import network
from kubeboot.operations.doctor.context import DoctorContext
from kubeboot.preflight.model import Finding

_IFF_UP = 0x1


def other_ranges(context: DoctorContext) -> list[str]:
    """Return the pod ranges of the other Nodes. A worker knows them from VXLAN's neighbour entries."""
    own, nodes = context.own_ranges, context.fleet_nodes or context.nodes
    if len(nodes) > 1 or context.control_plane:
        return [part for node in nodes for part in pod_ranges(node) if part not in own]
    sizes = [part.partition("/")[2] for part in own if ":" not in part]
    return [f"{address}/{size}" for size in sizes for address in sorted(network.vxlan_peers(context.host))]


def links(context: DoctorContext) -> Iterable[Finding]:
    """Report links that were shut down, or that do not forward although the machine does."""
    backend, host = network.backend(context), context.host
    if backend is None:
        return
    existing = host.links()
    names = [link.name for link in existing if link.name in (BRIDGE, *backend.links)]
    for name in names:
        if not int(host.read(f"/sys/class/net/{name}/flags") or b"1", 16) & _IFF_UP:
            hint = f"sudo ip link set {arg(name)} up" + (
                "" if name == BRIDGE else f"; {network.RESTART_FLANNEL}"
            )
            yield Finding(f"PodLink-{name}", f"{name} is down, so it carries no traffic of pods", hint)
    has_ipv4 = any(":" not in part for part in context.spec.networking.pod_ranges)
    if not has_ipv4 or host.sysctl("net.ipv4.ip_forward") != "1":
        return
    interface = pod_mtu.find_interface(existing, context.address)
    for name in (*names, *((interface.name,) if interface else ())):
        key = f"net/ipv4/conf/{name}/forwarding"
        if name != backend.ipv6.name and (host.read(f"/proc/sys/{key}") or b"").strip() == b"0":
            message = f"forwarding is off for {name}, so the packets that arrive there are not routed"
            hint = f"if /etc/sysctl.d or networkd sets this, correct it; then: sudo sysctl -w {arg(key)}=1"
            yield Finding(f"Forwarding-{name}", message, hint)


def routes(context: DoctorContext) -> Iterator[Finding]:
    """Report routes that take precedence over the pod network's, and a missing route to this Node's pods."""
    backend = network.backend(context)
    if backend is None:
        return
    # The kernel lists the routes to one destination by their metric, and uses the first.
    used = {route.destination: route for route in reversed(list(read_routes(context.host)))}
    own = [ipaddress.ip_network(part) for part in context.own_ranges]
    ranges = (*own, *(ipaddress.ip_network(part, strict=False) for part in other_ranges(context)))
    for target, route in used.items():
        is_foreign = not route.device or (backend is VXLAN and _is_detour(route))
        if is_foreign and any(target[0] in part and target[-1] in part for part in ranges):
            yield _foreign_route(route)
    has_pods = bool(pod_addresses.reserved(context.host))
    for link in context.host.links() if has_pods else ():
        for address in map(ipaddress.ip_interface, link.addresses if link.name == BRIDGE and link.up else ()):
            if address.network in own and address.network not in used:
                yield Finding(
                    "BridgeRoute",
                    f"there is no route to this Node's pods, {address.network}",
                    f"sudo ip route add {arg(address.network)} dev {BRIDGE} src {arg(address.ip)}",
                )


def _is_detour(route: Route) -> bool:
    """IPv6 routes may be from a table that pods do not use."""
    return route.destination.version == 4 and route.device not in (BRIDGE, *flannel_backends.LINKS)


def _foreign_route(route: Route) -> Finding:
    effect = f"sends them to {route.device}" if route.device else "discards them"
    return Finding(
        f"PodRoute-{route.destination[0]}",
        f"packets do not reach the pods in {route.destination}, because a route {effect}",
        f"sudo ip route delete {arg(route.destination)}; {network.RESTART_FLANNEL}",
    )
