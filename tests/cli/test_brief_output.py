"""The default output is brief, and still shows failures, warnings and long waits."""

from __future__ import annotations

import json
import time
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from kubeboot.artifacts import download
from kubeboot.cli.console import Terminal
from kubeboot.cli.output import brief, plain
from kubeboot.cluster.options import InitResult
from kubeboot.engine.events import (
    DownloadProgress,
    Emit,
    Event,
    Notice,
    RunFinished,
    RunStarted,
    StepFinished,
    StepStarted,
    StepWaiting,
)
from tests.cli.actions import replaced
from tests.cli.reports import done, plain_text, wait
from tests.cli.support import Paper, Ran, run
from tests.fakes import commands
from tests.fakes.clock import Clock
from tests.fakes.typed import type_init
from tests.fakes.world import World
from tests.lab import test_demo

Recording = tuple[list[Event], InitResult]
STARTED = RunStarted("init", "init", 3, ("cp-1",))
DNS = StepWaiting("dns/answers", "@cluster", "DNS", 60.0, "no response")


@pytest.fixture(scope="module")
def recording() -> Recording:
    """Return the events and the result of `init` on the in-memory machine."""
    events: list[Event] = []
    return events, type_init(World("cp-1"), "", events)


def init(recording: Recording, *arguments: str) -> Ran:
    def replay(options: object, emit: Emit) -> InitResult:
        for event in recording[0]:
            emit(event)
        return recording[1]

    with replaced("init", replay):
        return run("init", *arguments)


def steps(recording: Recording) -> list[StepFinished]:
    return [event for event in recording[0] if isinstance(event, StepFinished)]


def test_init_prints_at_most_25_lines_with_room_for_waits(recording: Recording) -> None:
    ran = init(recording)
    assert (ran.code, "kubeboot join " in ran.out) == (0, True)
    assert len((ran.err + ran.out).splitlines()) <= 25 - 5, ran.err
    assert ran.err.count("✓") == 7


def test_verbose_output_the_log_and_json_have_every_step(recording: Recording) -> None:
    assert init(recording, "-v").err.count("✓") == len(steps(recording))
    assert (init(recording).log or "").count("StepFinished(") == len(steps(recording))
    printed = [json.loads(line) for line in init(recording, "-o", "json").out.splitlines()]
    assert sum(each.get("state") in ("ok", "changed") for each in printed) == len(steps(recording))


def test_every_milestone_is_a_step_of_init(recording: Recording) -> None:
    assert {phase.milestone for phase in brief.PHASES} - {""} <= {event.step for event in steps(recording)}


@pytest.mark.parametrize("command", [commands.INIT, commands.JOIN, commands.FURTHER, commands.ETCD])
def test_every_step_that_sets_up_a_machine_has_a_phase(command: Any) -> None:
    assert [step.id for step in command.steps.steps if brief.phase_of(step.id) is None] == []


def test_a_phase_with_a_failure_is_not_reported_as_complete() -> None:
    events = (
        STARTED,
        Notice("warning", "swap is on"),
        done("kubelet/config", "Configure the kubelet"),
        done("pki/ca", "Create the CA"),
        done("kubelet/service", "Start the kubelet", "failed"),
        RunFinished(0, 2, 1, 0, 1.0),
    )
    printed = plain_text(events, Terminal())
    assert "✓" not in printed
    assert "✗ Start the kubelet (kubelet/service)" in printed and "warning: swap is on" in printed


def test_a_phase_is_reported_after_its_milestone_and_its_running_steps() -> None:
    lines = plain.LineFormatter(Terminal(), False, Clock())
    events = (
        StepStarted("node/mark", "cp-1", "Label the Node"),
        done("node/ready", "Wait for the Node", "ok"),
        done("node/mark", "Label the Node"),
        done("node/mtu", "Set the MTU"),
        done("restore/data", "A step outside of the phases"),
    )
    assert [len(lines.format_event(event)) for event in events] == [0, 0, 1, 0, 1]


