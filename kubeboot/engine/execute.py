"""Executes one step on one machine: check, journal, apply, wait, check again."""

from __future__ import annotations

import dataclasses
import threading
from collections.abc import Callable, Mapping
from pathlib import PurePosixPath
from typing import Any, Protocol, cast

from kubeboot.base import errors, installation, unknown, waiting
from kubeboot.engine.edits.guard import EditGuard
from kubeboot.engine.events import Decision, Emit, Event, Notice, StepWaiting
from kubeboot.engine.failpoints import NO_FAILPOINTS, FailpointHook
from kubeboot.engine.journal import Journal
from kubeboot.engine.last_working import LastWorkingConfig
from kubeboot.engine.step import (
    CLUSTER,
    Blocked,
    Check,
    Condition,
    Crashing,
    Drift,
    GivesUp,
    Later,
    NeedsEtcd,
    Ok,
    Operation,
    Step,
    Target,
    Undecided,
    View,
    disrupts,
)
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Values
from kubeboot.host.api import HOST_WRITES, ConnectionLost, HostTarget, HostView
from kubeboot.host.model import Stat
from kubeboot.kube.clients.api import ApiAccessDenied, ApiUnavailable, NoApi
from kubeboot.kube.etcd.etcd_api import EtcdRefused, EtcdUnavailable

MAX_ATTEMPTS = 5
"""Attempts for a step whose connection is lost. An upload resumes where it was interrupted."""
BACKGROUND_INTERVAL = 0.5
"""Seconds between two polls for a step that is not urgent."""
FAILURE_CHECK_INTERVAL = 5.0
"""Unscaled seconds between two checks of whether the condition can still be met."""
GRACE = 15.0
"""Unscaled seconds for which a wait continues after another step, possibly its cause, has failed."""
_SERVER_ERRORS = (ApiUnavailable, EtcdUnavailable, EtcdRefused)
"""A server that is starting may also refuse valid credentials, or still have its previous certificate."""


class StepJournal(Protocol):
    """The part of the journal that the execution of a step needs."""

    def record_undo(self, step: str, changes: tuple[Undo, ...]) -> None:
        """Record how to undo the changes that `step` is about to make."""
        ...


class NoJournal:
    """The journal of a run whose steps have nothing to undo."""

    def record_undo(self, step: str, changes: tuple[Undo, ...]) -> None:
        if changes:
            raise ValueError(f"the step {step} has an undo, and needs the journal")


@dataclasses.dataclass(frozen=True)
class RunContext:
    """The state that all steps of a run share."""

    values: Values
    emit: Callable[[Event], None]
    stop: threading.Event
    """Set when the user interrupts the run."""
    failpoints: FailpointHook = NO_FAILPOINTS
    failed: threading.Event = dataclasses.field(default_factory=threading.Event)
    """Set when a step has failed, so that the run cannot succeed any more."""
    last_working: LastWorkingConfig = dataclasses.field(default_factory=LastWorkingConfig)
    allowed: set[Operation] = dataclasses.field(default_factory=set)
    """The operations that have passed their checks. One that has begun is not refused halfway."""


def require_allowed(step: Step, view: View, run: RunContext, result: Check | None = None) -> None:
    """Raise if the step's operation refuses its change. `result` is that of its check, if it is known."""
    operation = step.operation
    if operation is None or not operation.can_refuse or operation in run.allowed:
        return
    result = result or step.check(view, run.values)
    if disrupts(result):
        assessed = operation.assess(view, result, dry_run=False)
        if isinstance(assessed, Blocked):
            raise _cannot_apply(step, assessed)
        if assessed.warning != result.warning:
            _warn(step, run, assessed.warning)
        run.allowed.add(operation)


def execute_step(step: Step, target: Target, journal: StepJournal, run: RunContext) -> Drift | None:
    """Apply a step if its check finds a difference, and return that difference."""
    cache = StepReadCache(target.host)
    view = dataclasses.replace(target.view, host=cache.view())
    result = _check(step, view, run)
    require_allowed(step, view, run, result)
    guard = edit_guard(step, target, journal, run)
    if guard and isinstance(result, Ok) and (path := step.exact_file()):
        guard.record_unchanged(view.host, path)
    report_undecided(step, result, run.emit)
    if isinstance(result, Ok) and result.warning:
        _warn(step, run, result.warning)
    if isinstance(result, Drift):
        if guard:
            guard.keep_object(result)
        if result.warning:
            _warn(step, run, result.warning)
        changes = tuple(step.undo(view))
        journal.record_undo(step.id, changes)
        run.last_working.save(step, view, changes)
        run.failpoints.reached(step.id, "journal")
        _apply(step, target, cache, guard, run)
        if isinstance(journal, Journal) and (subjects := step.given_back(target.view)):
            journal.forget(subjects)
    elif not isinstance(result, Ok):
        raise _cannot_apply(step, result)
    elif claimed := tuple(step.undo_without_change(view)):
        journal.record_undo(step.id, claimed)
    if step.settle is not None:
        run.failpoints.reached(step.id, "settle")
        wait_for(step, step.settle, target, run)
    if isinstance(result, Drift) and step.converges:
        _verify(step, target, run)
    for key in step.produces:
        run.values.put(key, step.read(target.view, key))
    return result if isinstance(result, Drift) else None


