"""Runs a task on its machine, or previews it; each machine's outcome is one event."""

from __future__ import annotations

import contextlib
import dataclasses
import os
import threading
import time
from collections.abc import Callable

from kubeboot.base import errors, unknown
from kubeboot.cluster.machine.run_plan import dry_run_in_batches, publish_progress, without_frame
from kubeboot.cluster.workloads import pool_checks
from kubeboot.engine import failpoints, journal
from kubeboot.engine.events import (
    Emit,
    Event,
    HostFinished,
    HostStage,
    HostState,
    Notice,
    StepFinished,
)
from kubeboot.engine.scheduler import HostContext, Outcome, run
from kubeboot.engine.step import CLUSTER, Target, View
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.access.locks import Locks
from kubeboot.fleet.runs.results import failure
from kubeboot.fleet.runs.tasks import Task
from kubeboot.host.api import ConnectionLost
from kubeboot.kube.clients.cached import ClusterReadCache
from kubeboot.plans.parts import is_cluster_object
from kubeboot.steps.waits import Await

ATTEMPTS = 3
"""How often a task is tried if the connection keeps getting lost."""


@dataclasses.dataclass(frozen=True)
class Preview:
    """The result of a task's dry run, step by step."""

    task: Task
    steps: tuple[StepFinished, ...]
    refusal: errors.PreflightFailed | None = None
    """The reason why the task may not run."""
    decisions: tuple[Notice, ...] = ()
    """What the steps leave to the user, and what they could not compare."""

    @property
    def clean(self) -> bool:
        """Whether nothing would change."""
        return all(step.state == "ok" for step in self.steps)

    @property
    def imports_images(self) -> bool:
        """Whether an image would be imported or replaced."""
        return any(step.step.startswith("images/") and step.state == "drift" for step in self.steps)

    @property
    def disrupts_pods(self) -> bool:
        """Whether the kubelet or containerd would restart, or a pool's step may disturb pods."""
        return pool_checks.disrupts_pods(self.steps)

    @property
    def needs_drain(self) -> bool:
        """Whether a checkpoint of the running kubelet would be deleted."""
        return pool_checks.needs_drain(self.steps)

    @property
    def repairs_node(self) -> bool:
        """Whether the Node does not work, and the task would do more on its machine than wait."""
        differing = {step.step for step in self.steps if step.state == "drift"}
        own = (
            step for step in self.task.plan.steps if not (is_cluster_object(step) or isinstance(step, Await))
        )
        return "node/ready" in differing and any(step.id in differing for step in own)

    @property
    def change(self) -> Task:
        """The task, with what this preview has found out about it."""
        return dataclasses.replace(
            self.task,
            lacks_images=self.imports_images,
            repairs_node=self.repairs_node,
            disrupts_pods=self.disrupts_pods,
            needs_drain=self.needs_drain,
        )


def preview(task: Task, answers: ClusterReadCache) -> Preview:
    """Run all checks of a task, on views that cannot change anything."""
    view = View(task.machine.view(), task.api, task.access.etcd)
    events: list[Event] = []
    with task.machine.keep_connected():
        dry_run_in_batches(task.plan, task.on, view, task.access.api or task.api, events.append, answers)
    steps = tuple(event for event in events if isinstance(event, StepFinished))
    return Preview(task, steps, decisions=tuple(event for event in events if isinstance(event, Notice)))


def preview_alone(task: Task) -> Preview:
    """Like `preview`, for a task that shares its reads with no other."""
    with ClusterReadCache() as answers:
        return preview(task, answers)


@dataclasses.dataclass(frozen=True)
class TaskRunner:
    """Runs the tasks of one `kubeboot up` or `down`."""

    emit: Emit
    stop: threading.Event
    locks: Locks | None = None
    """None if the caller has locked the machines, or changes nothing."""
    before_task: Callable[[], None] = lambda: None
    """Called before each task, once its machine is locked. If it raises, the task fails."""

    def turn(self, machine: ConnectedMachine) -> contextlib.AbstractContextManager[None]:
        """Keep the machine locked and connected within the block. Raise Occupied if another run has it."""
        return self.locks.turn(machine) if self.locks else machine.keep_connected()

    def run(self, task: Task, stage: str) -> HostFinished:
        """Run the task in a turn of its machine. The task fails if the machine cannot be locked."""
        with contextlib.ExitStack() as turn:
            try:
                turn.enter_context(self.turn(task.machine))
                self.before_task()
            except errors.KubebootError as error:
                return failure(task.name, error)
            return self._run_locked(task, stage)

    def _run_locked(self, task: Task, stage: str) -> HostFinished:
        """After a lost connection, the task is run again: steps that are done change nothing."""
        self.emit(HostStage(task.name, stage))
        start = time.monotonic()
        for attempts_left in reversed(range(ATTEMPTS)):
            outcome = self._run_once(task)
            is_lost = any(isinstance(error, ConnectionLost) for error in outcome.failures)
            if not is_lost or not attempts_left or self.stop.is_set() or not self._reconnect(task.machine):
                break
        return _result(task, outcome, time.monotonic() - start)

    def _run_once(self, task: Task) -> Outcome:
        host, others = task.machine.host, task.access
        undo_journal = journal.Journal(host)
        undo_journal.begin(
            task.plan.command,
            remove_leftovers=any(step.on != CLUSTER for step in task.plan.steps),
            adopted=task.plan.adopted,
        )
        sites = {
            task.on: HostContext(Target(host, task.api, others.etcd), undo_journal),
            CLUSTER: HostContext(Target(host, others.api or task.api, others.etcd), undo_journal),
        }
        watch = failpoints.create_hook(os.environ)
        emit = publish_progress(host, without_frame(self.emit))
        return run(task.plan, sites, emit, stop=self.stop, failpoints=watch)

    def _reconnect(self, machine: ConnectedMachine) -> bool:
        """Wait for the machine's connection; False if it does not come back."""
        self.emit(HostStage(machine.name, "reconnecting"))
        return not isinstance(unknown.attempt(machine.host.facts, errors.Unreachable), unknown.Unknown)


def _result(task: Task, outcome: Outcome, seconds: float) -> HostFinished:
    if outcome.failures:
        return failure(task.name, outcome.failures[0], outcome.ok, outcome.changed, seconds)
    state: HostState = "skipped" if outcome.interrupted else "changed" if outcome.changed else "ok"
    return HostFinished(task.name, state, outcome.ok, outcome.changed, seconds)
