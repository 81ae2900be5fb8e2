"""Runs a plan: each step as soon as its requirements are met, the longest remaining path first."""

from __future__ import annotations

import dataclasses
import graphlib
import heapq
import queue
import threading
import time
from collections import Counter
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor

from kubeboot.base import errors, unknown
from kubeboot.engine.events import Emit, Notice, RunFinished, RunStarted, State, StepFinished, StepStarted
from kubeboot.engine.execute import (
    RunContext,
    StepJournal,
    edit_guard,
    execute_step,
    require_allowed,
    wait_for,
)
from kubeboot.engine.failpoints import NO_FAILPOINTS, FailpointHook
from kubeboot.engine.journal import Journal
from kubeboot.engine.plan import (
    Plan,
    StepKey,
    predecessors,
    remaining_seconds,
    require_known_hosts,
    required_steps,
    step_key,
)
from kubeboot.engine.step import CLUSTER, Drift, Semaphore, Step, Target, effective_impact
from kubeboot.engine.values import Values
from kubeboot.host import repeats
from kubeboot.host.api import PRIORITY, ConnectionLost

MAX_RUNNING = 24
"""The maximum number of concurrent steps. Most of them wait for a machine or an API."""


@dataclasses.dataclass(frozen=True)
class HostContext:
    """Access to a machine on which steps run, and its journal."""

    target: Target
    journal: StepJournal


def run(
    plan: Plan,
    hosts: Mapping[str, HostContext],
    emit: Emit,
    *,
    stop: threading.Event | None = None,
    values: Values | None = None,
    failpoints: FailpointHook = NO_FAILPOINTS,
) -> Outcome:
    """Run all steps of the plan. `hosts` maps each host name, and CLUSTER, to its context.

    If a step fails, only the steps that depend on it are skipped. If its machine has stayed silent, so are
    all other steps of that machine: each would wait again, or act on a state that is unknown. Any error other
    than KubebootError is a bug, and is raised when the running steps have finished.
    """
    require_known_hosts(plan, hosts)
    context = RunContext(values or Values(), emit, stop or threading.Event(), failpoints)
    names = tuple(name for name in hosts if name != CLUSTER)
    emit(RunStarted(plan.command, plan.title, len(plan.steps), names))
    return _Run(plan, hosts, context).run()


