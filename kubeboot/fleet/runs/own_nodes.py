"""Keeps a worker from obtaining another Node's certificate by reporting that Node's name and machine ID."""

from __future__ import annotations

from kubeboot import errors
from kubeboot.components.kubelet import certificate
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import members
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.pki import inspect, possession


def require_own(machine: ConnectedMachine, cluster: Cluster) -> None:
    """Raise Occupied unless the inventory or the kubelet's key confirms the Node that a worker claims."""
    node, entry = cluster.node_of(machine.facts), machine.entry
    if node is None or machine.role != "worker" or node.name == members.node_name(entry):
        return
    if not node.control_plane and not set(node.addresses).isdisjoint(members.listed_addresses(entry)):
        return
    own = machine.view().read(certificate.CURRENT_LINK) or b""
    if inspect.node_name(own) == node.name and possession.owned_certificate(
        own, own, cluster.known.authority
    ):
        return
    if not node.control_plane and node.name == entry.member_name:
        return
    raise errors.Occupied(
        f"{machine.name} reports that it is Node {node.name}, but does not have that Node's key",
        hint=f"if it is that Node, give it the name {node.name} in your list of machines; otherwise it is a "
        "clone or has been tampered with, so reinstall it",
        reason="KB_NODE_NAME_TAKEN",
    )
