"""The start of a run: finds the cluster, and decides which settings apply to it."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping

from kubeboot.actions.machine import affiliation, damage, stored_version
from kubeboot.components.cluster import identity
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit
from kubeboot.fleet.access.connect import Connector
from kubeboot.fleet.discovery import (
    departed,
    discover,
    owners_etcd,
    silent_cluster,
    topology,
)
from kubeboot.fleet.discovery.discover import Discovery
from kubeboot.fleet.runs import run_settings
from kubeboot.fleet.runs.delivery import ArtifactSources
from kubeboot.fleet.runs.execute import TaskRunner
from kubeboot.fleet.runs.purpose import UP, Purpose
from kubeboot.fleet.runs.request import Request, without_user_managed_etcd
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.tasks import TaskFactory
from kubeboot.kube.records import unfinished_changes
from kubeboot.plans import revival


def discover_cluster(
    request: Request,
    connector: Connector,
    runner: TaskRunner,
    purpose: Purpose = UP,
    *,
    dry_run: bool = False,
    corrected: bool = False,
    may_revive: bool = False,
    moved: Mapping[str, str] | None = None,
) -> FleetRun:
    """Connect to control planes and etcd machines, and read from them which cluster exists.

    With `dry_run`, no artifact server is contacted. `corrected` is passed to `discover.discover`.
    `may_revive`: the caller revives a cluster that is down. `moved`: the addresses that it has changed.
    """
    request = _decide_etcd_roles(request, connector, runner.emit)
    options = request.options
    reached, found = discover.discover(
        options.inventory, connector, purpose.read_foreign, corrected=corrected
    )
    if moved and found.cluster:
        found = Discovery(found.cluster.with_moved(moved), found.lead, moved)
    known = found.cluster.known if found.cluster else affiliation.read_known(found.lead.view())
    if known.authority:
        discover.require_one_cluster((each for each in reached.machines if each is not found.lead), known)
    if found.cluster is not None:
        unfinished_changes.require_allowed(purpose.command, found.cluster.facts.changes)
        if not (purpose.changes_version or purpose.read_foreign):
            stored_version.require_current(found.lead.view(), found.cluster.facts.spec)
    departed.require_node_names(found.cluster, options.inventory, request.machines, connector)
    given, stored = request.given.spec, None
    is_down = purpose.changes_settings and found.cluster is None and damage.has_served(found.lead.host)
    if is_down and not may_revive:
        discover.require_no_settings(found.lead)
    elif is_down:
        unchanged = dataclasses.replace(options, spec=revival.with_stored_settings(options.spec))
        stored = run_settings.resolve(unchanged, ClusterSpec(), found, lambda event: None)
        options = dataclasses.replace(options, spec=revival.without_staged_settings(options.spec))
    spec = run_settings.resolve(options, given, found, runner.emit, has_stages=purpose.changes_settings)
    options = dataclasses.replace(options, spec=spec)
    if found.cluster is not None and purpose.changes_settings:
        spec = run_settings.decide_verification(spec, found.cluster, runner.emit)
        options = dataclasses.replace(options, spec=spec)
    elif purpose.changes_settings:
        silent_cluster.require_no_paused_upgrade(found.lead, reached.machines, spec.kubernetes_version)
    artifacts = ArtifactSources(
        options.spec, runner.emit, dry_run=dry_run, stored_catalogs=options.catalogs, control_plane=found.lead
    )
    saved_id = request.options.spec.cluster_id
    factory = TaskFactory(options.spec, artifacts, request.hooks, options.ignore_preflight, options.skip)
    factory = dataclasses.replace(
        factory,
        is_new_cluster=found.cluster is None and stored is None,
        cluster_id=known.id if found.cluster else identity.choose(found.lead.view(), saved=saved_id),
        reconnects=purpose.changes_settings,
        signs_kubelets=run_settings.signs_kubelets(options, found.cluster),
    )
    return FleetRun(
        options,
        request.machines,
        factory,
        runner,
        connector,
        reached,
        found.cluster,
        found.lead,
        moved=found.moved,
        purpose=purpose,
        given_spec=given,
        stored_spec=stored,
    )


def _decide_etcd_roles(request: Request, connector: Connector, emit: Emit) -> Request:
    """Find out from the control planes whether kubeboot manages the inventory's etcd group."""
    inventory = request.given.inventory
    if not owners_etcd.is_in_inventory(inventory, connector):
        topology.require_etcd_roles(request.given.spec, inventory)
        return request
    return without_user_managed_etcd(request, emit)
