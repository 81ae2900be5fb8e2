"""Checks that the nftables tables that protect this Node are in effect."""

from __future__ import annotations

from collections.abc import Iterable

from kubeboot.base.quoting import arg
from kubeboot.components.network import firewall
from kubeboot.components.network.restricted_ports import TABLE, UNIT
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects.cluster import without_images
from kubeboot.operations.doctor.context import RERUN_COMMANDS, DoctorContext
from kubeboot.preflight.model import Finding

_NODE_SETS = ("nodes4", "nodes6")
_TUNNEL_ADDRESSES = ("flannel.alpha.coreos.com/public-ip", "flannel.alpha.coreos.com/public-ipv6")


def restricted_ports(context: DoctorContext) -> Iterable[Finding]:
    """Check that the table for `networking.restrictPorts` exists, and that its service keeps it current."""
    if not context.spec.networking.restrict_ports:
        return
    unit, table = context.host.unit(UNIT), f"the nftables table {' '.join(TABLE)}"
    hint = (
        f"journalctl -n 20 -u {UNIT}; sudo systemctl restart {UNIT}" if unit.loaded else context.rerun_command
    )
    if TABLE not in context.host.nft_tables():
        yield Finding(
            "RestrictedPorts", f"{table} is missing, so the internal ports are not restricted", hint
        )
    elif unit.active != "active":
        message = f"{UNIT} is {unit.active}, so {table} does not follow Nodes that join, move or leave"
        yield Finding("RestrictedPorts", message, hint)
    else:
        yield from _former_nodes(context)


def _former_nodes(context: DoctorContext) -> Iterable[Finding]:
    """Report admitted addresses without a Node. flannel misses a removal that happens while it is down."""
    admitted = {address for name in _NODE_SETS for address in context.host.nft_set(*TABLE, name)}
    if admitted <= _addresses(context.nodes):
        return
    nodes = context.list_objects("Node", keep=without_images)  # A kubelet may see only its own Node.
    for address in sorted(admitted - _addresses(nodes)) if nodes else ():
        entry = arg(f"dev flannel.* dst {arg(address)} ", own=True)
        yield Finding(
            f"RestrictedPorts-{address}",
            f"the internal ports still accept {address}, which is not the address of any Node",
            f"bridge fdb show | grep {entry} | xargs -rL1 sudo bridge fdb del; sudo systemctl restart {UNIT}",
            "warning",
        )


def _addresses(nodes: Iterable[Object]) -> set[str]:
    found: set[str] = set()
    for node in nodes:
        annotations = node["metadata"].get("annotations", {})
        found.update(annotations[key] for key in _TUNNEL_ADDRESSES if key in annotations)
        found.update(each["address"] for each in node.get("status", {}).get("addresses", ()))
    return found


def bypassed_tables(context: DoctorContext) -> Iterable[Finding]:
    """Check for an outdated firewall script. `up` does not replace one from `join --open-firewall`."""
    if tables := ", ".join(firewall.find_bypassed(context.host)):
        is_command = context.rerun_command == RERUN_COMMANDS["init"]
        flag = " --open-firewall" if is_command else " (add --open-firewall to the join command)"
        yield Finding(
            "FirewallBypass",
            f"an outdated firewall script accepts packets ahead of the rules in {tables}, "
            "so those rules do not protect this machine's ports",
            context.rerun_command + ("" if context.spec.open_firewall else flag),
        )
