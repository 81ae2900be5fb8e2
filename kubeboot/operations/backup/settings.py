"""The settings of a restored cluster: the user's request on top of those in the backup."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping

from kubeboot.base import errors
from kubeboot.base.paths import POOL_RECORD
from kubeboot.cluster.setup import endpoint_network
from kubeboot.config import endpoint, own_address, stored_pools
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec, Placement
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import record
from kubeboot.fleet.runs import contradictions
from kubeboot.fleet.runs.request import Request
from kubeboot.inventory.model import Inventory
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.operations.backup.contents import Backup
from kubeboot.pki import addresses
from kubeboot.plans import settings, up


def require_same_placement(inventory: Inventory, backup: Backup) -> None:
    """Raise ConfigInvalid if the inventory would move etcd off the control planes."""
    if inventory.with_role("etcd") and backup.spec.etcd.external is None:
        raise errors.ConfigInvalid(
            "the inventory has etcd machines, but the backup's cluster runs etcd on its control planes",
            hint="remove those machines from the group etcd",
            reason="KB_FLEET_ROLE",
        )


def locate(machine: ConnectedMachine, backup: Backup, requested: ClusterSpec) -> NodeSettings:
    """Return the name and the address that a new machine will have."""
    spec = up.machine_spec(backup.spec, machine.entry)
    address = endpoint_network.find_address(spec, machine.host, machine.facts, requested=requested)
    return settings.resolve_machine(spec, settings.Machine(machine.facts, machine.role, None, address))[1]


def resolve(request: Request, backup: Backup, control_planes: tuple[str, ...]) -> ClusterSpec:
    """Return the settings, or raise ConfigInvalid. `control_planes` are the new addresses, the lead's first.

    An endpoint that is the address of a lost control plane or load balancer moves to its successor.
    """
    options, stored = request.options, backup.spec
    host, port = addresses.split(stored.control_plane_endpoint or "", endpoint.default_port(stored))
    balancers = tuple(m.address or m.access.host or "" for m in options.inventory.with_role("load_balancer"))
    was_balancer = any(
        m.role == "load_balancer" and m.address == host for m in record.read_machines(backup.api)
    )
    successors = control_planes if host in backup.servers else balancers if was_balancer else ()
    if successors and host not in (*successors, endpoint.virtual_ip(stored)):
        stored = stored.model_copy(update={"control_plane_endpoint": addresses.join(successors[0], port)})
    wanted = settings.Request(
        own_address.generalize(options.spec, backup.servers),
        has_inferred_endpoint=not request.given.spec.control_plane_endpoint,
        has_etcd_machines=bool(options.inventory.with_role("etcd")),
    )
    existing = settings.ExistingCluster(
        stored,
        nodes=tuple(
            NodeInfo(address, addresses=(address,), control_plane=True) for address in control_planes
        ),
        primary_address=control_planes[0],
        node_options=record.read_node_options(backup.api),
        may_recreate=False,
        keeps_destinations=True,
    )
    spec = settings.resolve_cluster(wanted, existing)
    contradictions.require_pools(spec, options.inventory)
    return spec


def former_placement(backup: Backup, name: str) -> Placement:
    """Return the pools that a machine of this name had. They are claims, since the user has not listed it."""
    stored = {machine.name: machine.placement for machine in record.read_machines(backup.api)}
    saved = backup.files.get(POOL_RECORD) if name == backup.machine else None
    found = stored_pools.parse_record(saved.data).placement if saved else stored.get(name, Placement())
    return Placement(claimed=(*found.claimed, *found.listed), own=found.own, is_complete=True)


def lost_nodes(former: Iterable[NodeInfo], new: Mapping[str, NodeSettings]) -> tuple[NodeInfo, ...]:
    """Return the Nodes that a restore deletes. `new` are the machines that it sets up, by Node name.

    A Node stays, with its labels and pods, if a new machine of the same role takes its name. Any other worker
    may still be running, unless a new machine has its address.
    """
    taken = {node.address for node in new.values()}

    def is_lost(node: NodeInfo) -> bool:
        if node.name in new:
            return node.control_plane and new[node.name].role != "control_plane"
        return node.control_plane or not taken.isdisjoint(node.addresses)

    return tuple(filter(is_lost, former))


def without_uploads(backup: Backup) -> Backup:
    """Return the backup without the destinations to which the original cluster copies its snapshots."""
    etcd = backup.spec.etcd
    snapshots = etcd.snapshots.model_copy(update={"s3": None, "command": ""})
    spec = backup.spec.model_copy(update={"etcd": etcd.model_copy(update={"snapshots": snapshots})})
    return dataclasses.replace(backup, spec=spec)


def with_former_taints(node: NodeSettings, spec: ClusterSpec, backup: Backup) -> NodeSettings:
    """Make a machine that takes over a Node keep its taints, unless the configuration sets them."""
    former = next((each for each in backup.nodes if each.name == node.name), None)
    if former is None or former.control_plane != (node.role == "control_plane"):
        return node
    if settings.sets_taints(spec) or spec.single != backup.spec.single:
        return node
    taints = tuple(taint for taint in node.taints if taint in former.taints)
    return dataclasses.replace(node, taints=taints, keeps_taints=True)
