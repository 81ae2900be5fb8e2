"""The plain reporter on each kind of terminal, the choice of reporter, and serialized event delivery."""

from __future__ import annotations

import dataclasses
import re
import threading
import time
from collections.abc import Callable
from typing import Any
from unittest import mock

import pytest

from kubeboot.cli.console import Terminal
from kubeboot.cli.output import json_lines, live, plain, reporters
from kubeboot.cli.output import text as output_text
from kubeboot.cli.output.plain import LineFormatter
from kubeboot.cli.runtime import Runtime
from kubeboot.engine.events import Event, RunFinished, RunStarted
from tests.cli.reports import BAD, GOOD, plain_text, wait
from tests.cli.support import golden
from tests.fakes.clock import Clock

TERMINALS = {
    "pipe": Terminal(),
    "color": Terminal(color=True, supports_live=True, width=100),
    "ascii": Terminal(utf8=False),
    "narrow": Terminal(width=40),
}


@pytest.mark.parametrize("name", TERMINALS)
def test_plain(name: str) -> None:
    terminal = TERMINALS[name]
    said = [plain_text(GOOD, terminal), plain_text(BAD, terminal), plain_text(GOOD, terminal, verbose=True)]
    golden(f"cli-plain-{name}.txt", "\n".join(said))


def test_colour_is_never_the_only_signal() -> None:
    painted = plain_text(GOOD + BAD, Terminal(color=True))
    assert "\x1b[" in painted
    assert re.sub(r"\x1b\[[\d;]*m", "", painted) == plain_text(GOOD + BAD, Terminal())


def test_ascii_terminals_get_ascii_symbols() -> None:
    said = plain_text(GOOD[1:], Terminal(utf8=False), verbose=True)
    assert said.isascii()
    assert "* " in said
    assert "up to 4m0s" in said


def test_verbose_output_reports_a_wait_every_five_seconds() -> None:
    clock = Clock()
    lines = LineFormatter(Terminal(), True, clock)
    told = []
    for second in range(12):
        clock.now = float(second)
        told.append(len(lines.format_event(wait(f"seen {second}"))))
    assert told == [1, 0, 0, 0, 0, 1, 0, 0, 0, 0, 1, 0]


def test_the_summary_reports_a_run_without_changes() -> None:
    assert (
        output_text.format_summary(RunFinished(84, 0, 0, 0, 1.24))
        == "nothing changed: all 84 steps were already done, in 1.2s"
    )


@pytest.mark.parametrize(
    ("event", "text"),
    [
        (RunFinished(1, 2, 0, 0, 3.0), "done in 3.0s: 2 changed, 1 unchanged"),
        (
            RunFinished(1, 0, 1, 3, 3.0),
            "stopped after 3.0s: 1 unchanged, 1 failed, 3 skipped",
        ),
        (RunFinished(0, 0, 0, 9, 3.0, True), "interrupted after 3.0s: 9 skipped"),
        (RunFinished(0, 0, 0, 0, 3.0, True), "interrupted after 3.0s: nothing was done"),
    ],
)
def test_summaries(event: RunFinished, text: str) -> None:
    assert output_text.format_summary(event) == text


@pytest.mark.parametrize(
    ("value", "text"),
    [(0.0, "0.0s"), (0.04, "0.0s"), (9.96, "10.0s"), (99.94, "99.9s"), (100.0, "1m40s"), (3725, "62m5s")],
)
def test_seconds(value: float, text: str) -> None:
    assert output_text.format_seconds(value) == text


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({}, plain.PlainReporter),
        ({"quiet": True}, reporters.SilentReporter),
        ({"output": "json"}, json_lines.JsonReporter),
        ({"output": "json", "quiet": True}, json_lines.JsonReporter),
    ],
)
def test_the_settings_select_the_reporter(change: dict[str, Any], expected: type) -> None:
    runtime = Runtime()
    runtime.settings = dataclasses.replace(runtime.settings, **change)
    assert type(reporters.choose_reporter(runtime)) is expected


def test_a_capable_terminal_gets_the_live_display_except_for_a_dry_run_or_log_output() -> None:
    runtime = Runtime()
    with mock.patch.object(Runtime, "stderr", Terminal(supports_live=True, width=80)):
        assert type(reporters.choose_reporter(runtime)) is live.LiveReporter
        assert type(reporters.choose_reporter(runtime, dry_run=True)) is plain.PlanReporter
        runtime.settings = dataclasses.replace(runtime.settings, verbose=2)
        assert type(reporters.choose_reporter(runtime)) is plain.PlainReporter


def test_events_from_many_threads_are_delivered_one_at_a_time() -> None:
    inside: list[int] = []
    most: list[int] = []

    class Slow(reporters.SilentReporter):
        def show(self, event: Event) -> None:
            inside.append(1)
            time.sleep(0.0005)  # lets the other threads run
            most.append(len(inside))
            inside.pop()

    feed = reporters.EventFeed(Slow())
    threads = [threading.Thread(target=lambda: [feed(GOOD[0]) for _ in range(50)]) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert (len(most), max(most)) == (200, 1)


def test_a_signal_handler_can_emit_an_event_while_its_thread_is_emitting_one() -> None:
    said: list[Event] = []

    class Interrupted(reporters.SilentReporter):
        def show(self, event: Event) -> None:
            if isinstance(event, RunStarted):
                feed(GOOD[1])
            said.append(event)

    feed: Callable[[Event], None] = reporters.EventFeed(Interrupted())
    feed(GOOD[0])
    assert said == [GOOD[1], GOOD[0]]