def reported(events: dict[int, Event], seconds: int) -> dict[int, str]:
    """Return the lines about waits by the second in which they are printed."""
    clock = Clock()
    lines = plain.LineFormatter(Terminal(), False, clock)
    lines.format_event(STARTED)
    found = {}
    for second in range(seconds):
        clock.now = float(second)
        assert second not in events or lines.format_event(events[second]) == []
        if due := lines.format_long_waits():
            (found[second],) = due
    return found


def test_a_short_wait_is_not_reported() -> None:
    assert reported({0: wait("refused"), 4: done("control-plane/ready", "Wait", "ok")}, 60) == {}


def test_a_long_wait_is_reported_less_and_less_often_with_its_latest_state() -> None:
    changes = {second: wait(f"state {second}") for second in range(40, 340)}
    found = reported({0: wait("refused"), 1: DNS, 20: wait("HTTP 500"), **changes}, 340)
    assert list(found) == [5, 35, 95, 215, 335]
    assert found[5].endswith("refused") and found[35].endswith("HTTP 500")


def test_a_long_wait_does_not_repeat_a_line() -> None:
    events: dict[int, Event] = {0: wait("refused"), 200: wait("HTTP 500"), 400: wait("refused")}
    assert list(reported(events, 900)) == [5, 200]
    clock = Clock()
    verbose = plain.LineFormatter(Terminal(), True, clock)
    counts = []
    for second, event in events.items():
        clock.now = second
        counts.append(len(verbose.format_event(event)))
    assert counts == [1, 1, 0]


@pytest.mark.parametrize(("end", "seconds"), [(10, [5, 15]), (3, [6])])
def test_the_next_wait_is_reported_when_the_oldest_has_finished(end: int, seconds: list[int]) -> None:
    found = reported({0: wait("refused"), 1: DNS, end: done("control-plane/ready", "Wait", "ok")}, 30)
    assert list(found) == seconds and "DNS" in found[seconds[-1]]


def test_a_wait_is_reported_without_any_further_event() -> None:
    paper, clock = Paper(), Clock()
    with mock.patch.object(plain, "_POLL_INTERVAL", 0.01):
        reporter = plain.PlainReporter(paper, Terminal(), clock=clock)  # type: ignore[arg-type]
        reporter.show(wait("refused"))
        clock.now += 6
        deadline = time.monotonic() + 20
        while not paper.lines and time.monotonic() < deadline:
            time.sleep(0.01)
        reporter.close()
    assert len(paper.lines) == 1 and paper.lines[0].endswith("refused")


@pytest.mark.parametrize(("verbose", "count"), [(False, 3), (True, 20)])
def test_download_progress_is_printed_less_often(verbose: bool, count: int) -> None:
    clock, printed = Clock(), list[str]()
    lines = plain.LineFormatter(Terminal(), verbose, clock)
    progress = download.text_progress(
        lambda text: printed.extend(lines.format_event(DownloadProgress("info", text))), clock=clock
    )
    for number in range(20):
        clock.now += download.MESSAGE_INTERVAL
        progress.on_progress("kubelet", number << 20, 100 << 20)
    assert len(printed) == count


@pytest.mark.needs("linux")
@pytest.mark.slow
@pytest.mark.parametrize(("arguments", "pods"), [((), 30), (("--ha",), 3)])
def test_the_demo_prints_at_most_120_lines(arguments: tuple[str, ...], pods: int, tmp_path: Path) -> None:
    noisy = "seq 25 >&2; echo 'warning: swap is on' >&2"
    joins = {f"*worker-{n}*' kubeboot join '*": noisy for n in (1, 2)}
    changes = {"up*": "seq 10", "*' kubeboot init'": f"seq 25 >&2; echo '{test_demo.JOIN}'", **joins}
    ran = test_demo.play(tmp_path, changes, *arguments)
    assert (ran.returncode, ran.stderr.count("warning: swap is on")) == (0, 2), ran.stderr
    tables = 2 + 4 + pods  # the fake lab prints no tables of nodes and pods
    assert len((ran.stdout + ran.stderr).splitlines()) + tables <= 120
