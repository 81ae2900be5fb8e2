"""Errors are reported as one block with the documented exit code, and without a traceback."""

from __future__ import annotations

import errno
import json
from unittest import mock

import click
import pytest

from kubeboot.base import errors, printable
from kubeboot.base.log import Redactor
from kubeboot.cli import app
from kubeboot.cli.console import Terminal
from kubeboot.cli.runtime import Runtime
from kubeboot.cluster.options import InitResult
from kubeboot.engine import events
from kubeboot.engine.events import Notice
from tests.cli.actions import replaced
from tests.cli.support import golden, run

EXIT_CODES = {
    errors.KubebootError: 1,
    errors.UsageProblem: 2,
    errors.PreflightFailed: 3,
    errors.ConfigInvalid: 4,
    errors.Unreachable: 5,
    errors.TimedOut: 6,
    errors.Occupied: 7,
    errors.Interrupted: 130,
}


@pytest.mark.parametrize(("kind", "code"), EXIT_CODES.items(), ids=lambda v: getattr(v, "__name__", v))
def test_exit_codes(kind: type[errors.KubebootError], code: int) -> None:
    with replaced("init", side_effect=kind("it went wrong")):
        ran = run("init")
    assert ran.code == code
    assert ran.err.splitlines()[0] == "error: it went wrong"
    assert ran.err.endswith(f"exit {code}, reason {kind.reason}\n")
    assert "Traceback" not in ran.err
    assert "Traceback" in (ran.log or "")


def test_the_whole_output_of_a_failed_command_is_in_the_log() -> None:
    with replaced("init", side_effect=BLOCKS["long"]):
        ran = run("init")
    assert "line 9\n" not in ran.err
    assert "line 9\n" in (ran.log or "")


ETCD = errors.TimedOut(
    "etcd member `cp-2` did not become healthy within 1m0s",
    hint="check that port 2380 is open between control planes, then run the same command again",
    host="cp-2",
    step="etcd/member",
    reason="KB_ETCD_UNHEALTHY",
    output="dial tcp 10.0.0.12:2380: connect: connection refused\n",
)
BLOCKS = {
    "full": ETCD,
    "bare": errors.KubebootError("it went wrong"),
    "long": errors.KubebootError("a command failed", output="\n".join(f"line {n}" for n in range(30))),
    "preflight": errors.PreflightFailed(
        "30 findings", output="\n".join(f"[ERROR A{n}] x" for n in range(30))
    ),
    "usage": app.convert_click_error(click.UsageError("Got unexpected extra argument (x).")),
    "interrupted": errors.Interrupted("interrupted", hint=app._INTERRUPTED_HINT),
    "bug": app.unexpected_error(ValueError("two\nlines"), logged=True),
    "bug-unlogged": app.unexpected_error(KeyError(), logged=False),
}


def test_the_error_block() -> None:
    path = "/var/log/kubeboot/2026-11-20T23-41-07-init.log"
    said = [f"[{name}]\n{app.format_error(error, path, Terminal())}" for name, error in BLOCKS.items()]
    said.append(f"[painted]\n{printable.render(app.format_error(ETCD, None, Terminal(color=True)))}")
    golden("cli-errors.txt", "\n\n".join(said) + "\n")


REMOTE = errors.KubebootError(
    "`kubelet` said \x1b[2Jnothing", output="\x1b[31mred\x1b[0m\r\nsecond", hint="\x07", host="cp-1"
)


def test_control_characters_from_a_remote_machine_are_escaped() -> None:
    said = printable.render(app.format_error(REMOTE, None, Terminal()))
    assert "\x1b" not in said and "\x07" not in said
    assert r"said \x1b[2Jnothing" in said and r"  \x1b[31mred\x1b[0m" + "\n  second\n" in said

    def act(options: object, emit: events.Emit) -> InitResult:
        emit(Notice("warning", "machine says \x1b[2J"))
        raise REMOTE

    with replaced("init", act):
        ran = run("init")
    assert "\x1b" not in ran.err and r"warning: machine says \x1b[2J" in ran.err


