"""The outcome of each machine, emitted when the machine is finished, and again if it is revoked."""

from __future__ import annotations

import dataclasses
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TypeVar

from kubeboot.base import errors
from kubeboot.engine.events import Emit, HostFinished, HostState, RunFinished, RunStarted, StepFinished
from kubeboot.engine.step import CLUSTER
from kubeboot.fleet.access import connect
from kubeboot.fleet.options import FleetOptions, FleetResult
from kubeboot.inventory.model import Machine

K = TypeVar("K")
T = TypeVar("T")
GOOD: tuple[HostState, ...] = ("ok", "changed")
TRY_AGAIN = "fix what failed, then run the same command again"


class RunStopped(Exception):
    """A machine failed, or the cluster is unhealthy, so no more machines are changed."""

    def __init__(self, message: str, hint: str = TRY_AGAIN) -> None:
        super().__init__(message)
        self.hint = hint


def run_started(command: str, options: FleetOptions, machines: Iterable[Machine]) -> RunStarted:
    """Return the first event of a run. The number of steps is not known yet."""
    names = tuple(machine.name for machine in machines)
    title = f"{options.spec.cluster_name}: {options.inventory.source}"
    return RunStarted(command, title, 0, names, fleet=True)


def run_finished(result: FleetResult, *, interrupted: bool = False) -> RunFinished:
    """Return the last event of a run. It counts machines instead of steps."""
    count = [host.state for host in result.hosts].count
    failed = count("failed") + count("unreachable")
    changed = count("changed") + count("drift")
    cluster = any(host.host == CLUSTER for host in result.hosts)
    counts = count("ok"), changed, failed, count("skipped")
    return RunFinished(*counts, result.seconds, interrupted, cluster, len(result.refused))


def report_steps(name: str, steps: Sequence[StepFinished], emit: Emit) -> HostFinished:
    """Emit the steps of a dry run, and return the outcome of a machine that would change."""
    for step in steps:
        emit(step)
    ok = sum(step.state == "ok" for step in steps)
    return HostFinished(name, "drift", ok, len(steps) - ok)


class MachineResults:
    """The outcome of each machine, summed over its tasks. Safe to use from several threads."""

    def __init__(self, emit: Emit) -> None:
        self._emit = emit
        self._lock = threading.Lock()
        self._results: dict[str, HostFinished] = {}
        self._finished: set[str] = set()
        self._symptoms: tuple[errors.Symptom, ...] = ()

    def add(self, result: HostFinished, *, last: bool = True) -> None:
        """Add a task's outcome. `last`: the machine is finished, as it is after any failure."""
        with self._lock:
            before = self._results.get(result.host)
            total = result if before is None else _sum(before, result)
            self._results[result.host] = total
            is_new = (last or total.state not in GOOD) and result.host not in self._finished
            if is_new:
                self._finished.add(result.host)
        if is_new:
            self._emit(total)

    def fail(self, errors_by_name: Mapping[str, errors.KubebootError]) -> None:
        """Add the errors of machines that failed."""
        for name, error in errors_by_name.items():
            self.add(failure(name, error))

    def on_each(
        self, items: Mapping[str, K], work: Callable[[K], T], limit: int = connect.MAX_PARALLEL
    ) -> dict[str, T]:
        """Call `work` for all machines at once. Return the results, and add the errors of the others."""
        done, failed = connect.map_parallel(items, work, limit)
        self.fail(failed)
        return done

    def revoke(self, errors_by_name: Mapping[str, errors.KubebootError]) -> None:
        """Report machines as failed, even if they have been reported as finished."""
        with self._lock:
            self._finished -= errors_by_name.keys()
        self.fail(errors_by_name)

    def note_unhealthy(self, symptom: errors.Symptom) -> None:
        """Note the symptom because of which machines are going to be skipped."""
        self._symptoms = (symptom,)

    def skip(self, names: Iterable[str], why: str, hint: str = TRY_AGAIN) -> None:
        """Report machines that are not finished as skipped."""
        for name in names:
            with self._lock:
                is_finished = name in self._finished
            if not is_finished:
                self.add(HostFinished(name, "skipped", message=why, hint=hint, symptoms=self._symptoms))

    def is_good(self, name: str) -> bool:
        """Return whether nothing has failed on the machine so far."""
        return self.failure_reason(name) is None

    def is_unreachable(self, name: str) -> bool:
        """Return whether the machine could not be reached."""
        with self._lock:
            return name in self._results and self._results[name].state == "unreachable"

    def failure_reason(self, name: str) -> str | None:
        """Return the reason id or the state of the machine's failure, or None if nothing has failed."""
        with self._lock:
            result = self._results.get(name)
        return None if result is None or result.state in GOOD else result.reason or result.state

    def without_failed(self, items: Mapping[str, T]) -> dict[str, T]:
        """Return the items of the machines on which nothing has failed."""
        return {name: item for name, item in items.items() if self.is_good(name)}

    def in_order(self, names: Iterable[str]) -> tuple[HostFinished, ...]:
        """Return the outcomes of these machines in the given order."""
        with self._lock:
            return tuple(self._results[name] for name in names if name in self._results)


def _sum(before: HostFinished, last: HostFinished) -> HostFinished:
    return dataclasses.replace(
        last,
        state="changed" if last.state == "ok" and before.changed else last.state,
        ok=before.ok + last.ok,
        changed=before.changed + last.changed,
        seconds=before.seconds + last.seconds,
    )


def failure(
    name: str, error: errors.KubebootError, ok: int = 0, changed: int = 0, seconds: float = 0.0
) -> HostFinished:
    """Return the outcome for an error: `unreachable` if the machine never responded, or else `failed`."""
    from kubeboot.engine import diagnosis  # a hundred patterns, only needed after a failure

    never_answered = isinstance(error, errors.Unreachable) and not (ok or changed)
    state: HostState = "unreachable" if never_answered else "failed"
    hint = diagnosis.hint_of(error)
    return HostFinished(name, state, ok, changed, seconds, error.message, hint, error.reason, error.symptoms)
