"""Checks whether the loaded firewall rules drop the traffic of pods, or of their tunnel."""

from __future__ import annotations

import dataclasses
import shlex
from collections.abc import Iterable, Iterator

from kubeboot.base.quoting import arg
from kubeboot.components.effective import packet_filter
from kubeboot.components.effective.packet_filter import LEGACY_TOOLS, Packet
from kubeboot.components.network import firewall, pod_mtu, providers
from kubeboot.components.network.flannel_backends import VXLAN, Backend
from kubeboot.components.network.pod_network import BRIDGE
from kubeboot.config.spec import ClusterSpec
from kubeboot.host.api import CommandFailed, HostView
from kubeboot.host.model import Chain, Rule
from kubeboot.kube.objects.cluster import node_addresses
from kubeboot.operations.doctor import network, pod_paths
from kubeboot.operations.doctor.context import DoctorContext
from kubeboot.preflight.model import Finding

_SAMPLED_NODES = 8
_KINDS = (
    ("traffic", "", 0),
    ("TCP traffic", "tcp", 0),
    ("UDP traffic", "udp", 0),
    ("DNS queries", "udp", 53),
)
_OPEN = "run init, join or up with --open-firewall"


def dropped_packets(context: DoctorContext) -> Iterable[Finding]:
    """Report, for each hook, the first rule or policy that is certain to drop such packets."""
    backend = network.backend(context)
    if backend is None and providers.of(context.spec).agent is None:
        return ()
    try:
        loaded = packet_filter.read(context.host)
    except CommandFailed:  # Preflight reports an nft that fails.
        return ()
    found: dict[str, Finding] = {}
    packets = _packets(context, backend) if backend else _agent_packets(context)
    for traffic, packet in packets if loaded.chains else ():
        if packet.hook not in found and (culprit := loaded.find_drop(packet)):
            message, fix = f"{_describe(culprit)} drops {traffic}", _fix(context, culprit)
            if _belongs_to_ufw(context.host, culprit):
                message, fix = f"ufw is active, and {message}", _ufw_fix(context, packet)
            found[packet.hook] = Finding(f"Dropped-{packet.hook}", message, fix)
    return found.values()


def are_policies_harmless(host: HostView, spec: ClusterSpec, interface: str) -> bool:
    """Return whether only forwarding has the policy `drop`, and rules accept the pods' packets before it."""
    backend = providers.of(spec).backend()
    if backend is None:
        return False
    try:
        loaded = packet_filter.read(host)
    except CommandFailed:
        return False
    packets = [
        packet
        for pods in spec.networking.pod_ranges
        for packet in (
            Packet("forward", pods, pods, BRIDGE, BRIDGE),
            *_both_ways(pods, pods, backend),
            Packet("forward", pods, "", BRIDGE, interface),
        )
    ]
    return all(
        chain.hook == "forward" and chain not in loaded.outcomes(chain, packet)
        for chain in loaded.chains
        if chain.policy == "drop"
        for packet in packets
    )


def _packets(context: DoctorContext, backend: Backend) -> Iterator[tuple[str, Packet]]:
    others = pod_paths.other_ranges(context)[:_SAMPLED_NODES]
    for own in context.own_ranges:
        ways = [("between the pods of this Node", Packet("forward", own, own, BRIDGE, BRIDGE))]
        for other in (each for each in others if (":" in each) == (":" in own)):
            directions = (f"to the pods in {other}", f"from the pods in {other}")
            ways += zip(directions, _both_ways(own, other, backend), strict=True)
        for kind, protocol, port in _KINDS:
            for way, packet in ways:
                yield f"{kind} {way}", dataclasses.replace(packet, protocol=protocol, port=port)
    if others:
        port = backend.device_for(context.address).port
        yield from _tunnel_packets(
            context, f"flannel's {backend.title} packets", port, is_vxlan=backend is VXLAN
        )


def _agent_packets(context: DoctorContext) -> Iterator[tuple[str, Packet]]:
    """Its pods' own packets may bypass netfilter, so only the tunnel's are certain to meet a rule."""
    pods = providers.of(context.spec)
    has_peers = len(context.fleet_nodes or context.nodes) > 1 or (
        pods.agent and pods.agent.routers(context.host)
    )
    for port in pods.udp_ports() if has_peers else ():
        yield from _tunnel_packets(
            context, f"{pods.describe()}'s packets", port, is_vxlan=port == pods.vxlan_port
        )


