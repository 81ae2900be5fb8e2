"""The start of a run: finds the cluster, and decides which settings apply to it."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping

from kubeboot import errors, unknown
from kubeboot.actions.machine import affiliation, stored_version
from kubeboot.actions.setup import readable_passwords
from kubeboot.actions.state import advice
from kubeboot.actions.state.verdict import State
from kubeboot.components.cluster import identity
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit
from kubeboot.fleet.access.connect import Connector
from kubeboot.fleet.discovery import (
    departed,
    discover,
    owners_etcd,
    role_labels,
    silent_cluster,
    topology,
)
from kubeboot.fleet.discovery.discover import Discovery
from kubeboot.fleet.options import FleetOptions
from kubeboot.fleet.runs import run_settings
from kubeboot.fleet.runs.delivery import ArtifactSources
from kubeboot.fleet.runs.execute import TaskRunner
from kubeboot.fleet.runs.hooks import Hooks
from kubeboot.fleet.runs.purpose import UP, Purpose
from kubeboot.fleet.runs.request import Request, without_user_managed_etcd
from kubeboot.fleet.runs.run import FleetRun, Revival
from kubeboot.fleet.runs.tasks import TaskFactory
from kubeboot.kube.records import unfinished_changes
from kubeboot.kube.records.adoption_record import Adoption
from kubeboot.plans import revival as revival_plan


def discover_cluster(
    request: Request,
    connector: Connector,
    runner: TaskRunner,
    purpose: Purpose = UP,
    *,
    dry_run: bool = False,
    corrected: bool = False,
    may_revive: bool = False,
    may_mend: bool = False,
    moved: Mapping[str, str] | None = None,
) -> FleetRun:
    """Connect to control planes and etcd machines, and read from them which cluster exists.

    With `dry_run`, no artifact server is contacted. `corrected` is passed to `discover.discover`.
    `may_revive`: the caller revives a cluster that is down. `moved`: the addresses that it has changed.
    `may_mend`: it also repairs the machines on which an update or the advice of a refusal would fail.
    """
    request = _decide_etcd_roles(request, connector, runner.emit)
    options = request.options
    reached, found = discover.discover(
        options.inventory, connector, purpose.read_foreign, corrected=corrected
    )
    if moved and found.cluster:
        found = dataclasses.replace(found, cluster=found.cluster.with_moved(moved), moved=moved)
    known = found.cluster.known if found.cluster else affiliation.read_known(found.lead.view())
    if known.authority:
        discover.require_one_cluster((each for each in reached.machines if each is not found.lead), known)
    found = _with_verified_roles(found, options, connector, runner.emit)
    serving, refusal = found.cluster, _find_refusal(found, purpose)
    if refusal and not may_mend:
        raise refusal
    if serving and not (refusal or purpose.changes_version or purpose.read_foreign):
        stored_version.require_current(found.lead.view(), serving.facts.spec)
    if not refusal:
        departed.require_node_names(serving, options.inventory, request.machines, connector)
    given, revival = request.given.spec, None
    is_down = serving is None and found.verdict.state is not State.NEW
    if is_down and not may_revive:
        discover.require_no_settings(found.lead)
    elif is_down or refusal or (may_mend and found.verdict.lacks_identity):
        found = dataclasses.replace(found, cluster=None)
        revival = Revival(run_settings.read_stored(options, found), serving, refusal)
        options, given = _restrict_for_revival(options, given, revival)
    spec = run_settings.resolve(options, given, found, runner.emit, has_stages=purpose.changes_settings)
    if purpose.changes_settings:
        stored = serving.facts.spec if serving else revival.spec if revival else None
        readable_passwords.check(spec, stored, options.ignore_preflight, runner.emit, dry=dry_run)
    if purpose.changes_settings and revival is None:
        spec = run_settings.with_pod_network(spec, options.inventory, found, runner.emit, dry_run=dry_run)
    if purpose.changes_settings and found.cluster is not None:
        spec = run_settings.decide_verification(spec, found.cluster, runner.emit)
    elif purpose.changes_settings and serving is None:
        silent_cluster.require_no_paused_upgrade(found.lead, reached.machines, spec.kubernetes_version)
    options = dataclasses.replace(options, spec=spec)
    saved_id = request.options.spec.cluster_id
    factory = dataclasses.replace(
        _task_factory(options, request.hooks, found, runner.emit, dry_run=dry_run),
        is_new_cluster=found.cluster is None and revival is None,
        cluster_id=known.id if found.cluster else identity.choose(found.lead.view(), saved=saved_id),
        reconnects=purpose.changes_settings,
        migrates=(purpose.changes_settings or purpose.changes_version) and revival is None,
        cluster_format=found.cluster.facts.format if found.cluster else None,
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
        verdict=found.verdict,
        revival=revival,
    )


def _with_verified_roles(
    found: Discovery, options: FleetOptions, connector: Connector, emit: Emit
) -> Discovery:
    if found.cluster is None:
        return found
    verified = role_labels.verify(
        found.cluster, options.inventory, connector, emit, has_own_names=not options.from_addresses
    )
    return dataclasses.replace(found, cluster=verified)


def _restrict_for_revival(
    options: FleetOptions, given: ClusterSpec, revival: Revival
) -> tuple[FleetOptions, ClusterSpec]:
    """Return the options and the user's settings, without those that must wait until after the revival."""
    if revival.serving or revival.refusal:
        spec, given = revival_plan.with_stored_settings(options.spec), ClusterSpec()
    else:
        spec = revival_plan.without_staged_settings(options.spec)
    return dataclasses.replace(options, spec=spec), given


def _task_factory(
    options: FleetOptions, hooks: Hooks, found: Discovery, emit: Emit, *, dry_run: bool
) -> TaskFactory:
    artifacts = ArtifactSources(
        options.spec, emit, dry_run=dry_run, stored_catalogs=options.catalogs, control_plane=found.lead
    )
    return TaskFactory(
        options.spec,
        artifacts,
        hooks,
        options.ignore_preflight,
        options.skip,
        has_own_names=not options.from_addresses,
        signs_kubelets=run_settings.signs_kubelets(options, found.cluster),
    )


def _find_refusal(found: Discovery, purpose: Purpose) -> errors.KubebootError | None:
    """Return the refusal that may follow a repair of single machines. Raise one that allows no change."""
    verdict, cluster = found.verdict, found.cluster
    if verdict.keys.missing and (cluster is None or purpose.changes_settings):
        raise advice.missing_keys(verdict.keys.missing, advice.may_have_keys(verdict))
    if cluster is not None:
        allowed = unknown.attempt(
            lambda: unfinished_changes.require_allowed(purpose.command, cluster.facts.changes)
        )
        refusal = allowed.error if isinstance(allowed, unknown.Unknown) else None
        if refusal and cluster.facts.unfinished(Adoption):  # A repair would take kubeadm's files for damage.
            raise refusal
        return refusal
    if verdict.state is not State.NEW and not purpose.changes_settings:
        raise advice.outage(verdict) or discover.existing_cluster_error(
            each.name for each in verdict.startable
        )
    return advice.refusal(verdict)


def _decide_etcd_roles(request: Request, connector: Connector, emit: Emit) -> Request:
    """Find out from the control planes whether kubeboot manages the inventory's etcd group."""
    inventory = request.given.inventory
    if not owners_etcd.is_in_inventory(inventory, connector):
        topology.require_etcd_roles(request.given.spec, inventory)
        return request
    return without_user_managed_etcd(request, emit)
