"""The live display: running steps, waits and progress, below the lines of the plain reporter."""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable

from rich.console import Console as RichConsole
from rich.console import ConsoleOptions, RenderResult
from rich.live import Live as RichLive
from rich.text import Text

from kubeboot.base import printable
from kubeboot.cli.console import Terminal
from kubeboot.cli.output import text
from kubeboot.cli.output.plain import LineFormatter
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

_STEP_ROWS = 6
_SPINNER = {True: "⠋⠙⠹⠸⠼⠴⠦⠧⠇⠏", False: "|/-\\"}
_REFRESH_PER_SECOND = 8


class StepBoard:
    """The running steps of a machine and a progress bar, redrawn several times a second."""

    def __init__(self, terminal: Terminal, lines: LineFormatter, clock: Callable[[], float]) -> None:
        self._terminal = terminal
        self._lines = lines
        self._clock = clock
        self._started = clock()
        self._running: dict[tuple[str, str], tuple[StepStarted, float]] = {}
        self._waits: dict[tuple[str, str], StepWaiting] = {}
        self._lock = threading.RLock()

    def update(self, event: Event) -> None:
        """Update the display with an event."""
        with self._lock:
            self._note(event)

    def _note(self, event: Event) -> None:
        match event:
            case RunStarted():
                self._started = self._clock()
            case StepStarted():
                self._running[event.host, event.step] = (event, self._clock())
            case StepWaiting():
                self._waits[event.host, event.step] = event
            case StepFinished():
                self._running.pop((event.host, event.step), None)
                self._waits.pop((event.host, event.step), None)
            case _:
                pass

    def rows(self, width: int) -> list[str]:
        """Return the rows, truncated to the terminal's width. The longest-running step comes first."""
        now = self._clock()
        with self._lock:
            rows = [self._row(step, now - since) for step, since in self._running.values()]
        hidden = len(rows) - _STEP_ROWS
        if hidden > 0:
            rows = [*rows[:_STEP_ROWS], f"  and {hidden} more"]
        return [_cut(row, width, self._terminal.symbols.ellipsis) for row in [*rows, self._bar(width, now)]]

    def _row(self, step: StepStarted, elapsed: float) -> str:
        frames = _SPINNER[self._terminal.utf8]
        spinner = frames[int(self._clock() * _REFRESH_PER_SECOND) % len(frames)]
        wait = self._waits.get((step.host, step.step))
        reason = f": waiting for {wait.sentence} ({wait.last})" if wait else ""
        title = f"{text.host_prefix(step.host, self._lines.hosts)}{step.title}"
        return f"{spinner} {text.format_seconds(elapsed):>6} {title}{reason}"

    def _bar(self, width: int, now: float) -> str:
        done, total = self._lines.done, max(1, self._lines.total)
        cells = max(0, min(30, width - 34))
        filled = cells * done // total
        full, empty = ("━", "─") if self._terminal.utf8 else ("=", "-")
        elapsed = text.format_seconds(now - self._started)
        return f"{full * filled}{empty * (cells - filled)} {done}/{self._lines.total}  {elapsed}".lstrip()

    def __rich_console__(self, console: RichConsole, options: ConsoleOptions) -> RenderResult:
        for row in self.rows(options.max_width):
            yield Text(row, no_wrap=True, overflow="crop")


def _cut(text: str, width: int, mark: str) -> str:
    row = printable.render(text)
    return row if len(row) <= width else f"{row[: max(0, width - len(mark))]}{mark}"


