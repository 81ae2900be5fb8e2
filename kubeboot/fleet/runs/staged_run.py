"""A run that changes a cluster stage by stage: an upgrade, a rotation, an adoption or the addition of IPv6.

Before a stage everything of the one before it has been seen to work. A failure ends the run; the next one
continues there, because each stage is compared with what the machines have.
"""

from __future__ import annotations

import contextlib
import dataclasses
import threading
import time
from collections.abc import Callable, Container, Iterable, Iterator, Mapping

from kubeboot import errors
from kubeboot.actions.machine.run_plan import ClusterAccess, interruptible
from kubeboot.artifacts.api import Catalog
from kubeboot.components.upgrade import upgrade_steps
from kubeboot.config import existing_cluster
from kubeboot.config.node import NodeSettings, Role
from kubeboot.config.rules import feature_gates
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit, HostFinished, Notice
from kubeboot.engine.plan import Plan
from kubeboot.fleet.access import login
from kubeboot.fleet.access.connect import Connector
from kubeboot.fleet.access.locks import Locks
from kubeboot.fleet.discovery.discover import Cluster, existing_cluster_error
from kubeboot.fleet.options import FleetOptions, FleetResult
from kubeboot.fleet.runs import health
from kubeboot.fleet.runs.delivery import ArtifactSources
from kubeboot.fleet.runs.execute import TaskRunner
from kubeboot.fleet.runs.purpose import Purpose
from kubeboot.fleet.runs.results import run_finished, run_started
from kubeboot.fleet.runs.run import FleetRun, Request, check_request, discover_cluster
from kubeboot.fleet.runs.tasks import Task
from kubeboot.fleet.up import edited_manifests
from kubeboot.kube.etcd.etcd_api import Etcd
from kubeboot.kube.objects.machine_identity import MachineIdentity
from kubeboot.plans import etcd_plans

KEPT = ("node", "hosts", "hooks", "artifacts")
"""Fields that such a run takes from the command line and the configuration. All others stay as they are."""


def change_cluster(
    purpose: Purpose,
    options: FleetOptions,
    emit: Emit,
    opener: login.OpenHost,
    change: Callable[[FleetRun, Locks], None],
) -> FleetResult:
    """Connect to the machines, find the cluster, and change it. Raises Unreachable if no cluster exists."""
    request, start = _check_options(options, emit), time.monotonic()
    emit(run_started(purpose.name, request.options, request.machines))
    with Connector(emit, opener) as connector, interruptible(emit) as stop:
        runner = TaskRunner(emit, stop, options.timeout_scale)
        run = _discover(purpose, request, connector, runner)
        with Locks(run.lead, purpose.name) as locks:
            change(run, locks)
        result = FleetResult(run.final_results(), time.monotonic() - start)
        emit(run_finished(result, interrupted=stop.is_set()))
    return result


@contextlib.contextmanager
def preview_cluster(
    purpose: Purpose,
    options: FleetOptions,
    emit: Emit,
    opener: login.OpenHost,
) -> Iterator[FleetRun]:
    """The same run, of which nothing is changed."""
    request = _check_options(options, emit)
    with Connector(emit, opener) as connector:
        runner = TaskRunner(emit, threading.Event(), options.timeout_scale)
        yield _discover(purpose, request, connector, runner, dry_run=True)


def _check_options(options: FleetOptions, emit: Emit) -> Request:
    """The request; a version in the configuration does not count, because the command names one."""
    spec = existing_cluster.without_version(options.spec)
    return check_request(dataclasses.replace(options, spec=spec), emit)


def _discover(
    purpose: Purpose,
    request: Request,
    connector: Connector,
    runner: TaskRunner,
    *,
    dry_run: bool = False,
) -> FleetRun:
    if not dry_run:
        health.resume_api_servers(request, connector, runner, purpose.name, purpose.read_foreign)
    run = discover_cluster(request, connector, runner, purpose, dry_run=dry_run)
    require_cluster(run)
    run.discover_etcd()
    return run


