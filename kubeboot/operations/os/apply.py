"""`kubeboot os upgrade` and `os reboot`: the plan, and the run that follows it."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping

from kubeboot.cluster.setup import preflight
from kubeboot.engine.events import Emit, HostFinished
from kubeboot.fleet.access import login
from kubeboot.fleet.access.locks import Locks
from kubeboot.fleet.options import FleetResult
from kubeboot.fleet.runs import staged_run
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.tasks import Task
from kubeboot.kube.objects.names import shortened
from kubeboot.operations.os import reboots, survey
from kubeboot.operations.os.options import MaintenanceOptions
from kubeboot.operations.os.stages import ClusterMaintenance
from kubeboot.preflight.model import Finding


@dataclasses.dataclass(frozen=True)
class MaintenancePlan:
    """What a run would do. `failures`: the machines that could not be read."""

    cluster: str
    """The cluster's name and endpoint."""
    needs: Mapping[str, survey.Needs]
    stages: tuple[staged_run.Stage, ...]
    findings: tuple[Finding, ...]
    failures: tuple[HostFinished, ...]
    obstacles: tuple[str, ...] = ()
    """The failed machines that prevent the run. It continues without an unreachable worker."""
    is_complete: bool = True
    """False if a repository could not be refreshed, so that the run would end with an error."""

    @property
    def drained(self) -> tuple[str, ...]:
        """The Nodes that the run may drain."""
        return tuple(each.task.on for each in self.needs.values() if each.has_work and each.drains)

    @property
    def work(self) -> tuple[Task, ...]:
        return tuple(each.task for each in self.needs.values() if each.has_work)

    @property
    def has_changes(self) -> bool:
        return bool(self.work)


def preview(
    options: MaintenanceOptions, emit: Emit, opener: login.OpenHost = login.open_host
) -> MaintenancePlan:
    """Return the plan without carrying it out."""
    with staged_run.preview_cluster(options.purpose, options.fleet, emit, opener) as run:
        plan = _plan(run, options)[1]
        unchecked = run.disruptions.preview_checks(plan.work)
        return dataclasses.replace(plan, findings=(*plan.findings, *unchecked))


def apply(
    options: MaintenanceOptions,
    confirm: Callable[[MaintenancePlan], None],
    emit: Emit,
    opener: login.OpenHost = login.open_host,
) -> FleetResult:
    """Carry out the plan unless `confirm` raises. Nothing changes if the plan has obstacles."""

    def change(run: FleetRun, locks: Locks) -> None:
        # All control planes: while the first one reboots, another run would take the next one's lock.
        run.results.fail(locks.lock_all(run.discovered.machines))
        maintenance, plan = _plan(run, options)
        if plan.obstacles:
            why = f"nothing was changed, because {shortened(plan.obstacles)} could not be checked"
            run.results.skip(plan.needs, why)
            return
        preflight.raise_for_findings(plan.findings, emit)
        run.disruptions.require_checks(plan.work)
        confirm(plan)
        if maintenance.run(plan.stages, locks):
            maintenance.report_finished()

    reboots.wait_for_interrupted(options, emit, opener)
    return staged_run.change_cluster(options.purpose, options.fleet, emit, opener, change)


def _plan(run: FleetRun, options: MaintenanceOptions) -> tuple[ClusterMaintenance, MaintenancePlan]:
    record = survey.read_record(run)
    record, needs = survey.resume_or_repeat(options, record, survey.read_needs(run, options, record))
    maintenance = ClusterMaintenance(run, needs, record, options)
    findings = (*survey.find_resumed(options, record, needs), *survey.find_problems(run, options, needs))
    name = staged_run.require_cluster(run).known.name
    failures = run.final_results()
    # A worker that an interrupted run has changed may be down because of that, and others would follow it.
    spare = {machine.name for machine in run.options.inventory.with_role("worker")} - {*record.current}
    obstacles = tuple(each.host for each in failures if each.state != "unreachable" or each.host not in spare)
    is_complete = not any(survey.repository_error(run, each.updates.problem) for each in needs.values())
    stages = maintenance.stages()
    return maintenance, MaintenancePlan(name, needs, stages, findings, failures, obstacles, is_complete)
