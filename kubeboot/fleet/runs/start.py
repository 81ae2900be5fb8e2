"""The start of a run: finds the cluster, and decides which settings apply to it."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping

from kubeboot.base import errors, unknown
from kubeboot.cluster.machine import affiliation, stored_version
from kubeboot.cluster.setup import readable_passwords
from kubeboot.cluster.state import advice, key_advice
from kubeboot.cluster.state.verdict import State
from kubeboot.components.cluster import identity
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit
from kubeboot.fleet.access.connect import Connector, ConnectResult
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
from kubeboot.fleet.runs import complete_file, contradictions, key_guard, run_settings
from kubeboot.fleet.runs.delivery import ArtifactSources
from kubeboot.fleet.runs.execute import TaskRunner
from kubeboot.fleet.runs.hooks import Hooks
from kubeboot.fleet.runs.purpose import PLAN, ROTATION, UP, Purpose
from kubeboot.fleet.runs.request import Request, without_user_managed_etcd
from kubeboot.fleet.runs.run import FleetRun, Revival
from kubeboot.fleet.runs.tasks import TaskFactory
from kubeboot.kube.records import unfinished_changes
from kubeboot.kube.records.adoption_record import Adoption
from kubeboot.plans import revival as revival_plan


@dataclasses.dataclass(frozen=True)
class Examined:
    """What the control planes and etcd machines have shown, before a run starts from it."""

    request: Request
    connector: Connector
    runner: TaskRunner
    purpose: Purpose
    reached: ConnectResult
    found: Discovery
    known: affiliation.KnownCluster
    refusal: errors.KubebootError | None
    """The error that ends the command. `up` first repairs the machines on which its advice would fail."""

    @property
    def is_down(self) -> bool:
        """Whether a cluster exists, but none of its API servers is ready."""
        return self.found.cluster is None and self.found.verdict.state is not State.NEW

    @property
    def needs_mending(self) -> bool:
        """Whether an update, or the advice of the refusal, may fail on machines that can be repaired."""
        return (
            self.refusal is not None
            or self.found.verdict.lacks_identity
            or bool(self.found.verdict.keys.wrong)
            # Without its CAs, a running server is unhealthy, and an update would wait for it.
            or any({"ca.crt", "etcd/ca.crt"} & {*files} for files in self.found.verdict.keys.copies.values())
        )


def examine(
    request: Request,
    connector: Connector,
    runner: TaskRunner,
    purpose: Purpose = UP,
    *,
    corrected: bool = False,
    moved: Mapping[str, str] | None = None,
) -> Examined:
    """Connect to control planes and etcd machines, and read from them which cluster exists.

    `corrected` is passed to `discover.discover`. `moved`: the addresses that a revival has changed.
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
    keys = key_advice.choose(found.verdict.keys, options.keys_from)
    found = dataclasses.replace(found, verdict=dataclasses.replace(found.verdict, keys=keys))
    refusal = _find_refusal(found, purpose)
    if not refusal:
        if found.cluster and not (purpose.changes_version or purpose.read_foreign):
            stored_version.require_current(found.lead.view(), found.cluster.facts.spec)
        departed.require_node_names(found.cluster, options.inventory, request.machines, connector)
    return Examined(request, connector, runner, purpose, reached, found, known, refusal)


def start_run(examined: Examined, *, dry_run: bool = False) -> FleetRun:
    """Return the run that creates or changes the cluster. With `dry_run`, no artifact server is contacted."""
    if examined.refusal:
        raise examined.refusal
    found, purpose, request = examined.found, examined.purpose, examined.request
    if examined.is_down:
        discover.require_no_settings(found.lead)
    given, emit = request.given.spec, examined.runner.emit
    file = complete_file.read(request.options, found) if purpose.changes_settings else None
    options = dataclasses.replace(request.options, spec=file.spec) if file else request.options
    spec = run_settings.resolve(options, given, found, emit, has_stages=purpose.changes_settings)
    contradictions.require_pools(spec, options.inventory)
    if purpose.changes_settings:
        spec = _complete_settings(examined, spec, dry_run=dry_run)
    run = _assemble(examined, spec, given, None, dry_run=dry_run)
    run.requested, run.complete_file = options.spec, file
    if file:
        run.factory = dataclasses.replace(run.factory, declared=file.paths)
        run.runner = dataclasses.replace(run.runner, before_task=file.record)
    if purpose is PLAN:
        run.report_settings()
    return run


def start_revival(examined: Examined, *, dry_run: bool = False) -> FleetRun:
    """Return the run that repairs machines from their own files, without the settings that must wait."""
    options, given, emit = examined.request.options, examined.request.given.spec, examined.runner.emit
    serving, found = examined.found.cluster, dataclasses.replace(examined.found, cluster=None)
    revival = Revival(run_settings.read_stored(options, found), serving, examined.refusal)
    if serving or examined.refusal:
        wanted, given = revival_plan.with_stored_settings(options.spec), ClusterSpec()
    else:
        file = complete_file.read(options, found)
        wanted = revival_plan.without_staged_settings(file.spec if file else options.spec)
    spec = run_settings.resolve(dataclasses.replace(options, spec=wanted), given, found, emit)
    stored = serving.facts.spec if serving else revival.spec
    readable_passwords.check(spec, stored, options.ignore_preflight, emit, dry=dry_run)
    if serving is None:
        _require_no_paused_upgrade(examined, spec)
    return _assemble(dataclasses.replace(examined, found=found), spec, given, revival, dry_run=dry_run)


def _complete_settings(examined: Examined, spec: ClusterSpec, *, dry_run: bool) -> ClusterSpec:
    """Check the settings that the machines are to get, and add those that kubeboot chooses."""
    options, found, emit = examined.request.options, examined.found, examined.runner.emit
    stored = found.cluster.facts.spec if found.cluster else None
    readable_passwords.check(spec, stored, options.ignore_preflight, emit, dry=dry_run)
    spec = run_settings.with_pod_network(spec, options.inventory, found, emit, dry_run=dry_run)
    if found.cluster is not None:
        return run_settings.decide_verification(spec, found.cluster, emit)
    _require_no_paused_upgrade(examined, spec)
    return spec


def _require_no_paused_upgrade(examined: Examined, spec: ClusterSpec) -> None:
    lead, machines = examined.found.lead, examined.reached.machines
    silent_cluster.require_no_paused_upgrade(lead, machines, spec.kubernetes_version)


def _assemble(
    examined: Examined, spec: ClusterSpec, given: ClusterSpec, revival: Revival | None, *, dry_run: bool
) -> FleetRun:
    request, found, purpose = examined.request, examined.found, examined.purpose
    options, saved_id = dataclasses.replace(request.options, spec=spec), request.options.spec.cluster_id
    factory = dataclasses.replace(
        _task_factory(options, request.hooks, found, examined.runner.emit, dry_run=dry_run),
        is_new_cluster=found.cluster is None and revival is None,
        cluster_id=examined.known.id if found.cluster else identity.choose(found.lead.view(), saved=saved_id),
        reconnects=purpose.changes_settings,
        migrates=(purpose.changes_settings or purpose.changes_version) and revival is None,
        cluster_format=found.cluster.facts.format if found.cluster else None,
    )
    return FleetRun(
        options,
        request.machines,
        factory,
        examined.runner,
        examined.connector,
        examined.reached,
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
    if not purpose.read_foreign:
        key_guard.require_usable(
            verdict, cluster, repairs=purpose.changes_settings, rotates=purpose is ROTATION
        )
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