def _check(step: Step, view: View, run: RunContext) -> Check:
    """The check of a wait asks only once, because the wait itself follows."""
    if not step.is_wait or step.settle is None:
        return step.check(view, run.values)
    with waiting.probing():
        result = unknown.attempt(lambda: step.check(view, run.values), *_SERVER_ERRORS)
    is_unread = isinstance(result, unknown.Unknown | Later)
    return Drift(f"wait for {step.settle.sentence}") if is_unread else cast(Check, result)


def edit_guard(step: Step, target: Target, journal: StepJournal, run: RunContext) -> EditGuard | None:
    """Return the guard that protects manual edits from a step, or None if the run leaves no journal."""
    if not (isinstance(journal, Journal) and journal.outlasts_run):
        return None
    return EditGuard(target.host, journal, lambda message: _warn(step, run, message))


def report_undecided(step: Step, result: Check, emit: Emit) -> None:
    """Emit the decision that a check has left to the user, if there is one."""
    if isinstance(result, Undecided):
        host = "" if step.on == CLUSTER else step.on
        emit(Decision("error", result.message, host, step=step.id, hint=result.hint))


def _warn(step: Step, run: RunContext, message: str) -> None:
    run.emit(Notice("warning", message, "" if step.on == CLUSTER else step.on))


def _apply(
    step: Step, target: Target, cache: StepReadCache, guard: EditGuard | None, run: RunContext
) -> None:
    """Apply a step, and retry if only the connection was lost. Steps are safe to repeat.

    After an error, the machine is checked first: the change may have succeeded though the response was lost.
    """
    installation.note_change()
    cached = run.failpoints.wrap(step.id, dataclasses.replace(target, host=cache.target()))
    for attempts_left in reversed(range(MAX_ATTEMPTS)):
        try:
            step.apply(guard.wrap(cached) if guard else cached, run.values)
            return
        except errors.KubebootError as error:
            cache.clear()
            result = unknown.attempt(lambda: step.check(target.view, run.values))
            if isinstance(result, Ok):
                return
            is_repeatable = isinstance(error, ConnectionLost) and not isinstance(result, unknown.Unknown)
            if not attempts_left or not is_repeatable or run.stop.is_set():
                raise


def _verify(step: Step, target: Target, run: RunContext) -> None:
    result = step.check(target.view, run.values)
    report_undecided(step, result, run.emit)
    if isinstance(result, Drift):
        if result.if_persistent is not None:
            raise _cannot_apply(step, result.if_persistent)
        raise errors.KubebootError(
            f"{step.title}: the change was applied, but the machine is still not in the desired state: "
            f"{result.summary}",
            hint="another program may be reverting the change; run the same command again to find out",
            reason="KB_NOT_CONVERGED",
        )
    if not isinstance(result, Ok):
        raise _cannot_apply(step, result)


def _cannot_apply(step: Step, result: Later | Blocked) -> errors.KubebootError:
    if isinstance(result, Blocked):
        return errors.KubebootError(result.message, hint=result.hint, reason=result.reason)
    return result.error or errors.KubebootError(
        f"{step.title}: {result.prerequisite} is not available yet",
        hint="run the same command again; finished steps are kept",
        reason="KB_NOT_READY",
    )


def wait_for(
    step: Step, condition: Condition, target: Target, run: RunContext, *, may_give_up: bool = True
) -> None:
    """Poll a condition until it holds, or raise TimedOut with its last state and the relevant logs.

    With `may_give_up`, the wait ends as soon as the condition reports that it can never be met.
    """
    deadline, next_check = waiting.Deadline(condition.deadline), waiting.Deadline(FAILURE_CHECK_INTERVAL)
    timeout = deadline.seconds
    unread: errors.KubebootError | None = None

    def probe() -> errors.KubebootError | waiting.NotYet | None:
        nonlocal next_check, unread
        try:
            state, unread = condition.unmet_reason(target.view, run.values), None
        except _SERVER_ERRORS as error:
            state, unread = error.message, error
        except ConnectionLost as error:  # the connection has already waited for the machine
            return error
        if state is None:
            return None
        if run.failed.is_set():
            deadline.shorten(GRACE)
        if may_give_up and isinstance(condition, GivesUp) and not next_check.remaining:
            next_check = waiting.Deadline(FAILURE_CHECK_INTERVAL)
            failure = condition.give_up(target.view)
            is_earlier = isinstance(failure, Crashing) and failure.age > deadline.elapsed
            return waiting.NotYet(state) if failure is None or is_earlier else failure
        return waiting.NotYet(state)

    def report(state: str) -> None:
        run.emit(StepWaiting(step.id, step.on, condition.sentence, timeout, state))

    interval = waiting.INTERVAL if step.is_urgent else BACKGROUND_INTERVAL
    result = waiting.poll(
        probe, condition.sentence, deadline, interval=interval, report=report, stop=run.stop
    )
    if isinstance(result, waiting.Expired):
        raise _timed_out(step, condition, target.view, result, unread)
    if result is not None:
        raise result


