"""A run that changes a cluster stage by stage: an upgrade, a rotation, an adoption or a network change.

Each stage starts only after the previous one has been verified. A failure stops the run. The next run resumes
there, because each stage checks the state of the machines.
"""

from __future__ import annotations

import contextlib
import dataclasses
import threading
import time
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence

from kubeboot.artifacts.api import Catalog
from kubeboot.base import errors, read_only, unknown
from kubeboot.cluster.machine.run_plan import ClusterAccess, interruptible
from kubeboot.components.etcd import etcd_machine
from kubeboot.components.network import coredns
from kubeboot.components.upgrade import upgrade_steps
from kubeboot.components.workloads.turns import Turn
from kubeboot.config import existing_cluster
from kubeboot.config.node import NodeSettings, Role
from kubeboot.config.rules import feature_gates
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit, HostFinished, Notice
from kubeboot.engine.plan import Plan
from kubeboot.fleet.access import login
from kubeboot.fleet.access.connect import DISCOVERY_ROLES, Connector
from kubeboot.fleet.access.locks import Locks
from kubeboot.fleet.discovery.discover import Cluster, existing_cluster_error
from kubeboot.fleet.options import FleetOptions, FleetResult
from kubeboot.fleet.runs import edited_manifests, health
from kubeboot.fleet.runs.delivery import ArtifactSources
from kubeboot.fleet.runs.execute import TaskRunner
from kubeboot.fleet.runs.locking import locking
from kubeboot.fleet.runs.purpose import Purpose
from kubeboot.fleet.runs.request import Request, check_request
from kubeboot.fleet.runs.results import TRY_AGAIN, RunStopped, run_started
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.start import examine, start_run
from kubeboot.fleet.runs.tasks import Task
from kubeboot.kube.etcd.etcd_api import Etcd
from kubeboot.kube.objects.machine_identity import MachineIdentity
from kubeboot.kube.objects.names import shortened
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
        runner = TaskRunner(emit, stop)
        run = _discover(purpose, request, connector, runner)
        with locking(run) as locks:
            change(run, locks)
        return run.finish(start)


@contextlib.contextmanager
def preview_cluster(
    purpose: Purpose,
    options: FleetOptions,
    emit: Emit,
    opener: login.OpenHost,
) -> Iterator[FleetRun]:
    """Yield the same run as `change_cluster`, for a preview that changes nothing."""
    request = _check_options(options, emit)
    with Connector(emit, opener) as connector:
        if read_only.is_active():
            connector.reserve(request.machines)
            connector.connect_early(each for each in request.machines if each.role not in DISCOVERY_ROLES)
        runner = TaskRunner(emit, threading.Event())
        yield _discover(purpose, request, connector, runner, dry_run=True)


def _check_options(options: FleetOptions, emit: Emit) -> Request:
    """Return the request. A version in the configuration is ignored, because the command specifies one."""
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
    run = start_run(examine(request, connector, runner, purpose), dry_run=dry_run)
    require_cluster(run)
    run.discover_etcd()
    run.report_left_out()
    return run


def require_cluster(run: FleetRun) -> Cluster:
    """Return the run's cluster. Raise Unreachable if it does not exist yet or does not respond."""
    if run.cluster is None and run.lead.facts.joined:
        raise existing_cluster_error([run.lead.name])
    if run.cluster is None:
        advice = "create one with `kubeboot up` or `kubeboot init`, in any supported version"
        if any(etcd_machine.read_description(each.host) for each in run.discovered.machines):
            advice = (
                "its etcd machines are set up: if the control planes were lost, use `kubeboot restore FILE`; "
                "if `kubeboot up` was interrupted, repeat it"
            )
        raise errors.Unreachable(
            f"there is no cluster on the control planes of {run.options.inventory.source}",
            hint=advice,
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

    Nothing else in the configuration changes, so a failed stage has only one possible cause. The checks
    before an upgrade report the settings that the version rejects (`preflight.component_flags`).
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
        control_plane=run.lead,
    )
    run.factory = dataclasses.replace(run.factory, sources=sources, upgrading=run.purpose.changes_version)
    use_spec(run, spec)


def use_spec(run: FleetRun, spec: ClusterSpec) -> None:
    """Make the run's tasks apply this configuration, as if the cluster already had it."""
    cluster = require_cluster(run)
    run.factory = dataclasses.replace(run.factory, spec=spec)
    run.cluster = dataclasses.replace(cluster, facts=dataclasses.replace(cluster.facts, spec=spec))


