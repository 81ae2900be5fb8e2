"""Checks a machine against the cluster that it joins: clock, connections, duplicates, versions."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor

from kubeboot.base.quoting import arg
from kubeboot.config import versions
from kubeboot.config.node import NodeSettings
from kubeboot.host.api import HostView
from kubeboot.kube.objects import member_names, own_node
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.kube.objects.names import shortened
from kubeboot.pki import addresses as pki_addresses
from kubeboot.preflight.model import CONNECT_TIMEOUT, Check, Finding, PreflightContext, on_member
from kubeboot.steps import connections

WARN_SKEW, MAX_SKEW = 2.5, 30.0
"""In seconds. The cluster's time is known with a precision of one second only."""
ETCD_PORTS = (2379, 2380)
_PRIVATE_RANGES = ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7")


@on_member("same")
def clock(context: PreflightContext) -> Iterable[Finding]:
    skew = context.cluster.clock_skew if context.cluster else None
    if skew is not None and abs(skew) > WARN_SKEW:
        yield Finding(
            "ClockSkew",
            f"this machine's clock is {_format_duration(abs(skew))} {'ahead of' if skew > 0 else 'behind'} "
            "the control plane's, so a certificate issued on one machine may not be valid yet on the other",
            "timedatectl set-ntp true (on both), or chronyc makestep",
            "error" if abs(skew) > MAX_SKEW else "warning",
        )