class LiveReporter:
    """Shows running steps in a display at the bottom, and the lines of the plain reporter above it."""

    def __init__(
        self,
        terminal: Terminal,
        *,
        verbose: bool = False,
        clock: Callable[[], float] = time.monotonic,
        screen: RichConsole | None = None,
    ) -> None:
        self._lines = LineFormatter(terminal, verbose, clock)
        self._board: StepBoard | FleetBoard = StepBoard(terminal, self._lines, clock)
        self._terminal, self._clock = terminal, clock
        self._verbose = verbose
        self._is_fleet = self._is_running = False
        self._screen = screen or RichConsole(stderr=True, no_color=not terminal.color, highlight=False)
        self._live = RichLive(
            self._board,
            console=self._screen,
            refresh_per_second=_REFRESH_PER_SECOND,
            transient=True,
            redirect_stderr=False,
        )

    def show(self, event: Event) -> None:
        """Print the event's lines above the display, and update the display."""
        if isinstance(event, RunFinished):
            self.close()
        if isinstance(event, RunStarted) and event.fleet:
            self._is_fleet, self._board = True, FleetBoard(self._terminal, self._clock)
            self._live.update(self._board)
        self._board.update(event)
        for line in self._lines.format_event(event):
            if self._has_line(event):
                self._print(line)
        if isinstance(event, RunStarted | RunFinished):
            self._is_running = isinstance(event, RunStarted)
        if self._is_running and not self._live.is_started:
            self._live.start(refresh=True)
            self._screen.show_cursor(True)  # rich hides it, and a killed process would leave it hidden

    def _print(self, line: str) -> None:
        self._screen.print(Text.from_ansi(printable.render(line)), soft_wrap=True)

    def _has_line(self, event: Event) -> bool:
        """Return whether the event is printed above the display, which already shows waits and stages."""
        return not isinstance(event, StepWaiting | Transfer) and (
            not self._is_fleet or self._verbose or has_fleet_line(event)
        )

    def close(self) -> None:
        """Remove the display, and print what is held back."""
        if self._live.is_started:
            self._live.stop()
        for line in self._lines.format_held():
            self._print(line)


# A fleet on one screen: a row for each busy machine, with its stage and step; the others are counted.

_MACHINE_ROWS = 16
_NAME_WIDTH, _STAGE_WIDTH = 16, 20


def has_fleet_line(event: Event) -> bool:
    """Return whether a fleet event is printed above the table: starts, results, notices and failures."""
    failed = isinstance(event, StepFinished) and event.state == "failed"
    return failed or isinstance(event, RunStarted | HostFinished | Notice | RunFinished)


class FleetBoard:
    """The busy machines of a fleet, redrawn several times a second."""

    def __init__(self, terminal: Terminal, clock: Callable[[], float]) -> None:
        self._terminal = terminal
        self._clock = clock
        self._started = clock()
        self._stages: dict[str, tuple[str, float]] = {}
        self._steps: dict[str, dict[str, str]] = {}
        self._transfers = TransferTracker()
        self._results: Counter[str] = Counter()
        self._lock = threading.Lock()

    def update(self, event: Event) -> None:
        """Update the display with an event."""
        with self._lock:
            self._note(event)

    def _note(self, event: Event) -> None:
        match event:
            case HostStage():
                self._stages[event.host] = (event.stage, self._clock())
            case StepStarted():
                self._steps.setdefault(event.host, {})[event.step] = event.title
            case StepWaiting():
                self._steps.setdefault(event.host, {})[event.step] = f"waiting for {event.sentence}"
            case StepFinished():
                self._steps.get(event.host, {}).pop(event.step, None)
            case Transfer():
                self._transfers.record(event)
            case HostFinished():
                self._stages.pop(event.host, None)
                self._results[text.HOST_STATES[event.state][0]] += 1
            case _:
                pass

    def rows(self, width: int) -> list[str]:
        """Return the rows, truncated to the terminal's width. The machine in the oldest stage comes first."""
        now = self._clock()
        with self._lock:
            stages = sorted(self._stages.items(), key=lambda item: item[1][1])
            rows = [self._row(host, stage, now - since) for host, (stage, since) in stages[:_MACHINE_ROWS]]
            counts = ", ".join(f"{count} {state}" for state, count in self._results.items())
        if len(stages) > _MACHINE_ROWS:
            rows.append(f"  and {len(stages) - _MACHINE_ROWS} more")
        elapsed = text.format_seconds(now - self._started)
        summary = f"{len(stages)} running{f', {counts}' if counts else ''}  {elapsed}"
        return [_cut(row, width, self._terminal.symbols.ellipsis) for row in (*rows, summary)]

    def _row(self, host: str, stage: str, elapsed: float) -> str:
        steps = list(self._steps.get(host, {}).values())
        step = f"{steps[0]}{f' and {len(steps) - 1} more' if len(steps) > 1 else ''}" if steps else ""
        step = self._transfers.describe(host) or step
        return f"  {host:<{_NAME_WIDTH}} {stage:<{_STAGE_WIDTH}} {text.format_seconds(elapsed):>6}  {step}"

    def __rich_console__(self, console: RichConsole, options: ConsoleOptions) -> RenderResult:
        for row in self.rows(options.max_width):
            yield Text(row, no_wrap=True, overflow="crop")