@pytest.mark.parametrize("password", ['quo"te\\d', "worker"])
def test_a_known_password_is_redacted_from_text_and_json_errors(password: str) -> None:
    def act(options: object, emit: events.Emit) -> InitResult:
        emit(Notice("info", f"sudo was given {password}"))
        raise errors.KubebootError(f"sudo: {password}", hint=password, output=password, host="worker-1")

    with replaced("init", act), mock.patch.object(Runtime, "redactor", Redactor()):
        Runtime.redactor.add_secret(password)
        ran = run("init", "-o", "json")
    notice, error = map(json.loads, ran.out.splitlines())
    assert notice["message"] == "sudo was given ***"
    assert [error[name] for name in ("message", "hint", "output", "host")] == [
        "sudo: ***",
        "***",
        "***",
        "worker-1",
    ]
    assert "sudo: ***" in ran.err and "host   worker-1" in ran.err


def test_an_error_is_printed_as_json_on_stdout_and_as_text_on_stderr() -> None:
    with replaced("init", side_effect=ETCD):
        ran = run("init", "-o", "json")
    found = json.loads(ran.out)
    assert {k: found[k] for k in ("kind", "reason", "exitCode", "host", "step")} == {
        "kind": "Error", "reason": "KB_ETCD_UNHEALTHY", "exitCode": 6, "host": "cp-2", "step": "etcd/member",
    }  # fmt: skip
    assert ran.err.startswith("error: etcd member")


@pytest.mark.usefixtures("acts")
def test_a_bug_is_reported_in_one_sentence_and_its_traceback_is_logged() -> None:
    with replaced("status", side_effect=ZeroDivisionError("division by zero")):
        ran = run("status")
    assert ran.code == 1
    assert ran.err.startswith("error: unexpected ZeroDivisionError: division by zero\n")
    assert "reason KB_BUG" in ran.err
    assert "log: DIR/logs/" in ran.err
    assert "ZeroDivisionError: division by zero" in (ran.log or "")
    assert "Traceback" not in ran.err


@pytest.mark.parametrize(
    "error",
    [OSError(errno.EMFILE, "Too many open files"), MemoryError(), RuntimeError("can't start new thread")],
)
@pytest.mark.usefixtures("acts")
def test_a_system_resource_limit_is_not_reported_as_a_bug(error: BaseException) -> None:
    with replaced("status", side_effect=error):
        ran = run("status")
    assert (ran.code, "ulimit" in ran.err, "KB_LIMIT" in ran.err) == (1, True, True)


def test_a_bug_before_the_log_is_opened_is_still_logged() -> None:
    with mock.patch("kubeboot.config.loader.load", side_effect=ZeroDivisionError):
        ran = run("config", "print")
    assert (ran.code, "Traceback" in (ran.log or "")) == (1, True)


def test_a_bug_in_a_dry_run_leaves_no_log_file() -> None:
    with replaced("init", side_effect=ZeroDivisionError):
        ran = run("init", "--dry-run")
    assert (ran.code, ran.log) == (1, None)
    assert "in the log" not in ran.err


@pytest.mark.usefixtures("acts")
def test_debug_shows_the_traceback_of_any_error() -> None:
    for error in (ZeroDivisionError("x"), errors.TimedOut("y")):
        with replaced("status", side_effect=error):
            ran = run("status", "--debug")
            before = run("--debug", "status")
        assert "Traceback (most recent call last)" in ran.err
        assert before.code == ran.code
        assert "Traceback (most recent call last)" in before.err


def test_ctrl_c_exits_with_130_and_explains_how_to_resume() -> None:
    with replaced("init", side_effect=KeyboardInterrupt):
        ran = run("init")
    assert ran.code == 130
    assert "hint: run the same command again; finished steps are kept" in ran.err
