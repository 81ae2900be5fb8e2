"""Finds packet sockets that make the kernel drop packets instead of passing them to the policy agent.

Since Linux 6.15, a socket for one protocol gets a packet after the IP stack, which therefore works on a copy.
If the packet came through a bridge, both share a new conntrack entry, and nfnetlink_queue drops such packets.
"""

from __future__ import annotations

from collections.abc import Iterable

from kubeboot.components.network import network_policies
from kubeboot.config.versions import numbers
from kubeboot.operations.doctor.context import DoctorContext
from kubeboot.preflight.model import Finding

NAME = "PolicyPacketSocket"
SOCKETS = "/proc/net/packet"
_FIRST_KERNEL = (6, 15)
_ETHER_TYPES = {"IPv4": "0800", "IPv6": "86dd"}
_ALL_LINKS = "0"


def packet_sockets(context: DoctorContext) -> Iterable[Finding]:
    networking, host = context.spec.networking, context.host
    if not (networking.traits.uses_bridge and network_policies.is_used(context.spec)):
        return
    bound = {
        tuple(line.split()[3:5]) for line in (host.read(SOCKETS) or b"").decode(errors="replace").splitlines()
    }
    families = ("IPv6" if ":" in each else "IPv4" for each in networking.pod_ranges)
    affected = " and ".join(each for each in families if (_ETHER_TYPES[each], _ALL_LINKS) in bound)
    if affected and numbers(host.facts().kernel) >= _FIRST_KERNEL:
        yield Finding(
            NAME,
            f"a program has a packet socket for {affected} on all interfaces, so with this kernel, pods "
            f"that a NetworkPolicy selects cannot open {affected} connections to other machines",
            "run such pods on other Nodes, or stop the program that `sudo ss -0p` names; keepalived needs "
            "its socket for an IPv6 virtual IP, which dedicated load balancers can hold instead",
            "warning",
        )