def _both_ways(own: str, other: str, backend: Backend) -> tuple[Packet, Packet]:
    device = backend.device_for(own).name
    return Packet("forward", own, other, BRIDGE, device), Packet("forward", other, own, device, BRIDGE)


def _tunnel_packets(
    context: DoctorContext, title: str, port: int, *, is_vxlan: bool
) -> Iterator[tuple[str, Packet]]:
    """VXLAN's packets are never replies, because their source ports vary. WireGuard's may be."""
    own, link = context.address, pod_mtu.find_interface(context.host.links(), context.address)
    nodes = (
        each for each in context.fleet_nodes or context.nodes if each["metadata"]["name"] != context.name
    )
    peers = [each for node in nodes for each in node_addresses(node)[:1] if (":" in each) == (":" in own)]
    name, traffic, state = link.name if link else "", f"{title} (UDP {port})", "new" if is_vxlan else ""
    for peer in ("", *peers[:_SAMPLED_NODES]):
        whom = peer or "other Nodes"
        for hook in ("prerouting", "input"):
            yield f"{traffic} from {whom}", Packet(hook, peer, own, name, "", "udp", port, state)
        for hook in ("output", "postrouting"):
            yield f"{traffic} to {whom}", Packet(hook, own, peer, "", name, "udp", port, state)


def _describe(culprit: Rule | Chain) -> str:
    if isinstance(culprit, Rule):
        return f"the rule `{culprit.text}` in the chain {culprit.family} {culprit.table} {culprit.chain}"
    return f"the policy of the chain {culprit.family} {culprit.table} {culprit.name}"


def _fix(context: DoctorContext, culprit: Rule | Chain) -> str:
    family, table = culprit.family, culprit.table
    if isinstance(culprit, Chain) and culprit.name == "FORWARD" and _has_docker(context.host, culprit):
        return f"{context.rerun_command}: this adds rules for the pods to Docker's"
    if isinstance(culprit, Rule):
        legacy = f"-D {arg(culprit.chain)} {arg(*_words(culprit.text), own=True)}"
        nft = f"delete rule {arg(family, table, culprit.chain)} handle {arg(culprit.handle)}"
    else:
        legacy = f"-P {arg(culprit.name)} ACCEPT"
        nft = arg(f"chain {arg(family, table, culprit.name)} {{ policy accept; }}", own=True)
    command = f"{arg(family)} -t {arg(table)} {legacy}" if family in LEGACY_TOOLS else f"nft {nft}"
    can_open = (
        family not in LEGACY_TOOLS and isinstance(culprit, Chain) and culprit.hook in ("input", "forward")
    )
    accept = _OPEN if can_open else "accept these packets in an earlier rule"
    return f"{accept}; or, if the machine does not need this protection: sudo {command}"


def _words(rule: str) -> list[str]:
    """Return the arguments of a rule, as iptables-save has quoted them."""
    try:
        return shlex.split(rule)
    except ValueError:
        return ["RULE"]


def _belongs_to_ufw(host: HostView, culprit: Rule | Chain) -> bool:
    """ufw has chains of its own, and sets the policies of the built-in ones."""
    is_own = culprit.chain.startswith("ufw") if isinstance(culprit, Rule) else culprit.name.isupper()
    return is_own and culprit.table == "filter" and firewall.UFW in firewall.loaded_firewalls(host)


def _ufw_fix(context: DoctorContext, packet: Packet) -> str:
    """`ufw reload` and the next boot would undo a change with nft or iptables."""
    if packet.hook == "forward":
        ranges = context.spec.networking.pod_ranges
        rules = [f"route prepend allow {way} {pods}" for pods in ranges for way in ("from", "to")]
    else:
        rules = [f"prepend allow {'out' if packet.hook == 'output' else 'in'} {packet.port}/udp"]
    commands = "; ".join(f"sudo ufw {rule}" for rule in rules)
    return commands if packet.hook == "output" else f"{_OPEN}; or allow only these packets: {commands}"


def _has_docker(host: HostView, chain: Chain) -> bool:
    if chain.family in LEGACY_TOOLS:
        return any(each.tool == chain.family and "DOCKER" in each.chains for each in host.iptables())
    return Chain(chain.family, chain.table, "DOCKER") in host.nft_chains()
