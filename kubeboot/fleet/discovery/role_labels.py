"""Finds the Nodes that have the control plane's label, although their machines are not control planes."""

from __future__ import annotations

from kubeboot.base import errors, unknown
from kubeboot.base.quoting import arg
from kubeboot.engine.events import Emit, Notice
from kubeboot.fleet.access import discovered
from kubeboot.fleet.access.connect import Connector
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import members
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.inventory.model import Inventory, Machine
from kubeboot.kube.objects.cluster import CONTROL_PLANE_LABEL, NodeInfo


def verify(
    cluster: Cluster, inventory: Inventory, connector: Connector, emit: Emit, *, has_own_names: bool
) -> Cluster:
    """Return the cluster without the label of each listed worker that nothing else shows to be a server.

    `has_own_names`: the user has named the machines, so a worker with a control plane's name replaces it.
    """
    planes = {members.recorded_name(each) for each in inventory.with_role("control_plane")}
    suspects = {
        node: machine
        for node in cluster.surroundings.peers
        if node.control_plane
        for machine in inventory.with_role("worker")
        if node.name == members.recorded_name(machine)
        or not set(node.addresses).isdisjoint(members.listed_addresses(machine))
    }
    connected = {each.name: each for each in connector.connect_all(suspects.values()).machines}
    names = []
    for node, machine in suspects.items():
        reached = connected.get(machine.name)
        if reached and _has_keys(cluster, reached):
            continue
        if node.name == members.node_name(machine):
            is_claimed = isinstance(machine, discovered.OnProbation) or not has_own_names
        else:
            is_claimed = reached is not None and cluster.node_of(reached.facts) == node
        is_listed = node.name in planes or node == cluster.node_of(cluster.lead.facts)
        if not (is_listed or _is_recorded(cluster, node, machine, reached)):
            names.append(node.name)
        elif is_claimed:
            raise _name_taken(node, machine)
    for name in names:
        text = f"Node {name} has the label {CONTROL_PLANE_LABEL}, but is treated as the worker that it is"
        emit(Notice("warning", f"{text}; find out who has set the label, which `kubeboot up` removes"))
    return cluster.with_mislabelled(frozenset(names)) if names else cluster


def _has_keys(cluster: Cluster, machine: ConnectedMachine) -> bool:
    return discovered.read_trust(cluster.lead.view(), cluster.known).has_control_plane_key(machine.view())


def _is_recorded(
    cluster: Cluster, node: NodeInfo, machine: Machine, reached: ConnectedMachine | None
) -> bool:
    """A control plane that is lost or reinstalled is known only from records that no worker can write."""
    stored = (each for each in members.read_stored(cluster.api) if each.role == "control_plane")
    uids = {each.node_uid for each in stored if members.recorded_name(each) == node.name}
    # An entry without a UID may be that of a removed control plane.
    if node.uid in uids or ("" in uids and not (reached and reached.facts.joined)):
        return True
    if any(address in members.listed_addresses(machine) for address, _ in cluster.facts.control_planes):
        return True
    if cluster.facts.spec.etcd.external is not None:
        return False
    listed = unknown.attempt(cluster.access(cluster.lead.name).etcd.members)
    return not isinstance(listed, unknown.Unknown) and any(each.name == node.name for each in listed)


def _name_taken(node: NodeInfo, machine: Machine) -> errors.Occupied:
    return errors.Occupied(
        f"the machine at {machine.access.host or machine.name} uses the name of the control plane "
        f"{node.name}, but has none of its keys; nothing was changed",
        hint=f"if that control plane is gone, run `sudo kubeboot node remove {arg(node.name)} --force` on "
        "another one; otherwise reinstall the machine, and delete the join tokens with "
        "`kubeboot token delete`",
        reason="KB_NODE_NAME_TAKEN",
    )
