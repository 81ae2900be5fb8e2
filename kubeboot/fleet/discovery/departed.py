"""Finds the machines that left the inventory or the control plane, and their Nodes."""

from __future__ import annotations

import dataclasses
import ipaddress
from collections.abc import Iterable

from kubeboot.base import errors
from kubeboot.cluster.machine import affiliation, membership
from kubeboot.config import syntax
from kubeboot.config.node import NODE_ROLES
from kubeboot.fleet.access.connect import Connector
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import discover, members, record
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.discovery.members import Members
from kubeboot.fleet.discovery.members import node_name as node_name
from kubeboot.host import model
from kubeboot.inventory.ansible import NODE_NAME_VARIABLE
from kubeboot.inventory.model import Inventory, Machine, inventory_error
from kubeboot.kube.objects import cluster as kube_cluster


class UnknownNode(errors.KubebootError):
    """Several Nodes, or none, may be that of a machine which has left the inventory."""

    reason = "KB_WHICH_NODE"


def find_removed(
    cluster: Cluster, found: Members, inventory: Inventory, connector: Connector
) -> tuple[Machine, ...]:
    """Return the machines that an earlier run stored in the cluster and that left the inventory.

    Nothing remains to be removed of a machine whose place another member has taken.
    """
    if inventory.is_from_cluster:
        return ()
    names = {machine.name for machine in inventory.machines}
    stored = [_identified(m, found) for m in found.stored if m.name not in names and not found.successor(m)]
    left = not_in_inventory(cluster, stored, inventory)
    left = _without_moved(found, left, inventory, connector) if left else ()
    removed = tuple(m for m in stored if m in left or _is_replaced(cluster, m, inventory, connector))
    if removed:
        _require_own_inventory(cluster, inventory.machines, connector)
    return tuple(record.with_common_ssh_options(machine, inventory) for machine in removed)


def _identified(stored: Machine, found: Members) -> Machine:
    """Add the name under which the cluster knows the machine, if its identity is certain."""
    if stored.name in found.removed:
        return dataclasses.replace(stored, member_name=members.recorded_name(stored))
    member = found.of_stored.get(stored.name)
    return dataclasses.replace(stored, member_name=member.name) if member and stored.machine_id else stored


def _require_own_inventory(cluster: Cluster, machines: Iterable[Machine], connector: Connector) -> None:
    """Remove nothing on the basis of another cluster's inventory, whose control plane has been reused."""
    discover.require_one_cluster(connector.connect_all(machines).machines, cluster.known)


def _without_moved(
    found: Members, left: Iterable[Machine], inventory: Inventory, connector: Connector
) -> tuple[Machine, ...]:
    """Drop the machines that are still in the inventory under another name and address (by machine ID)."""
    known = {machine.name for machine in found.stored}
    reached = connector.connect_all(m for m in inventory.machines if m.name not in known).machines
    matches = ((found.identify(each.entry, each.facts), each.facts) for each in reached)
    present = {member for member, facts in matches if member and member.machine_id in ("", facts.machine_id)}
    return tuple(machine for machine in left if found.of_stored.get(machine.name) not in present)


def _is_replaced(cluster: Cluster, machine: Machine, inventory: Inventory, connector: Connector) -> bool:
    """Return whether the inventory has a different machine (by machine ID) at this machine's address."""
    node = _node_by_name(cluster, machine)
    machine_id = node.machine_id if node else machine.machine_id if machine.role == "etcd" else ""
    if not machine_id:
        return False
    own = _addresses(cluster, machine)
    successors = [each for each in inventory.machines if not own.isdisjoint(_addresses(cluster, each))]
    reached = connector.connect_all(successors).machines
    return bool(reached) and all(each.facts.machine_id != machine_id for each in reached)


