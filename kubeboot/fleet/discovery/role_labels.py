"""Finds the Nodes that have the control plane's label, although their machines are not control planes."""

from __future__ import annotations

from kubeboot import unknown
from kubeboot.engine.events import Emit, Notice
from kubeboot.fleet.access import discovered
from kubeboot.fleet.access.connect import Connector
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import members
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.inventory.model import Inventory, Machine
from kubeboot.kube.objects.cluster import CONTROL_PLANE_LABEL, NodeInfo


def verify(cluster: Cluster, inventory: Inventory, connector: Connector, emit: Emit) -> Cluster:
    """Return the cluster without the label of each listed worker that nothing else shows to be a server."""
    planes = {members.recorded_name(each) for each in inventory.with_role("control_plane")}
    suspects = {
        node: machine
        for node in cluster.surroundings.peers
        if node.control_plane and node.name not in planes and node != cluster.node_of(cluster.lead.facts)
        for machine in inventory.with_role("worker")
        if node.name == members.recorded_name(machine)
        or not set(node.addresses).isdisjoint(members.listed_addresses(machine))
    }
    reached = {each.name: each for each in connector.connect_all(suspects.values()).machines}
    names = [n.name for n, m in suspects.items() if not _is_server(cluster, n, m, reached.get(m.name))]
    for name in names:
        text = f"Node {name} has the label {CONTROL_PLANE_LABEL}, but is treated as the worker that it is"
        emit(Notice("warning", f"{text}; find out who has set the label, which `kubeboot up` removes"))
    return cluster.with_mislabelled(frozenset(names)) if names else cluster


def _is_server(cluster: Cluster, node: NodeInfo, machine: Machine, reached: ConnectedMachine | None) -> bool:
    """A control plane that is lost or reinstalled is known only from records that no worker can write."""
    if reached is not None:
        if discovered.read_trust(cluster.lead.view(), cluster.known).has_control_plane_key(reached.view()):
            return True
        is_same = cluster.node_of(reached.facts) == node and node.name == members.recorded_name(machine)
        if is_same and discovered.reported_role(reached.view()) == "worker":
            return False
    for stored in members.read_stored(cluster.api):
        if stored.role == "control_plane" and members.recorded_name(stored) == node.name:
            return stored.node_uid in ("", node.uid)
    if any(address in members.listed_addresses(machine) for address, _ in cluster.facts.control_planes):
        return True
    if cluster.facts.spec.etcd.external is not None:
        return False
    listed = unknown.attempt(cluster.access(cluster.lead.name).etcd.members)
    return not isinstance(listed, unknown.Unknown) and any(each.name == node.name for each in listed)