class _Run:
    """The state of one run. Only the thread that calls `run` changes it."""

    def __init__(self, plan: Plan, hosts: Mapping[str, HostContext], context: RunContext) -> None:
        self._steps = {step_key(step): step for step in plan.steps}
        self._sorter = graphlib.TopologicalSorter(predecessors(plan))
        self._requirements = required_steps(plan)
        self._remaining = remaining_seconds(plan)
        self._hosts = hosts
        self._context = context
        self._ready: list[tuple[float, StepKey]] = []
        self._slots_in_use: Counter[tuple[str, Semaphore]] = Counter()
        self._running: set[StepKey] = set()
        self._failed_or_skipped: set[StepKey] = set()
        self._silent_hosts: set[str] = set()
        self._results: queue.SimpleQueue[StepResult] = queue.SimpleQueue()
        self._stats = RunStats(context)
        self._rollback_cause: tuple[Step, errors.KubebootError] | None = None

    def run(self) -> Outcome:
        if self._is_refused():
            return self._stats.outcome()
        self._sorter.prepare()
        with ThreadPoolExecutor(MAX_RUNNING, thread_name_prefix="step") as pool:
            while self._sorter.is_active():
                self._collect_ready()
                self._start_ready(pool)
                if self._running:
                    self._finish(self._results.get())
                elif not self._ready:
                    break
        if self._rollback_cause is not None and not self._is_stopping():
            self._roll_back(*self._rollback_cause)
        self._flush_journals()
        return self._stats.outcome()

    def _is_refused(self) -> bool:
        """Check the plan's operations before any step runs. After a refusal, all other steps are skipped."""
        for key, step in self._steps.items():
            try:
                if step.operation is not None:
                    require_allowed(step, self._hosts[step.on].target.view, self._context)
            except errors.KubebootError as error:
                self._stats.add_error(step, error)
                self._stats.add(step, StepResult(key, "failed", error=error))
                for other in (each for each in self._steps if each != key):
                    self._stats.add(self._steps[other], StepResult(other, "skipped"))
                return True
        return False

    def _flush_journals(self) -> None:
        """Flush the journals. A failure loses only records of written files, which the next run recreates."""
        for host in self._hosts.values():
            if isinstance(host.journal, Journal) and not self._stats.has_lost_connection:
                unknown.attempt(host.journal.flush)

    def _roll_back(self, step: Step, error: errors.KubebootError) -> None:
        """Restore the configuration that worked before this run, and add the result to the step's error."""
        target, context = self._hosts[step.on].target, self._context
        guard = edit_guard(step, target, self._hosts[step.on].journal, context)
        try:
            restored = context.last_working.restore(guard.wrap(target) if guard else target)
            error.message += "".join(f"; {reason}" for reason in restored.kept)
            if not restored.any:
                return
            context.emit(
                Notice("warning", "the new configuration does not work: restoring the previous one", step.on)
            )
            if step.settle is not None:
                not_failed = RunContext(context.values, context.emit, context.stop)
                # the recorded crashes were caused by the new configuration
                wait_for(step, step.settle, target, not_failed, may_give_up=False)
            rest = "the rest of " if restored.kept else ""
            error.message += f"; {rest}the previous configuration was restored, and works"
        except errors.KubebootError as problem:
            error.message += f"; restoring the previous configuration failed: {problem.message}"

    def _collect_ready(self) -> None:
        """Push the steps that can start onto the heap, and skip the steps whose requirements have failed."""
        while keys := self._sorter.get_ready():
            for key in keys:
                if self._is_stopping() or self._requirements[key] & self._failed_or_skipped:
                    self._finish_without_success(StepResult(key, "skipped"))
                else:
                    heapq.heappush(self._ready, (-self._remaining[key], key))

    def _is_stopping(self) -> bool:
        return self._context.stop.is_set() or self._stats.bug is not None

    def _finish_without_success(self, result: StepResult) -> None:
        self._failed_or_skipped.add(result.key)
        self._stats.add(self._steps[result.key], result)
        self._sorter.done(result.key)

    def _start_ready(self, pool: ThreadPoolExecutor) -> None:
        blocked: list[tuple[float, StepKey]] = []
        while self._ready and len(self._running) < MAX_RUNNING:
            entry = heapq.heappop(self._ready)
            key = entry[1]
            if self._is_stopping() or key[0] in self._silent_hosts:
                self._finish_without_success(StepResult(key, "skipped"))
            elif any(self._slots_in_use[slot] >= slot[1].capacity for slot in self._slots_of(key)):
                blocked.append(entry)
            else:
                self._slots_in_use.update(self._slots_of(key))
                self._running.add(key)
                pool.submit(self._execute, self._steps[key])
        for entry in blocked:
            heapq.heappush(self._ready, entry)

    def _slots_of(self, key: StepKey) -> set[tuple[str, Semaphore]]:
        slots = self._steps[key].needed_semaphores()
        return {(key[0] if slot.scope == "host" else CLUSTER, slot) for slot in slots}

    def _execute(self, step: Step) -> None:
        """Execute a step in a worker thread. This never raises, and always reports a result."""
        began = time.monotonic()
        try:
            PRIORITY.set(self._remaining[step_key(step)])
            self._context.emit(StepStarted(step.id, step.on, step.title))
            host = self._hosts[step.on]
            drift = execute_step(step, host.target, host.journal, self._context)
            result = StepResult(
                step_key(step), "changed" if drift else "ok", time.monotonic() - began, drift=drift
            )
        except BaseException as error:
            result = StepResult(step_key(step), "failed", time.monotonic() - began, error=error)
        self._results.put(result)

    def _finish(self, result: StepResult) -> None:
        self._running.discard(result.key)
        self._slots_in_use.subtract(self._slots_of(result.key))
        step, error = self._steps[result.key], result.error
        if error is None:
            self._stats.add(step, result)
            self._sorter.done(result.key)
            return
        if (
            step.rollback_on_failure
            and isinstance(error, errors.KubebootError)
            and self._rollback_cause is None
        ):
            self._rollback_cause = step, error
        if step.on != CLUSTER and repeats.is_given_up(error):
            self._silent_hosts.add(step.on)
        self._stats.add_error(step, error)
        self._finish_without_success(result)


