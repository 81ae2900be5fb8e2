"""`kubeboot adopt --undo`: the stages that roll an adopted cluster back to kubeadm."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Mapping

from kubeboot.base import errors
from kubeboot.cluster.options import NO_WAIT
from kubeboot.components.kubelet.config import LOCAL_LB
from kubeboot.config import versions
from kubeboot.engine import journal
from kubeboot.engine.events import Emit
from kubeboot.engine.undo import Undo
from kubeboot.fleet.access import login
from kubeboot.fleet.access.locks import Locks
from kubeboot.fleet.options import FleetOptions, FleetResult
from kubeboot.fleet.runs import staged_run
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.staged_run import Stage, node_of
from kubeboot.fleet.runs.tasks import Task
from kubeboot.host import batch_reads
from kubeboot.kube.clients.api import Object, describe_object
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.records.adoption_record import Adoption
from kubeboot.operations.adopt import begin, plans
from kubeboot.operations.adopt.kubelet_restarts import KubeletRestarts
from kubeboot.operations.adopt.steps import adopted_objects

_BRIEF_WAIT = dataclasses.replace(NO_WAIT, seconds=60.0, waits=True, stops=False)
"""The wait while the endpoints of Services are held. No workload can stop a rollback."""


def undo(options: FleetOptions, emit: Emit, opener: login.OpenHost = login.open_host) -> FleetResult:
    """Restore all machines and objects to their state before the adoption, or raise ConfigInvalid."""

    def change(run: FleetRun, locks: Locks) -> None:
        holds = versions.resets_readiness(staged_run.require_cluster(run).facts.spec.kubernetes_version)
        run.options = dataclasses.replace(run.options, workloads=_BRIEF_WAIT if holds else NO_WAIT)
        rollback = _prepare(run)
        rollback.run(rollback.stages(), locks)

    return staged_run.change_cluster(begin.ADOPTION, options, emit, opener, change)


def plan(options: FleetOptions, emit: Emit, opener: login.OpenHost = login.open_host) -> tuple[str, ...]:
    """Describe what `undo` would change, or raise the error with which it would refuse."""
    with staged_run.preview_cluster(begin.ADOPTION, options, emit, opener) as run:
        return tuple(_prepare(run).describe())


def _prepare(run: FleetRun) -> AdoptionRollback:
    run.connect_pending()
    record = _require_rollback_possible(run)
    begin.use_recorded_spec(run)
    tasks = staged_run.plan_tasks(run, "KB_ADOPTION")
    journals = run.results.on_each(tasks, _read_journal)
    _require_all_adopted(run, tasks, journals, record)
    return AdoptionRollback(run, tasks, journals, record)


def _require_rollback_possible(run: FleetRun) -> Adoption:
    facts, record = staged_run.require_cluster(run).facts, begin.require_foreign(run)
    if change := next((each for each in facts.changes if not isinstance(each, Adoption)), None):
        raise errors.ConfigInvalid(
            f"a rollback to kubeadm is no longer possible after {change.sentence}",
            hint="to roll back an upgrade, use `kubeboot upgrade abort`",
            reason="KB_ADOPTION",
        )
    return dataclasses.replace(record, undone=True, finished=False)


@dataclasses.dataclass(frozen=True)
class MachineJournal:
    """The adoption's changes in a machine's journal. Data directories stay, because pods still use them."""

    exists: bool = False
    changes: tuple[tuple[str, Undo], ...] = ()
    was_kubeadms: bool = True
    """False for a machine that kubeboot has joined."""


def _read_journal(task: Task) -> MachineJournal:
    view = task.machine.view()
    entries = batch_reads.fetch_and_read(view, lambda: journal.read_entries(view))
    undo_list = batch_reads.fetch_and_read(view, lambda: journal.read_undos(view, "before"))
    changes = tuple((step, undo) for step, undo in undo_list if not step.startswith("trees/"))
    first = next((entry for entry in entries if entry.get("step", "").startswith("kubelet/")), None)
    return MachineJournal(bool(entries), changes, was_kubeadms=first is None or "before" in first)


def _require_all_adopted(
    run: FleetRun, tasks: Mapping[str, Task], journals: Mapping[str, MachineJournal], record: Adoption
) -> None:
    """Raise ConfigInvalid unless something was adopted and every Node can be rolled back."""
    if not record.started_at and not any(each.exists for each in journals.values()):
        raise errors.ConfigInvalid(
            "this kubeadm cluster has not been adopted, so there is nothing to undo", reason="KB_ADOPTION"
        )
    if joined := [name for name, each in journals.items() if not each.was_kubeadms]:
        raise errors.ConfigInvalid(
            f"machines that were joined by kubeboot cannot be rolled back to kubeadm: {shortened(joined)}",
            hint="remove them from the cluster with `kubeboot node remove` first",
            reason="KB_ADOPTION",
        )
    known = {node_of(task).name for task in tasks.values()}
    nodes = staged_run.require_cluster(run).api.list("v1", "Node", labels="=".join(LOCAL_LB), keep=_name)
    if missing := [name for name in nodes if name not in known]:
        raise errors.ConfigInvalid(
            f"these adopted Nodes are not in the inventory, or are unreachable: {shortened(missing)}",
            hint="the rollback needs all adopted Nodes; if one no longer exists: `kubectl delete node NAME`",
            reason="KB_ADOPTION",
        )


def _name(node: Object) -> str:
    return str(node["metadata"]["name"])


class AdoptionRollback(KubeletRestarts):
    """The rollback of an adoption. After a failure, the remaining machines are reported as skipped."""

    def __init__(
        self,
        run: FleetRun,
        tasks: Mapping[str, Task],
        journals: Mapping[str, MachineJournal],
        record: Adoption,
    ) -> None:
        super().__init__(run, tasks, "rolling back to kubeadm")
        self._journals, self._record = journals, record

    def stages(self) -> tuple[Stage, ...]:
        """Return the stages. Objects come first, so that no pod needs haproxy when it is stopped."""
        machines = "restoring the kubelets and control planes, one machine at a time"
        return (
            Stage(self.restore_objects),
            Stage(self.restore_machines, notice=machines),
            Stage(self.finish),
        )

    def describe(self) -> Iterator[str]:
        """Yield the changes of the stages, with the restarts and outages that they cause."""
        if (former := adopted_objects.read_former(self._cluster.api)) is not None:
            workloads = [each for each in former.existing if each["kind"] in ("DaemonSet", "Deployment")]
            yield from (f"restore {describe_object(each)}, which may replace its pods" for each in workloads)
            yield f"restore {len(former.existing) - len(workloads)} other objects, such as settings and roles"
            yield f"delete the {len(former.missing)} objects that the adoption created"
        for task in self._in_order():
            if (found := self._journals.get(task.name)) and found.exists:
                yield f"return {task.name} to kubeadm{self._describe_restarts(task, found)}"
        yield "remove kubeboot's records from the cluster"

    def _describe_restarts(self, task: Task, found: MachineJournal) -> str:
        restarts = ["containerd"] if "runtime/unit" in dict(found.changes) else []
        outage = ""
        if plans.has_own_kubelet(found.changes):
            restarts += ["the kubelet", *(["the control plane's pods"] if task.is_control_plane else [])]
            outage = "; the API is unavailable meanwhile" if self._control_planes() == (task,) else ""
        return f", which restarts {', '.join(restarts)}{outage}" if restarts else ""

    def _in_order(self) -> tuple[Task, ...]:
        planes = self._control_planes()
        return (*(task for task in self._tasks.values() if task not in planes), *reversed(planes))

    def restore_objects(self) -> None:
        """Record the rollback, and restore the cluster's objects."""
        lead = self._tasks[self._lead]
        self._run.disruptions.begin(())
        if self._record.started_at:
            self._run_on_lead(plans.plan_record(lead.on, lead.plan, self._record), "recording")
        former = adopted_objects.read_former(self._cluster.api)
        if former is not None:
            self._announce("restoring kube-proxy, flannel, CoreDNS and the settings")
            self._run_on_lead(plans.plan_former_objects(lead.on, former), "restoring the cluster's objects")

    def restore_machines(self) -> None:
        """Restore the machines, first those whose kubelet an interrupted run has left stopped."""
        stopped = self._find_stopped()
        for task in stopped:
            self._roll_back(task)
        for task in self._in_order():
            if task not in stopped:
                self._require_healthy()
                self._roll_back(task)

    def finish(self) -> None:
        """Remove what only kubeboot reads."""
        lead, nodes = self._tasks[self._lead], [node_of(task).name for task in self._tasks.values()]
        self._run_on_lead(plans.plan_end_of_return(lead.on, nodes), "removing kubeboot's records")
        self.report_finished()

    def _roll_back(self, task: Task) -> None:
        found, port = self._journals[task.name], self._cluster.facts.spec.api_server.bind_port
        if found.exists:
            with self._keeping_endpoints([task] if plans.has_own_kubelet(found.changes) else []):
                plan = plans.plan_return(task.on, node_of(task), port, found.changes)
                self._run_plan(task, plan, "rolling back to kubeadm")
                self._stop_at_failure()
