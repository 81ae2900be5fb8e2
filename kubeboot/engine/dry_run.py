"""The dry run: checks every step of a plan and changes nothing."""

from __future__ import annotations

import dataclasses
import time
from collections.abc import Callable, Mapping

from kubeboot.base import errors, unknown
from kubeboot.engine import journal
from kubeboot.engine.edits import detect
from kubeboot.engine.events import Emit, Notice, RunFinished, RunStarted, State, StepFinished
from kubeboot.engine.execute import report_undecided
from kubeboot.engine.plan import Plan, StepKey, predecessors, require_known_hosts, step_key, topological_order
from kubeboot.engine.step import (
    CLUSTER,
    Blocked,
    Check,
    Drift,
    Later,
    NotCompared,
    Ok,
    Step,
    Undecided,
    View,
    disrupts,
    effective_impact,
)
from kubeboot.engine.values import Values
from kubeboot.host import batch_reads, repeats
from kubeboot.host.api import NotFetchedYet

TRIGGERED = "restart, because of"
"""Begins the summary of a step that has no drift of its own."""


def preview(
    plan: Plan,
    views: Mapping[str, View],
    emit: Emit,
    fetch: Callable[[], None] = lambda: None,
) -> bool:
    """Report every step in execution order. Return True if a run would change nothing.

    `fetch` loads, in one batch, the data for which the views raised NotFetchedYet. Those checks are repeated.
    """
    require_known_hosts(plan, views)
    began = time.monotonic()
    hosts = tuple(host for host in views if host != CLUSTER)
    emit(RunStarted(plan.command, plan.title, len(plan.steps), hosts))
    checks = _Checks(plan, views, began)
    while not checks.run_pending():
        fetch()
    counts: dict[State, int] = {}
    for event in checks.events():
        counts[event.state] = counts.get(event.state, 0) + 1
        emit(event)
    checks.report_decisions(emit)
    count = counts.get
    changes = count("drift", 0) + count("later", 0)
    emit(RunFinished(count("ok", 0), changes, count("blocked", 0), 0, time.monotonic() - began))
    return count("ok", 0) == len(plan.steps)


