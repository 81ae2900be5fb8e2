"""Reporters print the engine's events. `choose_reporter` selects one for the settings and the terminal."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import logging
import threading
from collections.abc import Callable, Iterator

from kubeboot.base import errors, printable, waiting
from kubeboot.cli.output import long_lists, text
from kubeboot.cli.output.api import Reporter
from kubeboot.cli.output.shared_warnings import WarningGrouper
from kubeboot.cli.runtime import Runtime
from kubeboot.engine.events import (
    STOPPED,
    Decision,
    Event,
    HostFinished,
    Notice,
    StepFinished,
    UndoneProtection,
)

_log = logging.getLogger("kubeboot.events")


class SilentReporter:
    """Prints nothing, for -q. Events are only written to the log."""

    def show(self, event: Event) -> None:
        """Print nothing."""

    def close(self) -> None:
        """Nothing to close."""


class _WithShortLists:
    """Passes events on without their long lists. What a restore undoes is always listed completely."""

    def __init__(self, reporter: Reporter) -> None:
        self._reporter = reporter

    def show(self, event: Event) -> None:
        if isinstance(event, Notice):
            event = dataclasses.replace(event, host=long_lists.summarize(event.host))
        if isinstance(event, StepFinished):
            event = dataclasses.replace(event, outage=long_lists.summarize(event.outage))
        is_complete = isinstance(event, UndoneProtection)
        self._reporter.show(event if is_complete else text.map_sentences(event, long_lists.summarize))

    def close(self) -> None:
        self._reporter.close()


def _for_reading(runtime: Runtime, reporter: Reporter, *, is_plan: bool) -> Reporter:
    return WarningGrouper(_WithShortLists(reporter) if runtime.summarizes else reporter, is_plan=is_plan)


class EventFeed:
    """Receives the engine's events from any thread, logs them and passes them to a reporter.

    `clean` is applied to the text of each event before it is shown, and `adapt` to its advice. Decisions are
    only passed to `keep`, for the end of the command. `abandon` is called before the process exits at once.
    """

    def __init__(
        self,
        reporter: Reporter,
        clean: Callable[[str], str] = str,
        adapt: Callable[[str], str] = str,
        keep: Callable[[Decision], None] = lambda _: None,
        abandon: Callable[[], object] = lambda: None,
    ) -> None:
        self._keep, self._abandon = keep, abandon
        self._reporter = reporter
        self._clean = clean
        self._adapt = adapt
        self._lock = threading.RLock()  # a signal handler may emit an event while its thread does

    def __call__(self, event: Event) -> None:
        with self._lock:
            _log.debug("%s", event)
            if isinstance(event, Decision):
                self._keep(event)
                return
            if event is STOPPED:
                self._reporter.close()
                self._abandon()
                return
            self._reporter.show(text.map_sentences(self._with_adapted_advice(event), self._clean))

    def _with_adapted_advice(self, event: Event) -> Event:
        if isinstance(event, Notice):
            return dataclasses.replace(event, message=printable.edited(event.message, self._adapt))
        if isinstance(event, StepFinished | HostFinished) and event.hint:
            return dataclasses.replace(event, hint=self._adapt(event.hint))
        return event

    @contextlib.contextmanager
    def pause(self) -> Iterator[None]:
        """Hold back events until a question is answered."""
        with self._lock:
            self._reporter.close()
            yield


@contextlib.contextmanager
def open_feed(runtime: Runtime, *, dry_run: bool = False) -> Iterator[EventFeed]:
    """Open the event feed of a run. Its display is always removed afterwards."""
    reporter = choose_reporter(runtime, dry_run=dry_run)
    if not runtime.settings.json:
        reporter = _for_reading(runtime, reporter, is_plan=dry_run)
    stopped = errors.Interrupted("interrupted", hint="run the same command again; finished steps are kept")
    abandon = functools.partial(runtime.report_error, stopped)
    opened = EventFeed(reporter, _cleaner(runtime), runtime.advice.adapt, runtime.decisions.append, abandon)
    runtime.pause_output, runtime.is_dry_run = opened.pause, dry_run
    # The output of a dry run is its plan, so a progress line stays out of it.
    print_progress = runtime.say_safely if dry_run else lambda line: opened(Notice("info", line))
    try:
        with waiting.printed_by(print_progress):
            yield opened
    finally:
        reporter.close()


def _cleaner(runtime: Runtime) -> Callable[[str], str]:
    """Return a function that removes secrets from text.

    It also adds full paths to commands, because the live display does not write through the console.
    """
    return lambda text: runtime.console.sudo_paths.complete(runtime.redactor.redact(text))


def choose_reporter(runtime: Runtime, *, dry_run: bool = False) -> Reporter:
    """Choose JSON for -o json, a plan for dry runs, the live display on a terminal, or else plain lines."""
    settings = runtime.settings
    if settings.json:
        from kubeboot.cli.output import json_lines

        return json_lines.JsonReporter(runtime.console)
    if dry_run:
        from kubeboot.cli.output import plain

        if settings.output != "markdown":
            return plain.PlanReporter(runtime.console.print_data, runtime.stdout, diffs=settings.verbose > 0)
        if not settings.quiet:
            return plain.PlanReporter(runtime.console.say, runtime.stderr, diffs=settings.verbose > 0)
    if settings.quiet:
        return SilentReporter()
    terminal = runtime.stderr
    if terminal.supports_live and settings.verbose < 2:
        from kubeboot.cli.output import live

        return live.LiveReporter(terminal, verbose=settings.verbose > 0)
    from kubeboot.cli.output import plain

    return plain.PlainReporter(runtime.console, terminal, verbose=settings.verbose > 0)


@contextlib.contextmanager
def open_preview(runtime: Runtime) -> Iterator[EventFeed]:
    """Open the event feed for a plan that is printed on stderr before a confirmation prompt."""
    from kubeboot.cli.output import plain

    plan = plain.PlanReporter(runtime.console.say, runtime.stderr, diffs=runtime.settings.verbose > 0)
    with contextlib.closing(_for_reading(runtime, plan, is_plan=True)) as reporter:
        yield EventFeed(reporter, _cleaner(runtime), runtime.advice.adapt)
