"""The user's check before each machine, with real shell commands."""

from __future__ import annotations

import os
import select
import threading
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest

from kubeboot.base import errors, waiting
from kubeboot.cluster.workloads import health_check

HANGS = "exec 3>alive; sleep 60 & echo >&3; wait"
"""The shell and its child keep the pipe `alive` open for as long as they run."""


class _Hurried(waiting.Clock):
    """Real time while a command runs. The pauses between two runs are skipped."""

    skipped = 0.0

    def now(self) -> float:
        return super().now() + self.skipped

    def pause(self, seconds: float, stop: threading.Event) -> bool:
        self.skipped += seconds if seconds > 1 else 0.0
        return super().pause(0.005, stop)


@pytest.fixture(autouse=True)
def clock(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> _Hurried:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(waiting, "CLOCK", made := _Hurried())
    return made


@pytest.fixture
def alive() -> Iterator[int]:
    os.mkfifo("alive")
    pipe = os.open("alive", os.O_RDONLY | os.O_NONBLOCK)
    yield pipe
    os.close(pipe)


def receive(pipe: int) -> bytes:
    """Return the next byte, or nothing once all writers have ended."""
    assert select.select([pipe], [], [], 20)[0], "a process of the command is still running"
    return os.read(pipe, 1)


def require(command: str, seconds: float = 60.0) -> list[str]:
    told: list[str] = []
    health_check.require(command, "w-1", seconds, told.append)
    return told


def test_a_check_knows_its_machine_and_the_users_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("POOL", "ssd")
    assert require('echo "$KUBEBOOT_MACHINE $POOL" >>runs; cat') == []
    assert Path("runs").read_text() == "w-1 ssd\n"


def test_a_check_is_repeated_until_it_succeeds_and_the_wait_is_announced_once() -> None:
    (line,) = require("echo >>runs; echo HEALTH_WARN >&2; test $(wc -l <runs) -eq 3 # secret")
    assert Path("runs").read_text() == "\n" * 3
    assert "w-1" in line and line.endswith("code 1: HEALTH_WARN") and "secret" not in line


@pytest.mark.parametrize(
    ("prints", "shown"),
    [
        ("true", "code 4"),
        (r"printf 'caf\351\n  down\n'", "code 4: caf\ufffd down"),
        ("printf '%09000d end' 0", "0 end"),
    ],
    ids=["nothing", "not UTF-8", "much"],
)
def test_a_check_that_never_passes_stops_the_run_with_its_last_output(prints: str, shown: str) -> None:
    with pytest.raises(errors.TimedOut) as caught:
        require(f"{prints}; exit 4", 8.0)
    message = caught.value.message
    assert caught.value.reason == "KB_HEALTH_CHECK"
    assert "w-1 was not changed" in message and message.endswith(shown) and len(message) < 500


@pytest.mark.parametrize("command", ["./missing", "./runs"], ids=["not found", "not executable"])
def test_a_command_that_cannot_run_is_not_repeated(command: str) -> None:
    with pytest.raises(errors.UsageProblem, match=command) as caught:
        require(f"echo >>runs; {command}")
    assert caught.value.reason == "KB_HEALTH_CHECK" and Path("runs").read_text() == "\n"


@pytest.mark.parametrize("error", [errors.TimedOut, errors.Interrupted, KeyboardInterrupt])
def test_the_deadline_and_ctrl_c_end_a_hanging_command_with_its_children(
    error: type[BaseException], alive: int, clock: _Hurried
) -> None:
    def pause(seconds: float, stop: threading.Event) -> bool:
        assert receive(alive) == b"\n"
        clock.skipped += 100.0
        if error is KeyboardInterrupt:
            raise KeyboardInterrupt
        return error is errors.Interrupted

    with mock.patch.object(clock, "pause", pause), pytest.raises(error):
        require(HANGS)
    assert receive(alive) == b""
