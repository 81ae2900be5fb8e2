"""Checks that a listed worker or load balancer is the member for which it would get credentials."""

from __future__ import annotations

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.cluster.machine import affiliation
from kubeboot.components.kubelet import certificate, kubeconfig
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import members
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.host.api import HostView
from kubeboot.kube.objects import member_names
from kubeboot.pki import inspect, possession
from kubeboot.pki.kubeconfig import decode_or_none


def require_own(machine: ConnectedMachine, cluster: Cluster, *, has_own_name: bool) -> None:
    """Raise Occupied unless the inventory or the kubelet's key confirms the Node that a worker reports."""
    node, entry = cluster.node_of(machine.facts), machine.entry
    if node is None or machine.role != "worker" or (has_own_name and node.name == members.node_name(entry)):
        return
    is_at_address = not set(node.addresses).isdisjoint(members.listed_addresses(entry))
    if not node.control_plane and (is_at_address or node.name == entry.member_name):
        return
    if not _has_key(machine.view(), node.name, cluster.known.authority):
        raise errors.Occupied(
            f"{machine.name} reports that it is Node {node.name}, but does not have that Node's key",
            hint=f"if it is that Node, give it the name {node.name} in --config FILE or -i INVENTORY; "
            "otherwise it is a clone or has been tampered with, so reinstall it",
            reason="KB_NODE_NAME_TAKEN",
        )


def _has_key(host: HostView, node: str, authority: bytes) -> bool:
    """Another installer may have embedded the certificate in the kubelet's kubeconfig."""
    current, config = host.read(certificate.CURRENT_LINK) or b"", decode_or_none(host.read(kubeconfig.PATH))
    pairs = ((current, current), *(((config.certificate, config.key),) if config else ()))
    return any(
        inspect.node_name(chain) == node and possession.owned_certificate(chain, key, authority)
        for chain, key in pairs
    )


def require_not_reset(machine: ConnectedMachine) -> None:
    """Raise Occupied for a stored load balancer that was reset: a join token can erase the record of that."""
    is_stored = machine.entry.machine_id and machine.entry.machine_id == machine.facts.machine_id
    if machine.role == "load_balancer" and is_stored and affiliation.read_files(machine.view()).is_empty:
        exact = member_names.of_load_balancer(
            next(iter(members.listed_addresses(machine.entry)), machine.name)
        )
        raise errors.Occupied(
            f"{machine.name} was reset, although the cluster lists it as a load balancer",
            hint="to set it up again, list it in --config FILE or -i INVENTORY; otherwise run "
            f"`sudo kubeboot node remove {arg(exact)}` on a control plane",
            reason="KB_MEMBER",
        )
