"""The order in which machines are updated and rebooted, and what happens on each of them."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Iterator, Mapping, Sequence

from kubeboot.base import errors
from kubeboot.components.workloads.turns import Turn
from kubeboot.config.node import Role
from kubeboot.engine.events import HostFinished
from kubeboot.engine.plan import Plan
from kubeboot.fleet.access import connect
from kubeboot.fleet.runs.results import RunStopped
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.staged_run import Stage, StagedRun, node_of
from kubeboot.fleet.runs.tasks import Task
from kubeboot.kube.records.maintenance_record import Maintenance
from kubeboot.operations.os import plans, reboots, survey, unmanaged_etcd
from kubeboot.operations.os.options import MaintenanceOptions
from kubeboot.operations.os.survey import Needs


class ClusterMaintenance(StagedRun):
    """One run of `os upgrade` or `os reboot`. A machine that fails stays cordoned and stops the run."""

    def __init__(
        self, run: FleetRun, needs: Mapping[str, Needs], record: Maintenance, options: MaintenanceOptions
    ) -> None:
        super().__init__(run, {name: each.task for name, each in needs.items()}, options.purpose.name)
        self._needs, self._record, self._options = needs, record, options
        self._view = run.disruptions.guard.view
        self._missed = {name: each.updates.problem for name, each in needs.items()}
        """Why each machine may lack updates, if it may."""

    def stages(self) -> tuple[Stage, ...]:
        """Return the stages in order, or none if there is no work and no unfinished earlier run."""
        interrupted = [each.task for each in self._needs.values() if each.is_interrupted]
        canaries, others = self._run.disruptions.canaries(self._waiting("worker"))
        canary = "one worker of each pool" if canaries[1:] else "one worker"
        pace = "as their pools allow" if self._run.disruptions.pools.limits else _at_a_time(self._batch_size)
        table = (
            ("finish the machines of the interrupted run", self._resume, interrupted),
            (f"{canary} as a canary", self._change_in_turn, canaries),
            (f"the other workers, {pace}", self._change_in_batches, others),
            ("load balancers, one at a time", self._change_in_turn, self._waiting("load_balancer")),
            ("control planes and etcd, one at a time, the leader last", self._change_in_turn,
             sorted(self._waiting("control_plane", "etcd"), key=self._is_leader)),
        )  # fmt: skip
        work = [
            Stage(functools.partial(change, tasks), title, tuple(task.name for task in tasks), title)
            for title, change, tasks in table
            if tasks
        ]
        return (Stage(self.begin), *work, Stage(self.finish)) if work or not self._record.finished else ()

    def begin(self) -> None:
        """Request the unconditional reboots before recording them, so that a later run repeats none."""
        record, stored = self._record, survey.read_record(self._run)
        if (stored.machines, stored.current) != (record.machines, record.current):
            raise RunStopped("another run has changed machines since the plan was made")
        work = [each for each in self._needs.values() if each.has_work]
        drained = {each.task.on for each in work if each.drains}
        self._run.disruptions.begin((each.task for each in work), drained, self._batch_size)
        requested = {*record.requested}
        if self._options.reboot == "always":
            new = (task for task in self._tasks.values() if task.name not in requested)
            self._run_all(new, "requesting a reboot", lambda task: plans.plan_request(node_of(task)))
            requested |= self._tasks.keys()
        self._save(
            dataclasses.replace(
                record,
                command=self._options.command_line
                if self._tasks.keys() >= {*record.machines}
                else record.command,
                machines=sorted({*record.machines, *self._tasks}),
                requested=sorted(requested),
                finished=False,
            )
        )

    def finish(self) -> None:
        """Update the record. It stays unfinished for interrupted machines that --limit has left out."""
        self._require_recovered()
        if any(each.drains for each in self._needs.values()):
            self._spread_dns()
        self._save(self._record.only({*self._record.machines} - self._tasks.keys()))

    def report_finished(self) -> None:
        """Report the machines that may lack updates as failed. They have not stopped the others."""
        for name, missed in self._missed.items():
            if error := survey.repository_error(self._run, missed):
                self._run.results.fail({name: error})
            else:
                self._run.results.add(HostFinished(name, "ok"))

    def _save(self, record: Maintenance) -> None:
        self._run_on_lead(plans.plan_record(self._lead, record), "recording")
        self._record = record

    def _waiting(self, *roles: Role) -> list[Task]:
        """Return the machines that are still to be changed. One with a member counts as an etcd machine."""
        needs = (
            each
            for each in self._needs.values()
            if ("etcd" if each.has_unmanaged_etcd else each.task.machine.role) in roles
        )
        return [each.task for each in needs if each.has_work and not each.is_interrupted]

    def _is_leader(self, task: Task) -> bool:
        return plans.runs_etcd(self._cluster.facts.spec, node_of(task)) and self._leads_etcd(task)

    @property
    def _batch_size(self) -> int:
        return self._options.batch_size(len(self._run.options.inventory.with_role("worker")))

    def _resume(self, tasks: Sequence[Task]) -> None:
        """The guard orders the workers, because one may have to wait for the return of another."""
        self._change_in_turn([task for task in tasks if task.machine.role != "worker"])
        self._change_in_batches([task for task in tasks if task.machine.role == "worker"])

    def _change_in_batches(self, tasks: Sequence[Task]) -> None:
        for batch in self._run.disruptions.split(tasks, self._batch_size):
            self._change_together(batch)

    def _change_in_turn(self, tasks: Sequence[Task]) -> None:
        """Change one machine at a time, choosing the next each time, since etcd may elect a new leader."""
        left = {task.name: task for task in tasks}
        while left:
            self._change_together([left.pop(min(left.values(), key=self._is_leader).name)])

    def _change_together(self, batch: Sequence[Task]) -> None:
        """Change a batch. An interrupted machine need not be healthy, because finishing it repairs it."""
        self._require_healthy(except_for={task.on for task in batch if self._needs[task.name].is_interrupted})
        needs = {task.name: self._needs[task.name] for task in batch}
        with self._disrupting(batch):
            self._save(dataclasses.replace(self._record, current=sorted({*self._record.current, *needs})))
            self._run_together(batch, self._change)
        self._save(dataclasses.replace(self._record, current=sorted({*self._record.current} - needs.keys())))

    def _change(self, task: Task, turn: Turn | None) -> None:
        needs = self._needs[task.name]
        for stage, plan in self._list_work(needs, turn):
            self._run_plan(needs.task, plan, stage)
            if not self._run.results.is_good(needs.task.name) or self._run.runner.stop.is_set():
                return

    def _list_work(self, needs: Needs, turn: Turn | None) -> Iterator[tuple[str, Plan]]:
        """Yield the plans one by one, because only the updates show whether a reboot is needed."""
        machine, node, spec = needs.task.machine, node_of(needs.task), self._cluster.facts.spec
        run, options, updates = self._run, self._options, needs.updates.names
        seconds, ignored = run.options.drain_seconds, run.factory.ignored
        drain = [("draining", plans.plan_drain(node, seconds, turn, ignored))] if needs.drains else []
        drains_first = bool(updates) and needs.can_move_pods
        if drains_first:
            yield from drain
        if needs.manager and (updates or needs.is_interrupted):
            yield "updating packages", plans.plan_packages(node, needs.manager, updates, survey.proxy_of(run))
            self._missed[machine.name] = survey.find_missed(run, needs, needs.manager)
        if options.reboot != "never" and machine.host.reboot_reasons():
            if not drains_first:
                yield from drain
            if node.role != "worker":  # the drain and the updates may have taken a long time
                self._require_healthy(except_for={node.name})
            self._require_unmanaged_etcd()
            yield "requesting a reboot", plans.plan_request(node, self._view if needs.drains else None)
            if turn:
                turn.stop_pods(reboots=True)
            has_peers = node.role != "worker" and len(run.options.inventory.with_role(node.role)) > 1
            yield "rebooting", plans.plan_reboot(spec, node, shares_virtual_ip=has_peers)
            connect.disconnect(machine.host)
            reboots.wait_for_return(machine.entry, run.connector.opener, options.reboot_seconds)
        if options.reboot != "never":
            self._require_unmanaged_etcd()
        yield "returning to service", plans.plan_return(spec, node, is_updated=options.updates_packages)

    def _require_unmanaged_etcd(self) -> None:
        if problem := unmanaged_etcd.wait_until_healthy(self._run):
            raise errors.KubebootError(
                f"no further machine is rebooted, because a member is not healthy: {problem}",
                hint="repair that member, and run the same command again",
                reason="KB_ETCD_QUORUM",
            )


def _at_a_time(size: int) -> str:
    return f"up to {size} at a time" if size > 1 else "1 at a time"