class _Checks:
    """The checks of a plan. Only the checks that could not be completed are repeated."""

    def __init__(self, plan: Plan, views: Mapping[str, View], began: float) -> None:
        self._steps = {step_key(step): step for step in plan.steps}
        self._order = topological_order(predecessors(plan))
        self._views = views
        self._began = began
        self._values = Values()
        self._results: dict[StepKey, StepFinished] = {}
        self._checked: dict[StepKey, Check] = {}
        self._pending = set(self._order)
        self._triggers: set[StepKey] = set()
        self._written: dict[str, journal.Written] = {}
        self._silences: dict[str, Blocked] = {}
        """The result of all further checks of each machine that has stayed silent."""

    def run_pending(self) -> bool:
        """Run the incomplete checks. Return True if all data that they read was available."""
        with batch_reads.collecting(*(view.host for view in self._views.values())):
            unread = [key for key in self._order if key in self._pending and not self._run(key)]
        return not unread

    def _run(self, key: StepKey) -> bool:
        step, start = self._steps[key], time.monotonic()
        try:
            result = self._silences.get(step.on) or self._check(step)
            if isinstance(result, Drift):
                result = _assess(step, self._views[key[0]], self._with_edits(step, result))
        except NotFetchedYet:
            return False
        self._checked[key], self._results[key] = result, _event(step, result, start, self._began)
        if isinstance(result, Drift) and not result.no_impact:
            self._triggers.add(key)
        if not isinstance(result, Later) and all(
            self._values.get(value) is not None for value in step.consumes
        ):
            self._pending.discard(key)
        return True

    def _check(self, step: Step) -> Check:
        view = self._views[step.on]
        try:
            result = step.check(view, self._values)
            if isinstance(result, Ok) or (isinstance(result, Drift) and result.no_impact):
                for key in step.produces:
                    self._values.put(key, step.read(view, key))
        except errors.Interrupted:
            raise
        except errors.KubebootError as error:
            result = Blocked(error.message, error.hint, error.reason)
            if step.on != CLUSTER and repeats.is_given_up(error):
                self._silences[step.on] = result
        return result

    def _with_edits(self, step: Step, drift: Drift) -> Drift:
        """Add the manual edits that the step would overwrite to the drift, if the journal can be read."""
        view = self._views[step.on]

        def find_edits() -> tuple[detect.Edit, ...]:
            if step.on not in self._written:
                self._written[step.on] = journal.read_written(view.host)
            return tuple(detect.in_step(step, drift, view, self._written[step.on]))

        edits = unknown.attempt(find_edits)
        if isinstance(edits, unknown.Unknown):
            edits = tuple(detect.in_step(step, drift, view, {}))
        remarks = (f"; {edit.description}; {edit.advice}" for edit in edits)
        return dataclasses.replace(drift, summary=drift.summary + "".join(remarks))

    def events(self) -> list[StepFinished]:
        """Return the results in execution order."""
        return [self._with_trigger(key) for key in self._order]

    def report_decisions(self, emit: Emit) -> None:
        """Emit what the checks have left to the user."""
        for key in self._order:
            result = self._checked[key]
            report_undecided(self._steps[key], result, emit)
            if isinstance(result, NotCompared):
                emit(Notice("warning", result.warning, key[0]))

    def _is_provided(self, host: str, path: str) -> bool:
        pending = (key for key, result in self._checked.items() if isinstance(result, Drift | Undecided))
        return any(key[0] == host and self._steps[key].may_write(path) for key in pending)

    def _with_trigger(self, key: StepKey) -> StepFinished:
        """Return a step's result. A step that is Ok still acts if one of its triggers makes a change."""
        event, step, result = self._results[key], self._steps[key], self._checked[key]
        if isinstance(result, Blocked) and result.file and self._is_provided(key[0], result.file):
            return _event(step, Later(f"{result.file} is written"), time.monotonic(), self._began)
        triggers = sorted(ref for ref in step.triggered_by if (key[0], ref) in self._triggers)
        if event.state == "ok" and not triggers:
            known = (self._steps.get((key[0], ref)) for ref in sorted(step.triggered_by))
            if secrets := ", ".join(each.id for each in known if each and each.follows_secret):
                return dataclasses.replace(
                    event, summary=f"may restart, because of {secrets}", change="change"
                )
        if event.state != "ok" or not triggers:
            return event
        view, restart = self._views[key[0]], Drift(f"{TRIGGERED} {', '.join(triggers)}", "change")
        return _event(step, _assess(step, view, restart), time.monotonic(), self._began)


def _assess(step: Step, view: View, drift: Drift) -> Check:
    operation = step.operation
    if operation is None or not disrupts(drift):
        return drift
    result = unknown.attempt(lambda: operation.assess(view, drift, dry_run=True))
    if not isinstance(result, unknown.Unknown):
        return result
    if operation.can_refuse:
        return Blocked(result.why, result.error.hint, result.error.reason)
    return dataclasses.replace(drift, outage=f"it could not be determined: {result.why}")


def _event(step: Step, result: Check, start: float, began: float) -> StepFinished:
    now = time.monotonic()
    return StepFinished(
        step=step.id,
        host=step.on,
        title=step.title,
        state=_state(result),
        seconds=now - start,
        at=now - began,
        summary=_summary(result),
        change=result.change if isinstance(result, Drift) else "",
        impact=effective_impact(step, result if isinstance(result, Drift) else None),
        diff=result.diff if isinstance(result, Drift) else None,
        reason=result.reason if isinstance(result, Blocked) else None,
        hint=result.hint if isinstance(result, Blocked) else None,
        outage=result.outage if isinstance(result, Drift) else "",
        deletes=result.deletes if isinstance(result, Drift) else (),
        needs_consent=result.needs_consent if isinstance(result, Drift) else (),
    )


def _state(result: Check) -> State:
    match result:
        case Ok():
            return "ok"
        case Drift():
            return "drift"
        case Later():
            return "later"
        case Blocked():
            return "blocked"


def _summary(result: Check) -> str:
    match result:
        case Drift(summary):
            return summary
        case Later(needs):
            return f"after {needs}"
        case Blocked(message):
            return message
        case NotCompared(warning):
            return warning
        case Ok():
            return ""
