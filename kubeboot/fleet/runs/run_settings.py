"""Resolves the settings of a run from the request and from the discovered cluster."""

from __future__ import annotations

import dataclasses

from kubeboot.base import errors
from kubeboot.cluster.cilium import rendering
from kubeboot.cluster.setup import existing_settings, kubelet_verification
from kubeboot.components.cluster import cluster_description
from kubeboot.components.node import servers
from kubeboot.components.optional_addons import controllers
from kubeboot.config import existing_cluster
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit
from kubeboot.fleet.access.discovered import OnProbation
from kubeboot.fleet.discovery import (
    machine_state,
    members,
    record,
)
from kubeboot.fleet.discovery.discover import Cluster, Discovery
from kubeboot.fleet.options import FleetOptions
from kubeboot.fleet.runs import kubespray_settings, moves
from kubeboot.host import batch_reads
from kubeboot.host.model import machine_addresses
from kubeboot.inventory.model import Inventory
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.plans import revival, settings, staged_settings


def resolve(
    options: FleetOptions, given: ClusterSpec, found: Discovery, emit: Emit, *, has_stages: bool = False
) -> ClusterSpec:
    """Merge the request into the cluster's settings. Raise ConfigInvalid if an immutable field changes.

    `given`: the spec without what the inventory implies.
    With `has_stages`, IPv6 ranges may be added, and the encryption of the pod network may change.
    """
    cluster, host = found.cluster, found.lead.host
    is_inferred = not given.control_plane_endpoint
    wanted = settings.Request(
        options.spec,
        options.skip,
        options.default_conflicts,
        has_inferred_endpoint=is_inferred,
        has_etcd_machines=bool(options.inventory.with_role("etcd")),
    )
    stored = cluster.facts.spec if cluster else existing_settings.read_local_spec(host)
    if stored is None:
        wanted = kubespray_settings.for_new_cluster(wanted, options.inventory, emit)
        return settings.resolve_cluster(wanted, settings.NoCluster(existing_settings.has_authority(host)))
    if cluster and cluster.facts.adoption and not cluster.facts.adoption.started_at:
        stored = existing_cluster.with_adoption_choices(stored, options.spec)
    kubespray_settings.report_differences(options.spec, stored, options.inventory, emit)
    adoption = cluster.facts.adoption if cluster else None
    existing = settings.ExistingCluster(
        stored,
        nodes=_control_planes(cluster, options.inventory, found) if cluster else (),
        moved=moves.current_addresses(stored, found),
        primary_address=_primary_address(found),
        node_options=record.read_node_options(cluster.api) if cluster else None,
        staged=staged_settings.resolve(cluster.facts, options.spec) if cluster and has_stages else None,
        may_recreate=not (cluster and cluster.facts.adoption and not cluster.facts.adoption.finished),
        keeps_destinations=bool(adoption and adoption.started_at and not adoption.finished),
    )
    return settings.resolve_cluster(wanted, existing)


def with_pod_network(
    spec: ClusterSpec, inventory: Inventory, found: Discovery, emit: Emit, *, dry_run: bool
) -> ClusterSpec:
    """Return the spec with the pod network's addon, if it has one."""
    if found.cluster and found.cluster.facts.spec.networking.pod_ranges != spec.networking.pod_ranges:
        return spec  # Preflight refuses the new range, which must not depend on Helm or the chart.
    planes = inventory.with_role("control_plane")
    taints = [taint.key for each in planes for taint in each.node.taints or ()]
    taints += [key for key, _ in controllers.pool_taints(spec, (each.placement for each in planes))]
    api = found.cluster.api if found.cluster else None
    return rendering.with_rendering(spec, emit, dry_run=dry_run, api=api, taints=taints)


def read_stored(options: FleetOptions, found: Discovery) -> ClusterSpec:
    """Return the settings in the files of `found.lead`. The request only says where artifacts come from."""
    if existing_settings.read_local_spec(found.lead.host) is None:
        raise errors.ConfigInvalid(
            f"the cluster's settings are unknown: no control plane has {cluster_description.PATH}, and no "
            "API server responds; nothing was changed",
            hint=f"copy that file back to {found.lead.name} from a backup, then run the same command again",
            reason="KB_CLUSTER_CONFIG",
        )
    unchanged = dataclasses.replace(options, spec=revival.with_stored_settings(options.spec))
    return resolve(unchanged, ClusterSpec(), found, lambda event: None)


def _control_planes(cluster: Cluster, inventory: Inventory, found: Discovery) -> tuple[NodeInfo, ...]:
    listed = (
        at
        for each in inventory.with_role("control_plane")
        if not isinstance(each, OnProbation)
        for at in members.listed_addresses(each)
    )
    known = {*(at for at, _ in cluster.facts.control_planes), *machine_addresses(found.lead.facts), *listed}
    return servers.confirmed(cluster.surroundings.peers, known)


def _primary_address(found: Discovery) -> str:
    """Return the lead's address in the inventory, or else the address of its Node."""
    lead = found.lead
    node = found.cluster.node_of(lead.facts) if found.cluster else None
    return lead.entry.address or next(iter(node.addresses if node else ()), machine_state.address_of(lead))


def signs_kubelets(options: FleetOptions, cluster: Cluster | None) -> bool:
    """Return whether kubelet CSRs get approved, which --limit can keep from starting."""
    selected = {machine.name for machine in options.inventory.select(options.limit)}
    return (
        cluster is None
        or cluster.lead.name in selected
        or "serverTLSBootstrap" in cluster.facts.kubelet_config
    )


def decide_verification(spec: ClusterSpec, cluster: Cluster, emit: Emit) -> ClusterSpec:
    """Return the spec with `apiServer.verifyKubelets`, if the cluster is ready for that."""
    lead, view = cluster.node_of(cluster.lead.facts), cluster.lead.view()
    name, nodes = lead.name if lead else None, cluster.surroundings.peers
    return batch_reads.fetch_and_read(
        view, lambda: kubelet_verification.decide(spec, view, name, nodes, emit)
    )
