"""A warning of several machines is printed once, in time, and is never lost."""

from __future__ import annotations

import contextlib
import dataclasses
import json
import random
import threading
from collections.abc import Callable
from typing import Any
from unittest import mock

import pytest

from kubeboot.cli.console import Terminal
from kubeboot.cli.output import reporters, results, shared_warnings
from kubeboot.cli.runtime import Runtime, Settings
from kubeboot.engine.events import STOPPING, Event, HostFinished, HostStage, Notice, RunFinished, RunStarted
from kubeboot.preflight.model import Finding
from tests.fakes.clock import Clock
from tests.fakes.datacentre.centre import DataCentre

HOSTS = ("cp-1", "w-2", "w-10", "w-11")
STARTED = RunStarted("up", "up", 0, HOSTS, fleet=True)
FINISHED = RunFinished(0, 4, 0, 0, 1.0)
LINE = "warning: cp-1, w-2, w-10: swap is on\n"


def check(emit: Callable[[Event], None], *hosts: str) -> None:
    """Let the machines warn in preflight and start their work, one after the other."""
    for host in hosts:
        emit(HostStage(host, "preflight"))
        emit(Notice("warning", "swap is on", host))
        emit(HostStage(host, "preparing"))


class Recorder(reporters.SilentReporter):
    def __init__(self) -> None:
        self.warnings: list[tuple[str, str]] = []
        self.has_warning = threading.Event()
        self.clock = Clock()
        self.grouper = shared_warnings.WarningGrouper(self, clock=self.clock)
        self.grouper.show(STARTED)

    def show(self, event: Event) -> None:
        if isinstance(event, Notice) and event.host:
            self.warnings.append((event.host, event.message))
            self.has_warning.set()


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("kind", ["brief", "verbose", "live", "plan", "preview"])
def test_every_reporter_prints_one_line(kind: str, fails: bool, capsys: Any) -> None:
    runtime = Runtime()
    runtime.settings = Settings(verbose=int(kind == "verbose"))
    feed = reporters.open_feed(runtime, dry_run=kind == "plan")
    with (
        mock.patch.object(Runtime, "stderr", Terminal(supports_live=kind == "live")),
        contextlib.suppress(KeyboardInterrupt),
        reporters.open_preview(runtime) if kind == "preview" else feed as emit,
    ):
        emit(STARTED)
        check(emit, "w-10", "cp-1", "w-2")
        if fails:
            raise KeyboardInterrupt
        emit(FINISHED)
    printed = "".join(capsys.readouterr())
    assert LINE in printed and printed.count("swap") == 1


def test_json_has_an_event_for_each_machine(capsys: Any) -> None:
    runtime = Runtime()
    runtime.settings = Settings(output="json")
    with reporters.open_feed(runtime) as emit:
        emit(STARTED)
        check(emit, *HOSTS)
    events = map(json.loads, capsys.readouterr().out.splitlines())
    assert tuple(event["host"] for event in events if event["kind"] == "Notice") == HOSTS


def test_warnings_precede_a_prompt(capsys: Any) -> None:
    runtime = Runtime()
    with reporters.open_feed(runtime) as emit:
        emit(STARTED)
        check(emit, *HOSTS[:3])
        with runtime.pause_output():
            assert LINE in capsys.readouterr().err


def test_a_warning_without_a_machine_is_printed_at_once_and_not_again(capsys: Any) -> None:
    with reporters.open_feed(Runtime()) as emit:
        for expected in ("warning: the key has no effect\n", ""):
            emit(Notice("warning", "the key has no effect"))
            assert capsys.readouterr().err == expected


def test_nothing_is_held_after_ctrl_c() -> None:
    seen = Recorder()
    check(seen.grouper.show, "cp-1")
    seen.grouper.show(STOPPING)
    seen.grouper.show(Notice("warning", "the disk is slow", "w-2"))
    assert seen.warnings == [("cp-1", "swap is on"), ("w-2", "the disk is slow")]


def test_the_warnings_of_an_upgrade_precede_its_first_change() -> None:
    seen = Recorder()
    with contextlib.closing(seen.grouper) as grouper:
        for host in HOSTS[:2]:
            grouper.show(Notice("warning", "containerd is old", host))
        grouper.show(HostStage("cp-1", "upgrading"))
        assert seen.warnings == [("cp-1, w-2", "containerd is old")]


def test_slow_machines_delay_a_warning_only_briefly_and_are_named_later() -> None:
    seen = Recorder()
    with mock.patch.object(shared_warnings, "_POLL_INTERVAL", 0.01), contextlib.closing(seen.grouper):
        check(seen.grouper.show, "cp-1")
        seen.clock.now += shared_warnings.PREFLIGHT_DELAY
        assert seen.has_warning.wait(20)
        check(seen.grouper.show, "w-2", "w-10")
    assert seen.warnings == [("cp-1", "swap is on"), ("w-2, w-10", "as above (swap is on)")]


def test_any_sequence_prints_each_message_once_and_names_each_of_its_machines_once() -> None:
    for seed in range(50):
        choose, seen, expected = random.Random(seed).choice, Recorder(), set()  # noqa: S311
        for _ in range(40):
            host, stage = choose(HOSTS), choose(("connecting", "preflight", "joining"))
            warning = Notice("warning", choose("XYZ"), host)
            events: list[Event] = [warning, HostStage(host, stage), HostFinished(host, "failed")]
            event = choose([*events * 9, STOPPING, STARTED, FINISHED])
            if event is warning:
                expected.add((host, warning.message))
            seen.clock.now += choose((0, 1, 30))
            seen.grouper.show(event)
        seen.grouper.close()
        named = [(host, text.rstrip(")")[-1]) for hosts, text in seen.warnings for host in hosts.split(", ")]
        assert sorted(named) == sorted(expected), seed
        complete = [text for _, text in seen.warnings if len(text) == 1]
        assert sorted(complete) == sorted({text for _, text in expected}), seed


def test_a_finding_of_several_machines_is_listed_once() -> None:
    swap = Finding(name="Swap", message="swap is on", hint="turn it off", level="warning")
    findings = [dataclasses.replace(swap, host=host) for host in ("w-10", "w-2")]
    assert results.format_findings(findings, 9).splitlines() == [
        "[WARNING Swap] w-2, w-10: swap is on",
        "    fix: turn it off",
        "9 checks: no errors, 1 warning",
    ]


@pytest.mark.sim
@pytest.mark.slow
def test_plan_and_up_print_a_preflight_warning_once() -> None:
    centre, warned = DataCentre(), ("cp-1", "w-1", "w-3")
    config = centre.config("cp-1 w-1 w-2 w-3")
    for name in warned:
        centre[name].write("/run/reboot-required", b"")
    for command in ("up --dry-run", "up"):
        printed = centre.run(f"{command} --config {config}").require_success().text
        assert f"warning: {', '.join(warned)}: RebootRequired: " in printed, printed
        assert printed.count("RebootRequired") == 1