# The results of a run, which are reported and counted as steps finish.


@dataclasses.dataclass(frozen=True)
class Outcome:
    """The result of a run."""

    ok: int
    changed: int
    skipped: int
    failures: tuple[errors.KubebootError, ...]
    """The failures, in the order in which they happened."""
    seconds: float
    interrupted: bool
    values: Values

    def raise_for_failure(self) -> None:
        """Raise the first failure, or Interrupted."""
        if self.failures:
            raise self.failures[0]
        if self.interrupted:
            raise errors.Interrupted("stopped", hint="run the same command again; finished steps are kept")


@dataclasses.dataclass(frozen=True)
class StepResult:
    key: StepKey
    state: State
    seconds: float = 0.0
    drift: Drift | None = None
    error: BaseException | None = None


class RunStats:
    """Counts and reports the results of one run. Used by the thread that runs the plan."""

    def __init__(self, context: RunContext) -> None:
        self._context = context
        self._counts: Counter[State] = Counter()
        self._failures: list[errors.KubebootError] = []
        self._skipped: set[StepKey] = set()
        self._began = time.monotonic()
        self.bug: BaseException | None = None
        """The first error that is not a KubebootError."""

    @property
    def has_lost_connection(self) -> bool:
        return any(isinstance(error, ConnectionLost) for error in self._failures)

    def add(self, step: Step, result: StepResult) -> None:
        """Count and report a step that has finished."""
        self._counts[result.state] += 1
        if result.state == "skipped":
            self._skipped.add(result.key)
        drift, error = result.drift, result.error
        self._context.emit(
            StepFinished(
                step=step.id,
                host=step.on,
                title=step.title,
                state=result.state,
                seconds=result.seconds,
                at=time.monotonic() - self._began,
                summary=drift.summary if drift else str(error or ""),
                change=drift.change if drift else "",
                impact=effective_impact(step, drift),
                diff=drift.diff if drift else None,
                reason=error.reason if isinstance(error, errors.KubebootError) else None,
                deletes=drift.deletes if drift else (),
                needs_consent=drift.needs_consent if drift else (),
            )
        )

    def add_error(self, step: Step, error: BaseException) -> None:
        """Keep the error of a step, unless it was interrupted."""
        if not isinstance(error, errors.KubebootError):
            self.bug = self.bug or error
        elif not isinstance(error, errors.Interrupted):
            error.host = error.host or step.on
            error.step = error.step or step.id
            self._failures.append(error)
            self._context.failed.set()

    def outcome(self) -> Outcome:
        """Report the end of the run and return its result; raise the bug, if there was one."""
        seconds, count = time.monotonic() - self._began, self._counts
        interrupted = self._context.stop.is_set()
        self._context.emit(
            RunFinished(
                count["ok"], count["changed"], count["failed"], count["skipped"], seconds, interrupted
            )
        )
        if self.bug is not None:
            raise self.bug
        for error in self._failures:
            error.symptoms = tuple(each._replace(skipped=frozenset(self._skipped)) for each in error.symptoms)
        return Outcome(
            ok=count["ok"],
            changed=count["changed"],
            skipped=count["skipped"],
            failures=tuple(self._failures),
            seconds=seconds,
            interrupted=interrupted,
            values=self._context.values,
        )
