"""The checks that `up` performs on machines whose address has changed before it corrects the cluster."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping

from kubeboot.base import errors
from kubeboot.cluster.setup import existing_settings, moved_machine
from kubeboot.components.etcd import joining_member
from kubeboot.components.node.servers import without_others
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import StepFinished
from kubeboot.fleet.access.connect import Connector
from kubeboot.fleet.discovery import machine_state, members
from kubeboot.fleet.discovery.discover import Cluster, Discovery
from kubeboot.fleet.runs.tasks import Task
from kubeboot.host import batch_reads, model
from kubeboot.inventory.model import Inventory
from kubeboot.kube.objects import own_node
from kubeboot.pki import addresses


def current_addresses(existing: ClusterSpec, found: Discovery) -> Mapping[str, str]:
    """Map former control plane addresses, and an endpoint that no Node has, to the current addresses."""
    lead, nodes = found.lead, found.cluster.surroundings.peers if found.cluster else ()
    server = addresses.host_of(existing.control_plane_endpoint or "")
    others = own_node.others(nodes, lead.facts)
    if server in found.moved or not addresses.is_ip(server) or any(server in n.addresses for n in others):
        return found.moved
    view = lead.view()
    former = batch_reads.fetch_and_read(
        view, lambda: existing_settings.former_addresses(view, lead.facts, nodes)
    )
    former = without_others(former, found.cluster.api, others) if found.cluster else former
    return dict.fromkeys(former, machine_state.address_of(lead))


def require_original(task: Task, cluster: Cluster) -> None:
    """Raise Occupied if the machine is a clone of one that is still running."""
    authority = cluster.shared_files["ca.crt"]
    moved_machine.require_original(task.machine.host, task.on, task.former_addresses, authority)


def after_move(task: Task, cluster: Cluster, inventory: Inventory, connector: Connector) -> Cluster:
    """Return the cluster for preflight. A Node that claims the address counts only if its machine has it."""
    address, peers = task.node.address if task.node else "", cluster.surroundings.peers
    owners = {peer.name for peer in peers if address in peer.addresses} - {task.on}
    reached = connector.connect_all(m for m in inventory.machines if members.node_name(m) in owners).machines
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
    """Raise Occupied if the etcd member cannot move to its new address, before any earlier step runs."""
    for step in steps:
        if step.step == joining_member.LEARNER and step.state == "blocked":
            raise errors.Occupied(
                f"{step.summary}; nothing was changed",
                hint="run `sudo kubeboot etcd status` on a control plane to see each member's address; "
                "correct or remove the other machine first",
                reason=step.reason,
            )
