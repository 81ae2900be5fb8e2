"""The plain reporter, which prints progress line by line, and the reporter for dry runs."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

from kubeboot.base import printable
from kubeboot.cli.console import Console, Terminal
from kubeboot.cli.output import brief, large_fleets, text
from kubeboot.cli.output.transfers import TransferTracker
from kubeboot.engine.events import (
    Event,
    HostFinished,
    HostStage,
    Notice,
    RunFinished,
    RunStarted,
    StepFinished,
    StepStarted,
    StepWaiting,
    Transfer,
)

_WAIT_INTERVAL = 5.0
"""With -v: seconds between two lines about the same wait."""
_POLL_INTERVAL = 0.5
"""Seconds between two checks for waits that have become long enough to report."""


class LineFormatter:
    """Turns the events of a run into lines, and counts its steps.

    With `verbose`, every step gets a line. Otherwise every phase does, or in a fleet every stage of each
    machine. Failures, warnings and results always get a line. In a large fleet, machines share their lines.
    """

    def __init__(self, terminal: Terminal, verbose: bool, clock: Callable[[], float]) -> None:
        self._terminal = terminal
        self._verbose = verbose
        self._clock = clock
        self._waited: dict[tuple[str, str], dict[StepWaiting, float]] = {}
        self._phases = brief.PhaseTracker()
        self._waits = brief.WaitTracker()
        self._transfers = TransferTracker()
        self._stages: dict[str, str] = {}
        self.hosts: tuple[str, ...] = ()
        self.total = 0
        self._is_fleet = False
        self.done = 0
        self._repeats = large_fleets.Repeats()
        self._counter: large_fleets.StageCounter | None = None  # only in a large fleet

    def format_event(self, event: Event) -> list[str]:
        """Return the lines to print for an event."""
        held = self.format_held() if isinstance(event, RunStarted | RunFinished) else []
        lines = self._format(event)
        return [*held, *lines] if self._counter is None or self._repeats.admit(event) else held

    def format_held(self) -> list[str]:
        """Return the lines that the machines of a large fleet share. They are due before anything follows."""
        return [line for event in self._repeats.take() for line in self._format(event)]

    def _format(self, event: Event) -> list[str]:
        match event:
            case RunStarted():
                is_large = large_fleets.is_large(event) and not self._verbose
                self._counter = large_fleets.StageCounter(len(event.hosts)) if is_large else None
                self.hosts, self.total, self.done = event.hosts, event.steps, 0
                self._is_fleet, self._phases, self._stages = event.fleet, brief.PhaseTracker(), {}
                return [text.format_run_start(event, self._terminal)]
            case StepStarted():
                self._phases.record(event, self._clock())
                return []
            case StepWaiting():
                return self._waiting(event)
            case StepFinished():
                self.done += 1
                return self._finished_verbose(event) if self._verbose else self._finished_brief(event)
            case Notice():
                is_shown = self._verbose or self._waits.should_print(event, self._clock())
                return [text.format_notice(event, self._terminal)] if is_shown else []
            case RunFinished():
                return self._run_finished(event)
            case HostStage():
                return self._stage(event)
            case Transfer():
                return self._transfers.take_lines(event, self._clock(), "" if self._counter else None)
            case HostFinished():
                return text.format_host_result(event, self._terminal)

    def format_long_waits(self) -> list[str]:
        """Return the lines for waits that have lasted long enough to be reported now."""
        waits = self._waits.take_due(self._clock())
        return [text.format_wait(wait, self._terminal, self.hosts) for wait in waits]

    def _stage(self, event: HostStage) -> list[str]:
        is_repeated = self._stages.get(event.host) == event.stage
        self._stages[event.host] = event.stage
        if is_repeated and not self._verbose:
            return []
        shown = self._counter.count(event, self._clock()) if self._counter else event
        return [text.format_stage(shown, self._terminal)] if shown else []

    def _waiting(self, event: StepWaiting) -> list[str]:
        now, key = self._clock(), (event.host, event.step)
        if not self._verbose:
            self._waits.record(event, now, self._machine(event.host))
            return []
        printed = self._waited.setdefault(key, {})
        if event in printed or now - max(printed.values(), default=-_WAIT_INTERVAL) < _WAIT_INTERVAL:
            return []
        printed[event] = now
        return [text.format_wait(event, self._terminal, self.hosts)]

    def _machine(self, host: str) -> str:
        """Return the name under which waits are grouped. One machine, or a large fleet, has one group."""
        return host if len(self.hosts) > 1 and self._counter is None else ""

    def _finished_verbose(self, event: StepFinished) -> list[str]:
        waited = self._waited.pop((event.host, event.step), None) is not None
        if event.state == "skipped":
            return []
        width = len(str(self.total))
        counter = f"[{self.done:>{width}}/{self.total}] " if self.total else ""
        return [text.format_step(event, self._terminal, self.hosts, counter, waited=waited)]

    def _finished_brief(self, event: StepFinished) -> list[str]:
        now = self._clock()
        self._waits.record(event, now, self._machine(event.host))
        self._phases.record(event, now)
        stands_alone = not self._is_fleet and brief.phase_of(event.step) is None
        has_line = event.state == "failed" or (event.state == "changed" and stands_alone)
        lines = [text.format_step(event, self._terminal, self.hosts)] if has_line else []
        return lines if self._is_fleet else [*lines, *self._complete_phases()]

    def _run_finished(self, event: RunFinished) -> list[str]:
        if self._is_fleet:
            return [text.format_fleet_summary(event)]
        has_succeeded = not (event.failed or event.interrupted)
        return [*self._complete_phases(at_end=has_succeeded), text.format_summary(event)]

    def _complete_phases(self, *, at_end: bool = False) -> list[str]:
        phases = self._phases.take_complete(at_end=at_end)
        return [text.format_phase(title, seconds, self._terminal) for title, seconds in phases]


class PlainReporter:
    """Prints lines on stderr.

    A wait produces no events while its state stays the same, so a background thread reports long waits.
    """

    def __init__(
        self,
        console: Console,
        terminal: Terminal,
        *,
        verbose: bool = False,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._console = console
        self._verbose = verbose
        self._lines = LineFormatter(terminal, verbose, clock)
        self._lock = threading.RLock()  # a signal handler may emit an event while its thread prints one
        self._stop: threading.Event | None = None

    def show(self, event: Event) -> None:
        """Print the lines of an event."""
        with self._lock:
            for line in self._lines.format_event(event):
                self._console.say(line)
            if isinstance(event, RunFinished):
                self.close()
            elif isinstance(event, StepWaiting) and self._stop is None and not self._verbose:
                self._stop = threading.Event()
                threading.Thread(target=self._watch, args=(self._stop,), name="waits", daemon=True).start()

    def _watch(self, stop: threading.Event) -> None:
        while not stop.wait(_POLL_INTERVAL):
            with self._lock:
                for line in () if stop.is_set() else self._lines.format_long_waits():
                    self._console.say(line)

    def close(self) -> None:
        """Print what is held back, and stop reporting waits until the next one begins."""
        with self._lock:
            for line in self._lines.format_held():
                self._console.say(line)
            if self._stop is not None:
                self._stop.set()
                self._stop = None


# The plan that a dry run prints.

_LEGEND = "+ create  ~ change  - remove  = unchanged  ? known later  ! blocked"


class PlanReporter:
    """Prints a line for each step of a plan, with its impact and, if `diffs` is set, its diff.

    Without `diffs`, the machines of a large fleet share their lines, which therefore come at the end.
    """

    def __init__(self, write: Callable[[str], None], terminal: Terminal, *, diffs: bool = False) -> None:
        self._write = write
        self._terminal = terminal
        self._diffs = diffs
        self._hosts: tuple[str, ...] = ()
        self._host = ""
        self._unknown = 0
        self._is_fleet = self._is_large = False
        self._repeats = large_fleets.Repeats()
        self._held: list[StepFinished] = []

    def show(self, event: Event) -> None:
        """Print the event, if it is part of a plan."""
        if isinstance(event, RunStarted | RunFinished):
            self.close()
        if self._is_large and isinstance(event, StepFinished):
            self._held += [event] if event.state != "ok" else []
        elif not self._is_large or self._repeats.admit(event):
            self._print(event)

    def _print(self, event: Event) -> None:
        match event:
            case RunStarted():
                self._is_large = large_fleets.is_large(event) and not self._diffs
                self._hosts, self._unknown, self._is_fleet = event.hosts, 0, event.fleet
                self._write(printable.lines(text.format_run_start(event, self._terminal), _LEGEND))
            case StepFinished():
                self._step(event)
            case HostFinished():
                self._finished(event)
            case Notice():
                self._write(text.format_notice(event, self._terminal))
            case RunFinished():
                self._write(
                    text.format_fleet_plan_summary(event)
                    if self._is_fleet
                    else _summary(event, self._unknown)
                )
            case _:
                pass

    def close(self) -> None:
        """Print what is held back."""
        held, self._held = self._held, []
        for heading, steps in large_fleets.plan_sections(held):
            self._write(self._terminal.paint("bold", heading))
            for step in steps:
                self._write(f"  {text.format_planned_step(step, self._terminal)}")
        for event in self._repeats.take():
            self._print(event)

    def _step(self, event: StepFinished) -> None:
        self._unknown += event.state == "later"
        if self._is_fleet and event.state == "ok" and not self._diffs:
            return
        has_headings = len(self._hosts) > 1 or (self._is_fleet and event.host not in self._hosts)
        if has_headings and event.host != self._host:
            self._host = event.host
            self._write(self._terminal.paint("bold", text.host_label(event.host)))
        self._write(f"  {text.format_planned_step(event, self._terminal)}")
        if self._diffs and event.diff:
            self._write(printable.lines(*map(self._diff_line, event.diff.removesuffix("\n").split("\n"))))

    def _finished(self, event: HostFinished) -> None:
        """Print a line for a machine that has no steps to show or could not be examined."""
        self._host = ""
        if event.state != "drift" or event.message:
            for line in text.format_host_result(event, self._terminal):
                self._write(line)

    def _diff_line(self, line: str) -> str:
        if line.startswith("+"):
            return f"      {self._terminal.paint('good', line)}"
        return f"      {self._terminal.paint('bad', line) if line.startswith('-') else line}"


def _summary(event: RunFinished, unknown: int) -> str:
    if event.failed:
        return f"{event.failed} blocked: a real run would stop at the steps marked with !"
    if not event.changed:
        return f"nothing would change: all {event.ok} steps are already done"
    counts = (
        (event.changed - unknown, "to change"),
        (unknown, "known only during the run"),
        (event.ok, "unchanged"),
    )
    return f"dry run: {', '.join(f'{count} {state}' for count, state in counts if count)}"