@dataclasses.dataclass(frozen=True)
class Stage:
    """A stage and its description. A preview omits a stage that has no machines."""

    run: Callable[[], None]
    title: str = ""
    machines: tuple[str, ...] = ()
    notice: str = ""
    """The notice that the run prints when the stage begins."""


class StagedRun:
    """The base class that runs stages, with the operations that they share.

    `tasks` has each machine's whole plan, of which each stage runs a part. `label` prefixes the notices.
    """

    def __init__(self, run: FleetRun, tasks: Mapping[str, Task], label: str) -> None:
        self._run, self._cluster, self._tasks, self._label = run, require_cluster(run), tasks, label

    def run(self, stages: Iterable[Stage], locks: Locks) -> bool:
        """Lock the servers, run the stages in order, and return whether all of them succeeded.

        A worker is locked only during its turns, but must be free at the start. After a failure, the
        remaining machines are reported as skipped. Raises Occupied if another run is changing the cluster.
        """
        try:
            self._run.results.fail(locks.lock_all(task.machine for task in self._tasks.values()))
            self._stop_at_failure()
            for stage in stages:
                if stage.notice:
                    self._announce(stage.notice)
                stage.run()
        except RunStopped as stopped:
            self._run.results.skip(self._tasks, str(stopped), stopped.hint)
            return False
        except errors.Interrupted as stopped:
            self._run.results.skip(self._tasks, f"the run was interrupted: {stopped.message}", TRY_AGAIN)
            return False
        return True

    def list_stages(self, stages: Iterable[Stage]) -> None:
        """Announce the stages with their machines, for a dry run."""
        for stage in stages:
            if stage.machines:
                self._announce(f"{stage.title}: {', '.join(stage.machines)}")

    def report_finished(self) -> None:
        """Report every machine as finished for this run."""
        for name in self._tasks:
            self._run.results.add(HostFinished(name, "ok"))

    def warn_of_edits(self) -> None:
        """Warn about manual manifest edits that this run will overwrite."""
        edited_manifests.warn(self._run, self._tasks.values())

    def _announce(self, text: str) -> None:
        self._run.runner.emit(Notice("info", f"{self._label}: {text}"))

    def _run_when_healthy(self, task: Task, plan: Plan, stage: str) -> None:
        """Run a part of a machine's plan once the cluster is healthy. Raise RunStopped if it fails."""
        self._require_healthy()
        self._run_plan(task, plan, stage)
        self._stop_at_failure()

    @contextlib.contextmanager
    def _disrupting(self, batch: Sequence[Task]) -> Iterator[None]:
        """Let the block disrupt these machines. Raise RunStopped if it fails, or workloads do not recover."""
        self._run.disruptions.before(batch)
        yield
        self._stop_at_failure()
        self._run.disruptions.after(batch)

    def _require_recovered(self) -> None:
        """Wait for the workloads that an earlier run has left. Raise RunStopped if they do not recover."""
        self._run.disruptions.finish()

    def _run_together(self, batch: Sequence[Task], work: Callable[[Task, Turn | None], None]) -> None:
        """Work on the machines of a batch at once. Each stays locked from its drain to the end."""

        def run_locked(task: Task, turn: Turn | None) -> None:
            with self._run.runner.turn(task.machine):
                work(task, turn)

        self._run.disruptions.run_together(batch, run_locked)

    def _run_plan(self, task: Task, plan: Plan, stage: str) -> None:
        result = self._run.runner.run(dataclasses.replace(task, plan=plan), stage)
        self._run.results.add(result, last=False)

    def _run_all(
        self, tasks: Iterable[Task], stage: str, make: Callable[[Task], Plan], *, last: bool = False
    ) -> None:
        """Run a part of the plans of many machines in parallel. Raise RunStopped if one fails."""
        todo = {task.name: dataclasses.replace(task, plan=make(task)) for task in tasks}
        self._run.run_tasks(todo, lambda task: stage, last=None if last else ())
        self._stop_at_failure()

    def _prepare_all(self, make: Callable[[Task], Plan]) -> None:
        """Copy the images and executables to all machines, next to those that are in use.

        Control planes and dedicated etcd machines take turns, because a busy disk slows an etcd member down,
        and that must not happen to a majority at once.
        """
        in_turn = self._with_role("control_plane", "etcd")
        others = [task for task in self._tasks.values() if task not in in_turn]
        for batch in ([*in_turn[:1], *others], *([task] for task in in_turn[1:])):
            self._run_all(batch, "preparing", make)

    def _run_on_lead(self, plan: Plan, stage: str) -> None:
        """Run cluster-wide steps on the lead. Raise RunStopped if they fail."""
        lead = self._cluster.lead
        task = Task(lead, lead.name, plan, self._cluster.api, self._access())
        result = self._run.runner.run(task, stage)
        if result.message:
            self._run.results.add(result)
        self._stop_at_failure()

    def _spread_dns(self) -> None:
        """Spread the CoreDNS pods, which a drain or a rolling restart may have left on one Node.

        The scheduler may choose the same Node again, which does not fail the run.
        """
        cluster = self._cluster
        if cluster.facts.spec.dns.managed:
            plan = Plan(
                "up", "spread the CoreDNS pods", coredns.spread_again_steps(), {self._lead: "control_plane"}
            )
            self._run.runner.run(Task(cluster.lead, self._lead, plan, cluster.api), "spreading CoreDNS")

    def _report_other_daemon_sets(self) -> None:
        """Warn about unfinished rollouts of user-managed DaemonSets, which the run does not wait for."""
        if text := upgrade_steps.describe_other_daemon_sets(self._cluster.api):
            message = f"the run does not wait for these rollouts, which kubeboot does not manage: {text}"
            self._run.runner.emit(Notice("warning", message))

    @property
    def _lead(self) -> str:
        return self._cluster.lead.name

    def _access(self) -> ClusterAccess:
        """Return access to the lead's API server, and to etcd wherever it runs."""
        if self._run.etcd is not None:
            return ClusterAccess(self._cluster.api, self._run.etcd.access.etcd)
        return self._cluster.access(self._lead)

    def _control_planes(self) -> tuple[Task, ...]:
        """Return the tasks of the control planes with the lead first, as in `up`."""
        planes = [task for task in self._tasks.values() if task.is_control_plane]
        return tuple(sorted(planes, key=lambda task: task.name != self._lead))

    def _with_role(self, *roles: Role) -> list[Task]:
        """Return the tasks of the machines with one of these roles, in their original order."""
        return [task for task in self._tasks.values() if task.machine.role in roles]

    def _names(self, *roles: Role) -> tuple[str, ...]:
        """Return the names of the machines with these roles, grouped by role."""
        return tuple(task.name for role in roles for task in self._with_role(role))

    def _etcd(self) -> Etcd | None:
        return health.find_etcd(self._run, self._cluster)

    def _leads_etcd(self, task: Task) -> bool:
        """Return whether the machine's etcd member is known to lead, which only decides the order.

        A member that does not respond comes first, because its turn may repair it.
        """
        etcd, identity = self._etcd(), MachineIdentity(node_of(task).name)

        def leads() -> bool:
            member = identity.find_member(etcd.members()) if etcd else None
            return bool(etcd and member and etcd.member_status(member).leads)

        return unknown.attempt(leads) is True

    def _require_healthy(self, except_for: Container[str] = ()) -> None:
        problem = health.wait_until_healthy(self._run, self._cluster, health.NOBODY, except_for)
        if self._run.runner.stop.is_set():
            raise RunStopped("the run was interrupted")
        if problem is not None:
            raise RunStopped(f"the cluster is not healthy: {problem}", health.advise(self._run.verdict))

    def _stop_at_failure(self) -> None:
        failed = [name for name in self._tasks if not self._run.results.is_good(name)]
        if failed:
            raise RunStopped(f"the run stopped because {shortened(failed)} failed")
        if self._run.runner.stop.is_set():
            raise RunStopped("the run was interrupted")


def node_of(task: Task) -> NodeSettings:
    """Return the settings of a task's machine."""
    if task.node is None:
        raise ValueError(f"{task.name} has no settings")
    return task.node


def plan_tasks(run: FleetRun, reason: str) -> dict[str, Task]:
    """Return each machine's whole plan, for stages to run in parts. Raise ConfigInvalid for a new one."""
    cluster = require_cluster(run)
    tasks = run.plan_machines(cluster, run.plan_etcd_machines(cluster))
    newcomers = [task.name for task in tasks.values() if not task.is_member]
    if newcomers:
        raise errors.ConfigInvalid(
            f"these machines are not in the cluster yet: {', '.join(newcomers)}; nothing was changed",
            hint="run `kubeboot up` first, or take them out of the inventory",
            reason=reason,
        )
    return members(tasks)


def members(tasks: Mapping[str, Task]) -> dict[str, Task]:
    """Return the tasks of existing members. New machines join after the change."""
    return {
        name: dataclasses.replace(task, plan=etcd_plans.of_member(task.plan))
        for name, task in tasks.items()
        if task.is_member
    }