def find_demoted(
    cluster: Cluster, found: Members, machines: Iterable[Machine], connector: Connector
) -> tuple[Machine, ...]:
    """Return the machines that are control planes but have another role in the inventory.

    A machine that matches a control plane only by address is contacted to check its identity. So is one that
    has been removed, because an interrupted demotion may not have reset it.
    """
    planes = [peer for peer in cluster.surroundings.peers if peer.control_plane]
    names, others = {peer.name for peer in planes}, [m for m in machines if m.role != "control_plane"]
    at_address = [
        m for m in others if any(_share_address(known_addresses(m, None), p.addresses) for p in planes)
    ]
    doubtful = (
        m for m in others if (m in at_address or m.name in found.removed) and node_name(m) not in names
    )
    known = {
        each.name
        for each in connector.connect_all(doubtful).machines
        if cluster.node_of(each.facts) in planes
        or (each.name in found.removed and _has_former_control_plane(cluster, each))
    }
    demoted = tuple(machine for machine in others if node_name(machine) in names or machine.name in known)
    if demoted:
        _require_own_inventory(cluster, others, connector)
    return demoted


def _has_former_control_plane(cluster: Cluster, machine: ConnectedMachine) -> bool:
    view = machine.view()
    member = membership.find(view) if affiliation.classify(view, cluster.known).may_reset else None
    return member is not None and member.role == "control_plane"


def is_still_there(cluster: Cluster, reached: ConnectedMachine, inventory: Inventory) -> bool:
    """Return whether a removed machine's address still leads to it, and not to a machine that must stay."""
    view, stored = reached.view(), reached.entry
    if stored.machine_id not in ("", reached.facts.machine_id):
        return False
    roles = NODE_ROLES if stored.role in NODE_ROLES else (stored.role,)
    if affiliation.read_files(view).role not in (None, *roles):
        return False
    if not affiliation.classify(view, cluster.known).may_reset:
        return False
    own, expected = cluster.node_of(reached.facts), _node_by_name(cluster, stored)
    if own is not None and (
        stored.member_name or (expected and _share_address(own.addresses, expected.addresses))
    ):
        return own == expected
    if own is not None:
        return own == expected or own.name not in {node_name(machine) for machine in inventory.machines}
    return expected is None or expected.machine_id in ("", reached.facts.machine_id)


# Matching Nodes to machines. After a manual `init` or `join`, a Node's name may differ from the inventory's.


def find_node(
    cluster: Cluster, machine: Machine, connected: ConnectedMachine | None
) -> kube_cluster.NodeInfo:
    """Return the machine's Node, or a placeholder with its name and addresses if the Node is gone.

    Raises UnknownNode if in doubt, since a Node with that name may be another machine.
    """
    own = cluster.node_of(connected.facts) if connected else None
    if own is not None:
        return own
    addresses, same_name = known_addresses(machine, connected), _node_by_name(cluster, machine)
    at_address = [peer for peer in cluster.surroundings.peers if _share_address(addresses, peer.addresses)]
    taken = {_normalized(text) for peer in at_address for text in peer.addresses}
    free = tuple(text for text in addresses if text not in taken)
    placeholder = kube_cluster.NodeInfo(members.recorded_name(machine), addresses=free)
    if machine.member_name and not (same_name and same_name.control_plane and is_ready(cluster, same_name)):
        return same_name or placeholder
    silent = [peer for peer in at_address if not is_ready(cluster, peer)]
    if same_name in silent:
        return same_name
    if same_name is None and len(silent) == 1:
        return silent[0]
    if not silent:
        has_address = connected is not None or machine.address is not None
        if same_name is None and has_address:
            return placeholder
        if same_name and (not same_name.addresses or not (has_address or is_ready(cluster, same_name))):
            return same_name
    raise unknown_node(machine, addresses)


def _node_by_name(cluster: Cluster, machine: Machine) -> kube_cluster.NodeInfo | None:
    name = members.recorded_name(machine)
    return next((peer for peer in cluster.surroundings.peers if peer.name == name), None)