def require_cluster(run: FleetRun) -> Cluster:
    """The run's cluster; Unreachable (KB_NO_CONTROL_PLANE) if there is none yet, or it does not answer."""
    if run.cluster is None and run.lead.facts.joined:
        raise existing_cluster_error([run.lead.name])
    if run.cluster is None:
        raise errors.Unreachable(
            f"there is no cluster on the control planes of {run.options.inventory.source}",
            hint="`kubeboot up` or `kubeboot init` creates one, of any supported version",
            reason="KB_NO_CONTROL_PLANE",
        )
    return run.cluster


def use_version(
    run: FleetRun,
    version: str,
    stored: Mapping[str, Catalog] | None = None,
    *,
    dry_run: bool = False,
) -> None:
    """Make the run's tasks install this version. `stored`: its catalogs, if the cluster has them.

    Nothing else in the configuration changes: a stage that fails then has one cause. The checks before an
    upgrade name what the version refuses (`preflight.component_flags`).
    """
    cluster = require_cluster(run)
    kept = {name: getattr(run.options.spec, name) for name in KEPT}
    spec = feature_gates.drop_obsolete(cluster.facts.spec, version).model_copy(update=kept)
    sources = ArtifactSources(
        spec,
        run.runner.emit,
        dry_run=dry_run,
        stored_catalogs=stored or run.options.catalogs,
        prefers_stored=bool(stored),
    )
    run.factory = dataclasses.replace(run.factory, sources=sources, upgrading=run.purpose.changes_version)
    use_spec(run, spec)


def use_spec(run: FleetRun, spec: ClusterSpec) -> None:
    """Make the run's tasks give machines this configuration, as if the cluster had it."""
    cluster = require_cluster(run)
    run.factory = dataclasses.replace(run.factory, spec=spec)
    run.cluster = dataclasses.replace(cluster, facts=dataclasses.replace(cluster.facts, spec=spec))


@dataclasses.dataclass(frozen=True)
class Stage:
    """A stage, and what a preview says of it: nothing if it has no machines."""

    run: Callable[[], None]
    title: str = ""
    machines: tuple[str, ...] = ()
    notice: str = ""
    """What the run announces when the stage begins."""


class RunStopped(Exception):
    """A machine failed, or the cluster is not healthy: no further one is changed."""