def _format_duration(seconds: float) -> str:
    minutes, rest = divmod(round(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    return " ".join(f"{n}{unit}" for n, unit in ((hours, "h"), (minutes, "m"), (rest, "s")) if n)


@on_member("same")
def reachable(context: PreflightContext) -> Iterable[Finding]:
    """Check connections. One dead control plane is only a warning, as it stays listed for a while."""
    control_planes = context.cluster.control_planes if context.cluster else ()
    endpoints = [(host, port) for host, port in control_planes if host != context.node.address]
    if context.runs_etcd:
        endpoints += [(host, port) for host in dict(endpoints) for port in ETCD_PORTS]
        endpoints = list(dict.fromkeys(endpoints))
    with ThreadPoolExecutor(8) as pool:
        problems = tuple(pool.map(lambda endpoint: _connect_problem(context, *endpoint), endpoints))
    alive = {host for (host, _), problem in zip(endpoints, problems, strict=True) if not problem}
    for (host, port), problem in zip(endpoints, problems, strict=True):
        if problem:
            yield Finding(
                f"PeerUnreachable-{port}",
                f"{context.node.name} → {pki_addresses.join(host, port)}: {problem}",
                f"open TCP {port} between the machines, and check the route: ip route get {arg(host)}",
                "error" if not alive or (port in ETCD_PORTS and host in alive) else "warning",
                about=host,
            )


def _connect_problem(context: PreflightContext, host: str, port: int) -> str:
    """Return why the connection fails, or an empty string if it succeeds."""
    try:
        connections.require_open(context.host, host, port, CONNECT_TIMEOUT)
    except TimeoutError:
        return "timed out, probably filtered"
    except OSError as error:
        return (error.strerror or str(error)).lower()
    return ""


@on_member("adapt")
def machine_ids(context: PreflightContext) -> Iterable[Finding]:
    """Check for cloned machine ids. A clone that already is a Node (in an adopted cluster) only warns."""
    facts = context.facts
    clones = [
        peer.name for peer in _others(context) if facts.machine_id and peer.machine_id == facts.machine_id
    ]
    if not clones or context.cluster is None:
        return
    own = own_node.find(context.cluster.peers, facts) if facts.joined else None
    is_member = own is not None and own.name == context.node.name
    yield Finding(
        "DuplicateMachineID",
        f"{shortened(clones)} {'has' if len(clones) == 1 else 'have'} the same /etc/machine-id, because one "
        "machine was cloned from the other"
        + ("" if is_member else ": their pods would get the same addresses"),
        "rm -f /etc/machine-id /var/lib/dbus/machine-id; systemd-machine-id-setup; reboot",
        "warning" if is_member else "error",
    )


@on_member("same")
def product_uuids(context: PreflightContext) -> Iterable[Finding]:
    own = context.text("/sys/class/dmi/id/product_uuid").strip().lower()
    for peer in _others(context):
        if own and peer.product_uuid.lower() == own:
            yield Finding(
                "DuplicateProductUUID",
                f"{peer.name} has the same product_uuid {own}: the virtual machine was cloned with it",
                "set a new UUID for this virtual machine in the hypervisor",
                "warning",
            )


@on_member("same")
def addresses(context: PreflightContext) -> Iterable[Finding]:
    """Check for duplicate addresses. The other machine may only be powered off, so it is not replaced."""
    hint = "set the address at which other machines reach this one: --apiserver-advertise-address"
    is_node = context.cluster is not None and bool(context.cluster.control_planes)
    for peer in _others(context):
        if context.node.address in peer.addresses:
            command = f"`sudo kubeboot node remove {arg(member_names.of_node(peer.name))}` on a control plane"
            yield Finding(
                "DuplicateAddress",
                f"{peer.name} has the same address {context.node.address}, which may be the hypervisor's NAT",
                f"{hint}; if {peer.name} no longer exists, {command} first" if is_node else hint,
            )


@on_member("skip")
def networks(context: PreflightContext) -> Iterable[Finding]:
    servers = context.cluster.control_planes if context.cluster else ()
    return find_mixed_networks(context.node, context.host, (host for host, _ in servers))


def find_mixed_networks(node: NodeSettings, view: HostView, servers: Iterable[str]) -> Iterable[Finding]:
    """Warn about a mix of private and public addresses. It works only where both are routed without NAT."""
    own = node.address
    hosts = [host for host in servers if pki_addresses.is_ip(host) and (":" in host) == (":" in own)]
    if not (node.is_node and hosts) or _scope(own) in map(_scope, hosts):
        return
    source = view.route_source(hosts[0])
    yield Finding(
        "MixedNetworks",
        f"this machine would use the {_scope(own)} address {own}, but the control plane uses the "
        f"{_scope(hosts[0])} address {hosts[0]}; most providers drop pod traffic between such addresses",
        f"use the control plane's network with --apiserver-advertise-address {arg(source)}"
        if source and _scope(source) != _scope(own)
        else "unless these networks are routed without NAT, connect all machines to one network or VPN",
        "warning",
        node.name,
    )


def _scope(address: str) -> str:
    ip = ipaddress.ip_address(address)
    return "private" if any(ip in ipaddress.ip_network(each) for each in _PRIVATE_RANGES) else "public"


def _others(context: PreflightContext) -> tuple[NodeInfo, ...]:
    peers = context.cluster.peers if context.cluster else ()
    return tuple(peer for peer in peers if peer.name != context.node.name)


@on_member("same")
def skew(context: PreflightContext) -> Iterable[Finding]:
    server = versions.parse(context.cluster.version) if context.cluster else None
    kubelet = versions.parse(context.spec.kubernetes_version)
    problem = versions.kubelet_skew(server, kubelet) if server and kubelet else None
    if problem:
        yield Finding(
            "VersionSkew",
            problem,
            f"use kubeboot and a bundle for {server}, or upgrade the control plane",
        )


@on_member("skip")
def even(context: PreflightContext) -> Iterable[Finding]:
    """Warn about an even number of etcd members, which tolerates no more failures than one member fewer.

    Dedicated etcd machines are not Nodes, so they cannot be counted here.
    """
    others = [peer for peer in _others(context) if peer.control_plane]
    if context.runs_etcd and context.node.role != "etcd" and others and len(others) % 2:
        yield Finding(
            "EvenControlPlanes",
            f"with this machine, the cluster has {len(others) + 1} control planes and tolerates the loss of "
            f"{len(others) // 2}, which is no more than with {len(others)}",
            "add one more control plane afterwards, so that the number is odd",
            "warning",
        )


CLONE_CHECKS: tuple[Check, ...] = (clock, machine_ids, addresses)
"""Checks that compare two new machines before the cluster exists."""
CHECKS: tuple[Check, ...] = (
    clock, reachable, machine_ids, product_uuids, addresses, networks, skew, even,
)  # fmt: skip
