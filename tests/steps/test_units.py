"""The generic systemd unit steps: start once, restart only if the inputs change, and undo."""

from __future__ import annotations

import dataclasses

import pytest

from kubeboot.engine.journal import Journal, read_undos
from kubeboot.engine.step import Blocked, Drift, Impact, Ok, View
from kubeboot.engine.values import Values
from kubeboot.host.api import CommandFailed
from kubeboot.kube.clients.api import NoApi
from kubeboot.steps import files, units
from kubeboot.steps import undo as undo_steps
from tests.fakes.engine_steps import go
from tests.fakes.entries import File
from tests.fakes.host import FakeHost
from tests.fakes.step_contract import converges
from tests.fakes.step_views import check, target

pytestmark = pytest.mark.sim

UNIT_PATH = "/etc/systemd/system/x.service"
DROP_IN = f"{UNIT_PATH}.d/10-kubeboot-inputs.conf"
START = Drift(
    "start x.service",
    "create",
    if_persistent=Blocked(
        "x.service was started, but is no longer active",
        "see `journalctl -u x.service`, then run the same command again",
        "KB_NOT_CONVERGED",
    ),
)


def unit(digest: str = "one") -> units.EnsureUnit:
    return units.EnsureUnit(id="u", title="Run x", on="cp-1", unit="x.service", digest=digest)


def unit_file() -> files.EnsureUnitFile:
    return files.EnsureUnitFile(
        id="f",
        title="Write x",
        on="cp-1",
        path=UNIT_PATH,
        data=b"[Service]\nExecStart=/ours\n",
        unit="x.service",
    )


def with_unit(digest: str | None = "one", running: bool = False) -> FakeHost:
    host = FakeHost()
    host.files[UNIT_PATH] = File(b"[Service]\nExecStart=/bin/x\n")
    if digest:
        host.files[DROP_IN] = File(f"[Service]\nEnvironment={units.INPUTS_VARIABLE}={digest}\n".encode())
    if running:
        host.systemd.start("x.service")
        host.systemd.enable("x.service")
    return host


def test_a_first_start_is_reported_as_a_creation_not_a_restart() -> None:
    assert converges(unit(), with_unit()) == START
    assert unit().impact is Impact.RESTART


def test_an_enabled_unit_starts_without_another_reload() -> None:
    host = with_unit()
    step = units.EnsureEnabled(id="e", title="Enable x", on="cp-1", unit="x.service")
    assert converges(step, host) == Drift("enable x.service", "create")
    host.changes.clear()
    unit().apply(target(host), Values())
    assert [change.op for change in host.changes] == ["start"]


def test_systemd_is_reloaded_before_a_stopped_unit_is_started() -> None:
    """systemd does not report NeedDaemonReload for a new drop-in directory."""
    host = with_unit()
    unit().apply(target(host), Values())
    host.stop("x.service")
    host.changes.clear()
    unit().apply(target(host), Values())
    assert [change.op for change in host.changes] == ["daemon_reload", "start"]


def test_a_unit_whose_files_changed_after_systemd_loaded_them_is_reloaded() -> None:
    host = with_unit()
    host.enable("x.service")
    host.files[DROP_IN] = File(f"[Service]\nEnvironment={units.INPUTS_VARIABLE}=two\n".encode())
    unit("two").apply(target(host), Values())
    assert host.unit("x.service").environment[units.INPUTS_VARIABLE] == "two"


def test_a_running_unit_with_unchanged_inputs_is_left_alone() -> None:
    host = with_unit(running=True)
    assert check(unit(), host) == Ok()
    assert host.changes == []


def test_changed_inputs_restart_the_unit_once() -> None:
    host = with_unit(running=True)
    before = host.unit("x.service").pid
    host.files[DROP_IN] = File(f"[Service]\nEnvironment={units.INPUTS_VARIABLE}=two\n".encode())
    found = check(unit("two"), host)
    assert isinstance(found, Drift)
    assert found.change == "change"
    unit("two").apply(target(host), Values())
    after = host.unit("x.service").pid
    assert after != before
    assert check(unit("two"), host) == Ok()
    unit("two").apply(target(host), Values())
    assert host.unit("x.service").pid == after


def test_a_unit_that_was_not_started_by_kubeboot_is_restarted() -> None:
    host = with_unit(digest=None, running=True)
    host.files[DROP_IN] = File(f"[Service]\nEnvironment={units.INPUTS_VARIABLE}=one\n".encode())
    assert isinstance(check(unit(), host), Drift)
    unit().apply(target(host), Values())
    assert check(unit(), host) == Ok()


def test_enabling_alone_restarts_nothing() -> None:
    host = with_unit(running=True)
    host.systemd.enable("x.service", enabled=False)
    before = host.unit("x.service").pid
    assert converges(unit(), host) == Drift("enable x.service", "change", no_impact=True)
    unit().apply(target(host), Values())
    assert host.unit("x.service").pid == before


@pytest.mark.parametrize("state", ["activating", "failed", "deactivating"])
def test_an_activating_deactivating_or_failed_unit_is_restarted(state: str) -> None:
    host = with_unit(running=True)
    host.systemd.units["x.service"] = dataclasses.replace(host.unit("x.service"), active=state)
    assert check(unit(), host) == START
    unit().apply(target(host), Values())
    assert check(unit(), host) == Ok()
    assert ("restart", "x.service") in host.changes


def test_a_unit_that_cannot_start_shows_its_last_log_lines() -> None:
    host = with_unit()
    host.systemd.broken["x.service"] = "exit-code"
    host.journals["x.service"] = ["reading config", "bad key on line 3"]
    with pytest.raises(CommandFailed) as failed:
        unit().apply(target(host), Values())
    assert "bad key on line 3" in (failed.value.output or "")
    assert failed.value.hint


def test_a_unit_that_exits_after_its_start_is_reported_with_its_journal() -> None:
    host = with_unit()
    host.on_start["x.service"] = lambda host: host.systemd.stop("x.service")
    [error] = go(host, unit())[0].failures
    assert error.message == "x.service was started, but is no longer active"
    assert error.reason == "KB_NOT_CONVERGED" and "journalctl -u x.service" in str(error.hint)


def test_undo_restores_and_starts_the_distributions_own_unit() -> None:
    host = FakeHost()
    host.files["/usr/lib/systemd/system/x.service"] = File(b"[Service]\nEnvironment=OWNER=distro\n")
    host.systemd.start("x.service")
    host.systemd.enable("x.service")
    journal = Journal(host)
    journal.begin("test")
    for step in (unit_file(), unit()):
        journal.record_undo(step.id, step.undo(View(host, NoApi())))
        step.apply(target(host), Values())
    assert "OWNER" not in host.unit("x.service").environment
    host.systemd.stop("x.service")
    for _, undo in read_undos(host):
        if not undo_steps.is_undone(undo, View(host, NoApi())):
            undo_steps.undo_change(undo, target(host))
    assert host.unit("x.service").environment == {"OWNER": "distro"}
    assert host.unit("x.service").enabled
    assert UNIT_PATH not in host.files


def test_undo_removes_the_file_of_a_unit_that_never_ran() -> None:
    converges(unit_file(), FakeHost())
