"""Lets `up` and `plan` treat a newer `kubernetesVersion` as a request for an upgrade."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.cluster.machine.run_plan import without_frame
from kubeboot.components.control_plane import api_server_pause
from kubeboot.config import existing_cluster, versions
from kubeboot.engine.events import Event, HostFinished
from kubeboot.fleet.discovery import departed
from kubeboot.fleet.options import FleetResult, UpgradeOptions
from kubeboot.fleet.runs import execute, health, staged_run
from kubeboot.fleet.runs.purpose import UPGRADE_PLAN
from kubeboot.fleet.runs.results import GOOD
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.start import Examined, start_run
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.records import unfinished_changes
from kubeboot.kube.records.upgrade_record import Upgrade
from kubeboot.operations.up import flat_settings
from kubeboot.operations.upgrade import apply, begin, preview
from kubeboot.operations.upgrade.preview import UpgradePlan

_REASON = "KB_IMMUTABLE"
_VERIFICATION = "apiServer.verifyKubelets"


def find_target(examined: Examined) -> str | None:
    """Return the version to upgrade to, if there is one. Raise ConfigInvalid for an older version."""
    cluster, spec = examined.found.cluster, examined.request.given.spec
    if cluster is None or "kubernetes_version" not in spec.model_fields_set:
        return None
    facts, wanted = cluster.facts, spec.kubernetes_version
    unfinished = facts.unfinished(Upgrade)
    if unfinished and unfinished.aborted:
        return None
    current = unfinished.target if unfinished else facts.spec.kubernetes_version
    if spec.leaves_patch_open and not versions.is_other_minor(current, wanted):
        wanted = current
    if wanted == current and not unfinished:
        return None
    unfinished_changes.require_allowed(UPGRADE_PLAN.command, facts.changes)
    if begin.parse_version(wanted) < begin.parse_version(current):
        raise _older(wanted, current, facts.upgrade)
    return wanted


def _older(wanted: str, current: str, last: Upgrade | None) -> errors.KubebootError:
    keep = f"set `kubernetesVersion: {current}`"
    if last and not last.finished:
        hint = f"`kubeboot upgrade abort` rolls back to {last.source}; to finish the upgrade instead, {keep}"
        message = f"kubernetesVersion is {wanted}, but {last.progress}: nothing was changed"
        return errors.Occupied(message, hint=hint, reason=last.REASON)
    if last and not last.aborted and last.target == current:
        keep += f", or roll back to {last.source} with `kubeboot upgrade abort`"
    message = f"kubernetesVersion cannot be lowered: the cluster runs {current}, not {wanted}"
    return errors.ConfigInvalid(f"{message}; nothing was changed", hint=keep, reason=_REASON)


def resume_api_server(examined: Examined) -> bool:
    """Start the API server that an upgrade of dedicated etcd machines has stopped, and return whether it was.

    A revival refuses this, because it cannot know which version is wanted.
    """
    request, lead = examined.request, examined.found.lead
    has_version = "kubernetes_version" in request.given.spec.model_fields_set
    may_be_paused = examined.is_down and has_version and request.options.inventory.with_role("etcd")
    if not (may_be_paused and lead.view().stat(api_server_pause.PARKED)):
        return False
    health.resume_api_servers(request, examined.connector, examined.runner, UPGRADE_PLAN.name)
    return True


def needs_repair(examined: Examined) -> bool:
    """Return whether machines must be repaired first. An unfinished upgrade alone is no reason for that."""
    return dataclasses.replace(examined, refusal=None).needs_mending


def require_alone(examined: Examined, target: str) -> FleetRun:
    """Return a dry run without the new version. Raise ConfigInvalid if the request has any other change."""
    if examined.request.given.limit:
        raise errors.ConfigInvalid(
            f"kubernetesVersion {target} needs an upgrade of all machines; nothing was changed",
            hint="run the same command without --limit",
            reason=_REASON,
        )
    run = start_run(_without_version(examined), dry_run=True)
    if edits := shortened(dict.fromkeys(_find_edits(run))):
        current = staged_run.require_cluster(run).facts.spec.kubernetes_version
        raise errors.ConfigInvalid(
            f"kubernetesVersion {target} needs an upgrade, which cannot be combined with the changes of "
            f"{edits}; nothing was changed",
            hint=f"apply them first, with `kubernetesVersion: {current}`; or upgrade first, with `kubeboot "
            f"upgrade apply {arg(target)}`",
            reason=_REASON,
        )
    return run


def _without_version(examined: Examined) -> Examined:
    request = examined.request
    given, options = (
        dataclasses.replace(each, spec=existing_cluster.without_version(each.spec))
        for each in (request.given, request.options)
    )
    request = dataclasses.replace(request, given=given, options=options)
    return dataclasses.replace(examined, request=request, refusal=None)


def _find_edits(run: FleetRun) -> Iterator[str]:
    """Yield the settings, machines and hooks that differ. What kubeboot itself chooses is no edit."""
    cluster, inventory = staged_run.require_cluster(run), run.options.inventory
    before, after = flat_settings.stored(cluster, run.members), flat_settings.resulting(run, run.factory.spec)
    joined = {m.name for m in inventory.machines if run.members.candidates(m)} - run.members.of_stored.keys()
    for name in flat_settings.differing(before, after):
        is_chosen = name == _VERIFICATION and run.given_spec.api_server.verify_kubelets is None
        if not is_chosen and not any(name.startswith(f"hosts.{each}.") for each in joined):
            yield name
    yield from (
        f"hosts.{m.name}.role"
        for m in departed.find_demoted(cluster, run.members, inventory.machines, run.connector)
    )
    if run.factory.hooks.playbooks:
        run.connect_pending()
        run.discover_etcd()
        for task in staged_run.plan_tasks(run, _REASON).values():
            hooks = dataclasses.replace(task, plan=task.plan.only(lambda step: step.id.startswith("hook/")))
            steps = execute.preview_alone(hooks).steps
            yield from (each.step.replace("hook/", "hooks.") for each in steps if each.state == "drift")


def examine(examined: Examined, target: str) -> tuple[FleetRun, UpgradePlan]:
    """Return the dry run of the upgrade, and its stages and findings."""
    run = start_run(dataclasses.replace(_without_version(examined), purpose=UPGRADE_PLAN), dry_run=True)
    run.discover_etcd()
    run.report_left_out()
    run.connect_pending()
    upgrade = begin.begin(run, target, dry_run=True)
    return run, preview.examine(run, upgrade, UpgradeOptions(run.options))


def upgrade(examined: Examined, target: str) -> FleetResult:
    """Ask, and run the upgrade. An unfinished one to the same version is resumed without a question."""
    options, emit = examined.request.given, without_frame(examined.runner.emit)
    cluster = staged_run.require_cluster(require_alone(examined, target))
    begun, source = cluster.facts.unfinished(Upgrade), cluster.facts.spec.kubernetes_version
    is_resumed = begun is not None and target in (begun.target, begun.kubelet_target)
    if not is_resumed and not options.confirm_upgrade(cluster.known.name, source, target):
        raise errors.UsageProblem(
            f"the upgrade from {source} to {target} was not confirmed; nothing was changed",
            hint=f"pass --yes to upgrade, or set `kubernetesVersion: {source}`; `kubeboot plan` shows the "
            "stages",
            reason="KB_NOT_CONFIRMED",
        )

    def emit_unfinished(event: Event) -> None:
        """The update that follows reports the machines that have succeeded."""
        if not (isinstance(event, HostFinished) and event.state in GOOD):
            emit(event)

    return apply.apply(UpgradeOptions(options), target, emit_unfinished, examined.connector.opener)
