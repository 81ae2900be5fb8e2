"""The live reporter leaves the same lines as the plain reporter, and its board fits the terminal."""

from __future__ import annotations

import io
import re
from typing import Any
from unittest import mock

import pytest
from hypothesis import given
from hypothesis import strategies as st
from rich.cells import cell_len
from rich.console import Console as RichConsole

from kubeboot.cli.console import Terminal
from kubeboot.cli.output import live
from kubeboot.cli.output.plain import LineFormatter
from kubeboot.engine.events import Event, RunStarted, StepStarted
from tests.cli.reports import BAD, GOOD, plain_text
from tests.cli.support import golden
from tests.fakes.clock import Clock


def _screen(width: int = 80, **more: Any) -> RichConsole:
    return RichConsole(file=io.StringIO(), force_terminal=True, width=width, height=30, _environ={}, **more)


def _live(events: tuple[Event, ...], terminal: Terminal, screen: RichConsole) -> str:
    """Return the text that stays on the screen, without the refresh thread and the rows of the board."""
    with mock.patch.object(live.RichLive, "start"):
        reporter = live.LiveReporter(terminal, clock=Clock(), screen=screen)
        for event in events:
            reporter.show(event)
        reporter.close()
    assert isinstance(screen.file, io.StringIO)
    return re.sub(r"\x1b\[[\d;?]*[a-zA-Z]", "", screen.file.getvalue())


@pytest.mark.parametrize("events", [GOOD, BAD], ids=["good", "bad"])
def test_the_live_reporter_leaves_the_same_lines_as_the_plain_reporter(events: tuple[Event, ...]) -> None:
    terminal = Terminal(color=True, supports_live=True, width=100)
    shown = [line.rstrip() for line in _live(events, terminal, _screen(100)).splitlines()]
    plain = re.sub(r"\x1b\[[\d;]*m", "", plain_text(events, terminal)).splitlines()
    assert shown == [line.rstrip() for line in plain if " waiting " not in line], "waits are on the board"


def _board(terminal: Terminal, clock: Clock, events: tuple[Event, ...]) -> live.StepBoard:
    lines = LineFormatter(terminal, False, clock)
    board = live.StepBoard(terminal, lines, clock)
    for event in events:
        board.update(event)
        lines.format_event(event)
    return board


@pytest.mark.parametrize(("width", "utf8"), [(80, True), (80, False), (40, True), (20, True), (5, False)])
def test_board(width: int, utf8: bool) -> None:
    clock = Clock()
    board = _board(Terminal(supports_live=True, utf8=utf8, width=width), clock, GOOD[:8])
    clock.now += 2.5
    rows = board.rows(width)
    assert all(len(row) <= width for row in rows)
    golden(f"cli-board-{width}-{'utf8' if utf8 else 'ascii'}.txt", "\n".join(rows) + "\n")


def test_the_board_shows_the_longest_running_first_and_counts_the_rest() -> None:
    clock = Clock()
    started = [StepStarted(f"images/{n}", "cp-1", f"Import image {n}") for n in range(9)]
    rows = _board(
        Terminal(supports_live=True), clock, (RunStarted("init", "x", 20, ("cp-1",)), *started)
    ).rows(60)
    assert [row.split()[-1] for row in rows[:6]] == list("012345")
    assert rows[6] == "  and 3 more"
    assert len(rows) == 8


def test_finished_steps_leave_the_board() -> None:
    assert len(_board(Terminal(supports_live=True), Clock(), GOOD).rows(80)) == 1


@given(st.text(max_size=200), st.integers(1, 120))
def test_no_row_is_wider_than_the_terminal(title: str, width: int) -> None:
    board = _board(Terminal(supports_live=True), Clock(), (GOOD[0], StepStarted("a", "cp-1", title)))
    screen = _screen(width)
    screen.print(board)
    assert isinstance(screen.file, io.StringIO)
    shown = re.sub(r"\x1b\[[\d;]*m", "", screen.file.getvalue())
    assert all(cell_len(row) <= width for row in shown.split("\n"))


def test_the_live_display_restores_the_cursor_when_it_closes() -> None:
    screen = _screen()
    reporter = live.LiveReporter(Terminal(supports_live=True, width=80), clock=Clock(), screen=screen)
    reporter.show(GOOD[0])
    reporter.show(GOOD[2])
    reporter.close()
    assert isinstance(screen.file, io.StringIO)
    written = screen.file.getvalue()
    assert written.rindex("\x1b[?25h") > written.rindex("\x1b[?25l")
