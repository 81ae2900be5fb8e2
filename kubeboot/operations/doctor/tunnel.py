"""Checks that the traffic to other Nodes' pods uses WireGuard's tunnel, and cannot leave without it.

The kernel's choice of a route shows that packets enter the tunnel. A response from the other end shows that
the tunnel carries them. Neither needs the `wg` command.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor

from kubeboot.base.quoting import arg
from kubeboot.components.kubelet import serving
from kubeboot.components.network import flannel_backends
from kubeboot.components.network.flannel_backends import VXLAN, WIREGUARD
from kubeboot.host import routes
from kubeboot.host.datagrams import SendsDatagrams
from kubeboot.kube.objects.names import shortened
from kubeboot.operations.doctor import network, peers, probes
from kubeboot.operations.doctor.context import DoctorContext
from kubeboot.preflight.model import Finding

MAX_PEERS_OVER_SSH = 32
"""Testing all pairs of a large cluster from one workstation would take too long."""
_LOCAL_DEVICES = ("cni0", "lo")


def tunnel(context: DoctorContext) -> Iterable[Finding]:
    """Check the tunnel of a cluster whose pod traffic must be encrypted."""
    if switch := context.network_switch:
        message = f"pod traffic may be unencrypted because {switch.progress}"
        yield Finding("TunnelUntested", message, switch.hint, "warning")
    if network.backend(context) is not WIREGUARD:
        return
    yield from _check_blackhole(context)
    problems = [*_check_devices(context)] or [*_check_routes(context)]
    yield from problems
    if not problems and not isinstance(context.host, SendsDatagrams):  # a local run pings every peer
        yield from _check_connections(context)


def _check_blackhole(context: DoctorContext) -> Iterator[Finding]:
    subnets = context.spec.networking.pod_ranges
    if unguarded := [subnet for subnet in subnets if not routes.has_blackhole(context.host, subnet)]:
        yield Finding(
            "TunnelBlackhole",
            f"the blackhole route to {' and '.join(unguarded)} is missing, so pod traffic leaves this "
            "machine unencrypted whenever flannel restarts",
            context.rerun_command,
        )


def _check_devices(context: DoctorContext) -> Iterator[Finding]:
    links = {link.name for link in context.host.links()}
    needed = {WIREGUARD.device_for(subnet).name for subnet in context.spec.networking.pod_ranges}
    if missing := needed - links:
        yield Finding(
            "Flannel",
            f"there is no interface {' and no '.join(sorted(missing))} on this machine",
            f"{_restart_flannel(context)}; if the new pod fails, see its log",
        )
    elif leftovers := [device.name for device in VXLAN.devices if device.name in links]:
        yield Finding(
            "TunnelLeftover",
            f"this machine still has VXLAN's {' and '.join(leftovers)}, which can send and receive pod "
            "traffic unencrypted",
            "; ".join(f"sudo ip link delete {arg(name)}" for name in leftovers),
        )


def _check_routes(context: DoctorContext) -> Iterator[Finding]:
    """Ask the kernel for each route, because a policy rule, such as a VPN's, can override the main table."""
    destinations = _destinations(context)
    devices = context.host.route_devices(tuple(destinations))
    misrouted: dict[str, list[str]] = {}
    for address in destinations:
        device = devices.get(address, "")
        if device not in (WIREGUARD.device_for(address).name, *_LOCAL_DEVICES):
            misrouted.setdefault(device, []).append(address)
    for device, addresses in misrouted.items():
        names = shortened(dict.fromkeys(destinations[address] for address in addresses))
        path = f"leaves through {device}" if device else "is discarded"
        yield Finding(
            f"TunnelBypass-{device}" if device else "TunnelRoute",
            f"traffic to {names} {path} instead of entering WireGuard's tunnel",
            _route_fix(context, addresses[0], device),
        )


def _destinations(context: DoctorContext) -> Mapping[str, str]:
    """Return descriptions by address: of each pod subnet, each route within one, and each known Node."""
    subnets = [ipaddress.ip_network(subnet) for subnet in context.spec.networking.pod_ranges]
    routed = [route.destination for route in routes.read_routes(context.host)]
    return {
        **{str(part[0]): str(part) for part in routed if any(part[0] in subnet for subnet in subnets)},
        **{str(subnet[-1]): str(subnet) for subnet in subnets},
        **{peer.address: f"the pods of {peer.name}" for peer in peers.find_peers(context)},
    }


def _route_fix(context: DoctorContext, address: str, device: str) -> str:
    """Return how to restore flannel's route to an address, or to remove what takes precedence over it."""
    ip, command = ipaddress.ip_address(address), "sudo ip -6" if ":" in address else "sudo ip"
    matching = [route for route in routes.read_routes(context.host) if ip in route.destination]
    subnet = next((route.destination for route in matching if route.device in flannel_backends.LINKS), None)
    if subnet is None:
        return _restart_flannel(context)
    for route in matching:
        if route.device == device and route.destination.prefixlen > subnet.prefixlen:
            return (
                f"{command} route delete {arg(route.destination)}; "
                "also remove it from the network configuration"
            )
    return f"{command} rule add to {subnet} lookup main; also add this rule to the network configuration"


def _restart_flannel(context: DoctorContext) -> str:
    return (
        "kubectl -n kube-flannel delete pod -l app=flannel --field-selector "
        f"spec.nodeName={arg(context.name)}"
    )


def connect_to_next(context: DoctorContext, known: Iterable[peers.Peer]) -> dict[peers.Peer, OSError | None]:
    """Connect to the kubelets of the Nodes whose names follow this one's, so that every Node is tested."""
    others = sorted(known, key=lambda peer: (peer.name < context.name, peer.name))
    tested = others[:MAX_PEERS_OVER_SSH]
    with ThreadPoolExecutor(MAX_PEERS_OVER_SSH) as pool:
        found = pool.map(
            lambda peer: probes.connection_error(context.host, peer.address, serving.PORT), tested
        )
    return dict(zip(tested, found, strict=True))


def _check_connections(context: DoctorContext) -> Iterator[Finding]:
    errors = connect_to_next(context, peers.find_peers(context))
    refused = [peer for peer in errors if isinstance(errors[peer], ConnectionRefusedError)]
    if silent := [peer for peer in errors if errors[peer] and peer not in refused]:
        yield peers.unreachable(context, silent)
    if refused:
        yield Finding(
            "TunnelUntested",
            f"connections through the tunnel to port {serving.PORT} of {peers.names(refused)} are rejected: "
            "either the kubelet does not listen there, or a firewall rejects them",
            f"if `ping {arg(refused[0].address)}` also fails on this machine: {_restart_flannel(context)}",
            "warning",
        )