def not_in_inventory(
    cluster: Cluster, machines: Iterable[Machine], inventory: Inventory
) -> tuple[Machine, ...]:
    """Return the machines that the inventory lists neither by name nor by address."""
    names = {machine.name for machine in inventory.machines}
    addresses = frozenset[str]().union(*(_addresses(cluster, machine) for machine in inventory.machines))
    return tuple(m for m in machines if m.name not in names and addresses.isdisjoint(_addresses(cluster, m)))


def _addresses(cluster: Cluster, machine: Machine) -> frozenset[str]:
    """Return the machine's known addresses, or if there are none, those of the Node with its name.

    Loopback addresses do not count: several virtual machines may be reached by ports of this computer.
    """
    own = frozenset(
        text for text in known_addresses(machine, None) if not ipaddress.ip_address(text).is_loopback
    )
    name = node_name(machine)
    nodes = (peer for peer in cluster.surroundings.peers if peer.name == name)
    return own or frozenset(_normalized(text) for node in nodes for text in node.addresses)


def require_node_names(
    cluster: Cluster | None, inventory: Inventory, machines: Iterable[Machine], connector: Connector
) -> None:
    """Raise ConfigInvalid (KB_INVENTORY) listing all names that are not valid Node names.

    A machine that is already a Node keeps that Node's name, so its inventory name does not matter.
    """
    problems = {machine: why for machine in machines if (why := syntax.check_subdomain(node_name(machine)))}
    checks = {
        machine: connector.connect_and_read(machine, lambda reached: _is_node(cluster, reached))
        for machine in problems
    }
    lines = [
        f"{machine.name}: `{node_name(machine)}` {problems[machine]}: {_remedy(machine, inventory)}"
        for machine, check in checks.items()
        if not (cluster is not None if check.exception() else check.result())
    ]
    if lines:
        why = "has names that are not valid Node names"
        raise inventory_error(inventory.source, why, "fix what is listed above", "\n".join(lines))


def _is_node(cluster: Cluster | None, machine: ConnectedMachine) -> bool:
    if cluster is not None:
        return cluster.node_of(machine.facts) is not None
    member = membership.find(machine.view())
    return member is not None and member.node is not None


def _remedy(machine: Machine, inventory: Inventory) -> str:
    if inventory.ansible_path and machine.role in NODE_ROLES:
        return f"set {NODE_NAME_VARIABLE} to a valid name for its Node"
    return "give it another name"


def known_addresses(machine: Machine, reached: ConnectedMachine | None) -> tuple[str, ...]:
    """Return all IP addresses of a machine, from the inventory and from the machine if it is connected."""
    own = model.machine_addresses(reached.facts) if reached else ()
    texts = (_normalized(text) for text in (machine.address, machine.access.host, *own) if text)
    return tuple(dict.fromkeys(filter(None, texts)))


def _share_address(own: Iterable[str], others: Iterable[str]) -> bool:
    return not {_normalized(text) for text in others}.isdisjoint(own)


def _normalized(text: str) -> str:
    """Return an IP address in canonical form, or an empty string for a host name."""
    try:
        return str(ipaddress.ip_address(text))
    except ValueError:
        return ""


def is_ready(cluster: Cluster, node: kube_cluster.NodeInfo) -> bool:
    """Return whether the Node is Ready, in which case it is unlikely to be an unreachable machine."""
    return cluster.heartbeats.is_reporting(node.name)


def unknown_node(machine: Machine, addresses: tuple[str, ...]) -> errors.KubebootError:
    """Return the refusal for a machine whose Node is in doubt."""
    where = f" ({', '.join(addresses)})" if addresses else ""
    return UnknownNode(
        f"{machine.name}{where} left the inventory, and its Node cannot be determined; nothing was removed",
        hint="list the Nodes with `kubectl get nodes -o wide` and remove the right one with `kubeboot node"
        " remove node/NAME` on a control plane; `kubectl -n kube-system delete secret kubeboot-fleet` makes"
        " `kubeboot up` forget the machine",
    )