class StagedRun:
    """The driver of such a run, and what its stages share.

    `tasks`: the whole plan of each machine, of which each stage runs a part. `label` begins its notices.
    """

    def __init__(self, run: FleetRun, tasks: Mapping[str, Task], label: str) -> None:
        self._run, self._cluster, self._tasks, self._label = run, require_cluster(run), tasks, label

    def run(self, stages: Iterable[Stage], locks: Locks) -> bool:
        """Lock all machines and run the stages in order; whether all of them have succeeded.

        After a failure the remaining machines are reported as skipped. Occupied if another run changes the
        same cluster.
        """
        try:
            self._run.results.fail(locks.lock_all(task.machine for task in self._tasks.values()))
            self._stop_at_failure()
            for stage in stages:
                if stage.notice:
                    self._announce(stage.notice)
                stage.run()
        except RunStopped as stopped:
            self._run.results.skip(self._tasks, str(stopped))
            return False
        return True

    def report_finished(self) -> None:
        """Report every machine as finished for this run."""
        for name in self._tasks:
            self._run.results.add(HostFinished(name, "ok"))

    def warn_of_edits(self) -> None:
        """Name what somebody has changed by hand in manifests that this run writes anew."""
        edited_manifests.warn(self._run, self._tasks.values())

    def _announce(self, text: str) -> None:
        self._run.runner.emit(Notice("info", f"{self._label}: {text}"))

    def _run_when_healthy(self, task: Task, plan: Plan, stage: str) -> None:
        """Run a part of a machine's plan, if the cluster is healthy; RunStopped if it fails."""
        self._require_healthy()
        self._run_plan(task, plan, stage)
        self._stop_at_failure()

    def _run_plan(self, task: Task, plan: Plan, stage: str) -> None:
        result = self._run.runner.run(dataclasses.replace(task, plan=plan), stage)
        self._run.results.add(result, last=False)

    def _run_all(
        self, tasks: Iterable[Task], stage: str, make: Callable[[Task], Plan], *, last: bool = False
    ) -> None:
        """Run a part of the plans of many machines at once; RunStopped if one fails."""
        todo = {task.name: dataclasses.replace(task, plan=make(task)) for task in tasks}
        self._run.run_tasks(todo, lambda task: stage, last=None if last else ())
        self._stop_at_failure()

    def _prepare_all(self, make: Callable[[Task], Plan]) -> None:
        """Give all machines the images and executables, beside those that are in use.

        Control planes and etcd's machines take turns: a busy disk makes a member of etcd slow, and a majority
        of them must not be.
        """
        in_turn = self._with_role("control_plane", "etcd")
        others = [task for task in self._tasks.values() if task not in in_turn]
        for batch in ([*in_turn[:1], *others], *([task] for task in in_turn[1:])):
            self._run_all(batch, "preparing", make)

    def _run_on_lead(self, plan: Plan, stage: str) -> None:
        """Run steps of the cluster; RunStopped if they fail."""
        lead = self._cluster.lead
        task = Task(lead, lead.name, plan, self._cluster.api, self._access())
        result = self._run.runner.run(task, stage)
        if result.message:
            self._run.results.add(result)
        self._stop_at_failure()

    def _report_other_daemon_sets(self) -> None:
        """Name those of others whose pods are not all replaced: the run does not wait for them."""
        if text := upgrade_steps.describe_other_daemon_sets(self._cluster.api):
            message = f"not kubeboot's, so the run does not wait for them: {text}"
            self._run.runner.emit(Notice("warning", message))

    @property
    def _lead(self) -> str:
        return self._cluster.lead.name

    def _access(self) -> ClusterAccess:
        """The lead's API server, and etcd wherever it runs."""
        if self._run.etcd is not None:
            return ClusterAccess(self._cluster.api, self._run.etcd.access.etcd)
        return self._cluster.access(self._lead)

    def _control_planes(self) -> tuple[Task, ...]:
        """The lead's comes first, as in `up`."""
        planes = [task for task in self._tasks.values() if task.is_control_plane]
        return tuple(sorted(planes, key=lambda task: task.name != self._lead))

    def _with_role(self, *roles: Role) -> list[Task]:
        """The machines with one of these roles, in the order of their tasks."""
        return [task for task in self._tasks.values() if task.machine.role in roles]

    def _names(self, *roles: Role) -> tuple[str, ...]:
        """The machines with these roles, one role after the other."""
        return tuple(task.name for role in roles for task in self._with_role(role))

    def _etcd(self) -> Etcd | None:
        return health.find_etcd(self._run, self._cluster)

    def _leads_etcd(self, task: Task) -> bool:
        """Whether its member leads; an unreadable one does not."""
        etcd, identity = self._etcd(), MachineIdentity(node_of(task).name)
        try:
            member = identity.find_member(etcd.members()) if etcd else None
            return bool(etcd and member and etcd.member_status(member).leads)
        except errors.KubebootError:
            return False

    def _require_healthy(self, except_for: Container[str] = ()) -> None:
        problem = health.wait_until_healthy(self._run, self._cluster, health.NOBODY, except_for)
        if self._run.runner.stop.is_set():
            raise RunStopped("the run was interrupted")
        if problem is not None:
            raise RunStopped(f"the cluster is not healthy: {problem}")

    def _stop_at_failure(self) -> None:
        failed = [name for name in self._tasks if not self._run.results.is_good(name)]
        if failed:
            raise RunStopped(f"{', '.join(failed)} failed before")
        if self._run.runner.stop.is_set():
            raise RunStopped("the run was interrupted")


def node_of(task: Task) -> NodeSettings:
    """The settings of a task's machine."""
    if task.node is None:
        raise ValueError(f"{task.name} has no settings")
    return task.node


def plan_tasks(run: FleetRun, reason: str) -> dict[str, Task]:
    """The whole plan of each machine, of which each stage runs a part; ConfigInvalid for a new machine."""
    cluster = require_cluster(run)
    tasks = run.plan_machines(cluster, run.plan_etcd_machines(cluster))
    newcomers = [task.name for task in tasks.values() if not task.is_member]
    if newcomers:
        raise errors.ConfigInvalid(
            f"{', '.join(newcomers)} do not belong to the cluster yet: nothing was changed",
            hint="run `kubeboot up` first, or take them out of the inventory",
            reason=reason,
        )
    return {
        name: dataclasses.replace(task, plan=etcd_plans.of_member(task.plan)) for name, task in tasks.items()
    }