def _timed_out(
    step: Step,
    condition: Condition,
    view: View,
    expired: waiting.Expired,
    unread: errors.KubebootError | None,
) -> errors.TimedOut:
    from kubeboot.engine import diagnosis, known_causes  # a hundred patterns, only needed after a failure

    with waiting.probing():
        if view.api.readiness_problem():  # otherwise each read would wait for the retry period
            view = dataclasses.replace(view, api=NoApi())
        explained = unknown.attempt(lambda: condition.explain(view))
    logs = "" if isinstance(explained, unknown.Unknown) else explained
    is_silent = unread is not None and not isinstance(unread, ApiAccessDenied | EtcdRefused)
    wait = diagnosis.FailedWait(condition.sentence, expired.state, logs, expired.waited, is_silent)
    found = diagnosis.diagnose(view.host, wait, view.api)
    if (
        found
        and found.cause.id in known_causes.DAMAGED_ETCD
        and found.line.source != "kube-apiserver"
        and isinstance(condition, NeedsEtcd)
    ):
        fix = unknown.attempt(lambda: condition.fix_damaged_etcd(view))
        found = found if isinstance(fix, unknown.Unknown) else found.with_fix(fix)
    symptom = errors.Symptom(
        step.id if "/" in step.id else f"{step.id}/", () if step.on == CLUSTER else (step.on,)
    )
    unanswered = unread.symptoms if unread and is_silent else ()
    return errors.TimedOut(
        expired.message,
        hint=found.cause.hint if found else "fix the cause, then run the same command again",
        symptoms=() if found and found.cause.id not in known_causes.EFFECTS else (symptom, *unanswered),
        output="\n".join(filter(None, (logs, str(found or "")))),
    )


# The read cache of one step: the undo and apply reuse the data that the check has read.

_UNCACHED = frozenset({"dial", "facts", "journal_tail", "sync_seconds"})
"""Connections, measurements, and logs."""
_ABSENT: Mapping[str, Any] = {"read": None, "sha256": None, "listdir": ()}
"""The results of these methods for a path that does not exist."""


class StepReadCache:
    """Results of reads on a machine, by method and arguments, for one step. Errors are not cached."""

    def __init__(self, host: HostTarget) -> None:
        self._host = host
        self._results: dict[tuple[Any, ...], Any] = {}

    def view(self) -> HostView:
        """Return the machine for `check` and `undo`, on which every read is done only once."""
        return cast(HostView, _CachedView(self._host, self._results))

    def target(self) -> HostTarget:
        """Return the machine for `apply`, which reuses each cached result once, and none after a write."""
        return cast(HostTarget, _CachedTarget(self._host, self._results))

    def clear(self) -> None:
        self._results.clear()


class _CachedView:
    def __init__(self, host: HostTarget, results: dict[tuple[Any, ...], Any]) -> None:
        self._host = host
        self._results = results

    def __getattr__(self, name: str) -> Any:  # noqa: ANN401 - as the machine's
        attribute = getattr(self._host, name)
        return self._cached(name, attribute) if callable(attribute) and name not in _UNCACHED else attribute

    def stat(self, path: str) -> Stat | None:
        """Stat the path and its parents, because an undo must know which directories do not exist."""
        if ("stat", path) not in self._results:
            stats = self._host.stats((path, *map(str, PurePosixPath(path).parents)))
            self._results |= {("stat", name): stat for name, stat in stats.items()}
        return cast("Stat | None", self._results["stat", path])

    def _cached(self, name: str, read: Callable[..., Any]) -> Callable[..., Any]:
        def call(*args: Any) -> Any:  # noqa: ANN401 - passed on unchanged
            key = (name, *args)
            if name in _ABSENT and self._results.get(("stat", *args), read) is None:
                self._results[key] = _ABSENT[name]
            if key not in self._results:
                self._results[key] = read(*args)
            return self._results[key]

        return call


class _CachedTarget:
    """A host on which a repeated read bypasses the cache, because its caller expects a change."""

    def __init__(self, host: HostTarget, results: dict[tuple[Any, ...], Any]) -> None:
        self._host = host
        self._results = results

    def __getattr__(self, name: str) -> Any:  # noqa: ANN401 - as the machine's
        attribute = getattr(self._host, name)
        if not callable(attribute):
            return attribute
        return self._write(attribute) if name in HOST_WRITES else self._read(name, attribute)

    def _write(self, change: Callable[..., Any]) -> Callable[..., Any]:
        def call(*args: Any, **options: Any) -> Any:  # noqa: ANN401 - passed on unchanged
            self._results.clear()
            return change(*args, **options)

        return call

    def _read(self, name: str, read: Callable[..., Any]) -> Callable[..., Any]:
        def call(*args: Any, **options: Any) -> Any:  # noqa: ANN401 - passed on unchanged
            key = (name, *args)
            return self._results.pop(key) if key in self._results else read(*args, **options)

        return call
