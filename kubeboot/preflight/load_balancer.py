"""Checks the endpoint behind an external load balancer, and the virtual IP."""

from __future__ import annotations

import ipaddress
import socket
from collections.abc import Iterable

from kubeboot.base.quoting import arg
from kubeboot.config import endpoint
from kubeboot.config.node import Role
from kubeboot.config.spec import ClusterSpec
from kubeboot.pki import addresses
from kubeboot.preflight.model import CONNECT_TIMEOUT, Check, Finding, Level, PreflightContext, on_member
from kubeboot.steps import connections

_ARP_TIMEOUT = 1.0
"""Seconds; long enough for an ARP reply."""
_ARP_TABLE = "/proc/net/arp"
_ARP_COMPLETE = 0x2
_ARP_EXPIRY, _ARP_PROBES = 60, 15
"""Seconds. Linux trusts a reply for up to 45 s. The next packet then starts probes, which take 8 s."""


@on_member("same")
def leads(context: PreflightContext) -> Iterable[Finding]:
    """Check the endpoint that kubelets use if they have no local haproxy. It may be down before `init`."""
    spec, role = context.spec, context.node.role
    if endpoint.runs_haproxy(spec, "worker") or role == "load_balancer":
        return
    address = endpoint.control_plane_endpoint(spec, context.node.address)
    host, port = addresses.split(address, endpoint.default_port(spec))
    problem, is_unresolved = _connect_problem(context, host, port, CONNECT_TIMEOUT)
    level: Level = "error" if context.cluster is not None and role == "worker" else "warning"
    if problem and (is_unresolved or context.cluster is not None):
        yield Finding(
            "EndpointUnknown" if is_unresolved else "EndpointUnreachable",
            f"the control plane endpoint {address} {problem}, and joining machines depend on it",
            f"check the name: getent hosts {arg(host)}"
            if is_unresolved
            else f"check that the load balancer at {address} is running and its TCP port is open",
            level,
            about=host,
        )


def _connect_problem(context: PreflightContext, host: str, port: int, timeout: float) -> tuple[str, bool]:
    """Return the problem (empty if the connection succeeds), and whether name resolution failed."""
    try:
        connections.require_open(context.host, host, port, timeout)
    except socket.gaierror:
        return "cannot be resolved on this machine", True
    except TimeoutError:
        return "does not respond", False
    except OSError as error:
        return f"cannot be reached: {(error.strerror or str(error)).lower()}", False
    return "", False


@on_member("adapt")
def virtual_place(context: PreflightContext) -> Iterable[Finding]:
    """Check that the virtual IP is in this machine's network and differs from the machine's address."""
    virtual, own = _virtual_ip(context), context.node.address
    if not virtual:
        return
    if virtual == own:
        yield Finding(
            "VirtualIPOwn",
            f"the virtual IP {virtual} is this machine's own address",
            "set loadBalancer.virtualIP.address to an address that no machine uses",
        )
    elif not _is_in_own_network(context, virtual):
        yield Finding(
            "VirtualIPNetwork",
            f"the virtual IP {virtual} is not in the network of {own} on {context.node.interface or '?'}",
            "set loadBalancer.virtualIP.address to an address in that network, or choose another address of "
            "this machine with --apiserver-advertise-address",
        )
    yield from missing_peer(context.spec, context.node.role, own)


def missing_peer(spec: ClusterSpec, role: Role, own: str) -> Iterable[Finding]:
    """Report the address of a machine that runs keepalived, if the unicast peers lack it."""
    settings = spec.load_balancer.virtual_ip
    if settings and settings.peers and own not in settings.peers and endpoint.runs_keepalived(spec, role):
        yield Finding(
            "VirtualIPPeers",
            f"{own} is not in loadBalancer.virtualIP.peers ({', '.join(settings.peers)}), so this machine "
            "would miss VRRP messages, and two machines would hold the virtual IP",
            "list all machines before you create the cluster, or no peers if the network supports multicast",
            member_hint=f"add {own} to loadBalancer.virtualIP.peers, and run `kubeboot up`",
        )


@on_member("skip")
def virtual_taken(context: PreflightContext) -> Iterable[Finding]:
    """Check that the virtual IP of a new cluster is unused. ARP works even behind a firewall."""
    virtual = _virtual_ip(context)
    if not virtual or context.cluster is not None or not _is_in_own_network(context, virtual):
        return
    is_taken, mac = _replies(context, virtual), _find_mac(context, virtual)
    if is_taken is None:
        yield Finding(
            "VirtualIPTaken",
            f"the ARP table lists {mac} for the virtual IP {virtual}, and whether that machine still uses it "
            "could not be checked",
            f"run `ip neighbour del {arg(virtual)} dev {arg(context.node.interface)}` to check it again",
            "warning",
        )
    elif is_taken:
        yield Finding(
            "VirtualIPTaken",
            f"the virtual IP {virtual} is already in use{f' by {mac}' if mac else ''}",
            "set loadBalancer.virtualIP.address to a free address",
        )


def _replies(context: PreflightContext, address: str) -> bool | None:
    """Return whether a machine replies at this address now, or None if that is unknown."""
    for seconds in (_ARP_EXPIRY, _ARP_PROBES):
        try:
            context.host.dial(address, context.spec.load_balancer.port, _ARP_TIMEOUT).close()
        except ConnectionRefusedError:
            return bool(_find_mac(context, address))
        except OSError:
            replies = bool(_find_mac(context, address)) and context.host.neighbour_replies(address, seconds)
            if replies is not None:
                return replies
        else:
            return True
    return None


def _virtual_ip(context: PreflightContext) -> str:
    """Return the virtual IP, or an empty string if this machine does not run keepalived."""
    runs_keepalived = endpoint.runs_keepalived(context.spec, context.node.role)
    return endpoint.virtual_ip(context.spec) if runs_keepalived else ""


def _is_in_own_network(context: PreflightContext, address: str) -> bool:
    nics = (nic for nic in context.facts.nics if nic.name == context.node.interface)
    interfaces = [ipaddress.ip_interface(own) for nic in nics for own in nic.addresses]
    networks = [interface.network for interface in interfaces if str(interface.ip) == context.node.address]
    return any(ipaddress.ip_address(address) in network for network in networks)


def _find_mac(context: PreflightContext, address: str) -> str:
    """Return the MAC address that the ARP table lists for an IP address, or an empty string."""
    rows = (line.split() for line in context.text(_ARP_TABLE).splitlines()[1:])
    return next((row[3] for row in rows if row[0] == address and int(row[2], 16) & _ARP_COMPLETE), "")


CHECKS: tuple[Check, ...] = (leads, virtual_place, virtual_taken)
