"""Finds the machines that an inventory lacks while no API server can name them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set

from kubeboot.base import errors
from kubeboot.cluster.machine import cluster_access, endpoint_check
from kubeboot.cluster.machine.affiliation import MachineFiles
from kubeboot.components.etcd import local_member
from kubeboot.components.kubelet import serving
from kubeboot.fleet.access.connect import ConnectResult, map_all
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import departed
from kubeboot.fleet.discovery import members as cluster_members
from kubeboot.fleet.discovery.survey import Survey
from kubeboot.host.api import ConnectionLost
from kubeboot.inventory.model import Inventory
from kubeboot.kube.etcd import stored_api
from kubeboot.kube.objects import cluster as kube_cluster
from kubeboot.pki import addresses

_PREFIX = "/registry/"


def find(
    inventory: Inventory,
    machines: Sequence[ConnectedMachine],
    planes: Sequence[ConnectedMachine],
    files: Mapping[str, MachineFiles],
) -> list[str]:
    """Return the machines that etcd or haproxy names, but the inventory lacks. This needs no API server."""
    reached = {machine.name: machine for machine in machines}
    listed = {
        at for each in inventory.machines for at in departed.known_addresses(each, reached.get(each.name))
    }
    listed |= {name for each in inventory.machines for name in (each.name, cluster_members.node_name(each))}
    survey = Survey(inventory, ConnectResult(tuple(machines), {}))
    verdict = survey.without_api()
    for each in verdict.evidence.unread:
        if each.name in reached and isinstance(each.error, ConnectionLost | errors.TimedOut):
            raise each.error
    current = {each.data.id for each in verdict.lineage.current if each.data}
    members = (each for each in verdict.lineage.known.members if each.id not in current)
    unlisted = [
        each.label for each in members if each.name not in listed and not any(map(each.has_peer, listed))
    ]
    if not any(each.role == "control_plane" for each in verdict.lineage.current):
        # etcd's list is more exact: haproxy keeps a removed server for an hour.
        former = {files[plane.name].own_server for plane in planes}
        servers = {server for plane in planes for server in files[plane.name].servers} - former
        unlisted += sorted({address for address, _ in servers} - listed)
    if verdict.evidence.has_quorum:
        unlisted += _find_running_nodes(reached[verdict.lineage.current[0].name], listed) if current else ()
    return list(dict.fromkeys(unlisted))


def _find_running_nodes(member: ConnectedMachine, listed: Set[str]) -> list[str]:
    """Return the unlisted Nodes in etcd whose kubelets listen. The only API server may just be restarting."""
    own, credentials = (
        local_member.find_member(member.view()),
        cluster_access.read_etcd_credentials(member.view()),
    )
    if own is None:
        return []
    etcd = cluster_access.connect_etcd(
        credentials, (addresses.loopback(own.address),), dialler=member.host.dial
    )
    nodes = stored_api.StoredApi(etcd.read_values(f"{_PREFIX}minions/"), _PREFIX).list("v1", "Node")
    places = {node["metadata"]["name"]: kube_cluster.node_addresses(node) for node in nodes}
    unlisted = {name: own[0] for name, own in places.items() if own and listed.isdisjoint((name, *own))}
    answers = map_all(
        unlisted, lambda address: endpoint_check.is_listening(member.host, address, serving.PORT)
    )
    return [name for name, listens in answers.items() if listens]
