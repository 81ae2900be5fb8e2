"""Machines that have got another address: what `up` must know of them before it corrects the cluster."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping

from kubeboot import errors
from kubeboot.actions.setup import existing_settings, moved_machine
from kubeboot.components.etcd import joining_member
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import StepFinished
from kubeboot.fleet.access.connect import Connector
from kubeboot.fleet.discovery import machine_state
from kubeboot.fleet.discovery.discover import Cluster, Discovery
from kubeboot.fleet.runs.tasks import Task
from kubeboot.fleet.up import remove
from kubeboot.host import batch_reads, model
from kubeboot.inventory.model import Inventory
from kubeboot.kube.objects import own_node
from kubeboot.pki import addresses


def current_addresses(existing: ClusterSpec, found: Discovery) -> Mapping[str, str]:
    """The current addresses of control planes by their former ones, and by an endpoint that is nobody's."""
    lead, nodes = found.lead, found.cluster.surroundings.peers if found.cluster else ()
    server = addresses.host_of(existing.control_plane_endpoint or "")
    others = own_node.others(nodes, lead.facts)
    if server in found.moved or not addresses.is_ip(server) or any(server in n.addresses for n in others):
        return found.moved
    view = lead.view()
    former = batch_reads.fetch_and_read(
        view, lambda: existing_settings.former_addresses(view, lead.facts, nodes)
    )
    return dict.fromkeys(former, machine_state.address_of(lead))


def require_possible(task: Task, cluster: Cluster, inventory: Inventory, connector: Connector) -> Cluster:
    """Occupied if the machine is a copy of one that still runs.

    Returns the cluster for its preflight: Nodes that claim its address count only if their machines have it.
    """
    authority = cluster.shared_files["ca.crt"]
    moved_machine.require_original(task.machine.host, task.on, task.former_addresses, authority)
    address, peers = task.node.address if task.node else "", cluster.surroundings.peers
    owners = {peer.name for peer in peers if address in peer.addresses} - {task.on}
    reached = connector.connect_all(m for m in inventory.machines if remove.node_name(m) in owners).machines
    elsewhere = [
        cluster.node_of(machine.facts)
        for machine in reached
        if address not in model.machine_addresses(machine.facts)
    ]
    claims = tuple(dataclasses.replace(p, addresses=()) if p in elsewhere else p for p in peers)
    servers = tuple(s for s in cluster.surroundings.control_planes if s[0] not in task.former_addresses)
    surroundings = dataclasses.replace(cluster.surroundings, peers=claims, control_planes=servers)
    return dataclasses.replace(cluster, surroundings=surroundings)


def require_no_conflict(steps: Iterable[StepFinished]) -> None:
    """Occupied if etcd cannot have the machine's member at its new address; earlier steps must not run."""
    for step in steps:
        if step.step == joining_member.LEARNER and step.state == "blocked":
            raise errors.Occupied(
                f"{step.summary}; nothing was changed",
                hint="`sudo kubeboot etcd status` on a control plane shows where each member is; correct or "
                "remove the other machine first",
                reason=step.reason,
            )
