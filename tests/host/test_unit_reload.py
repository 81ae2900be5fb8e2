"""Enabling a unit never makes other units look stale, although systemd 257 reports them so until a reload."""

from __future__ import annotations

import threading
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor

import pytest

from kubeboot.host.command import Result
from kubeboot.host.local import LocalHost


class Systemctl:
    """A fake systemctl. `marks_all` simulates `unit_file_state_outdated` in systemd's src/core/unit.c."""

    def __init__(self, *, marks_all: bool) -> None:
        self.marks_all, self.outdated, self.reloads = marks_all, False, 0
        self.enabled, self.may_reload, self.shown = threading.Event(), threading.Event(), threading.Event()

    def __call__(self, argv: tuple[str, ...], stdin: Iterable[bytes], deadline: float) -> Result:
        if argv[1] == "show":
            answer = f"LoadState=loaded\nNeedDaemonReload={'yes' if self.outdated else 'no'}\n"
            if argv[-1] == "other.timer":
                self.shown.set()
            return Result(0, answer.encode(), b"")
        if argv[1] in ("enable", "disable"):
            self.outdated = self.marks_all
            self.enabled.set()
        if "--no-reload" not in argv:
            assert self.may_reload.wait(30)
            self.outdated, self.reloads = False, self.reloads + 1
        return Result(0, b"", b"")


def host_with(systemctl: Systemctl) -> LocalHost:
    host = LocalHost("cp-1")
    host._runner = systemctl
    return host


@pytest.mark.parametrize("marks_all", [False, True])
def test_systemd_is_reloaded_after_enabling_only_if_it_reports_that_a_reload_is_needed(
    marks_all: bool,
) -> None:
    systemctl = Systemctl(marks_all=marks_all)
    systemctl.may_reload.set()
    host = host_with(systemctl)
    host.enable("one.timer", reload=False)
    assert not host.unit("other.timer").stale
    assert systemctl.reloads == int(marks_all)


@pytest.mark.parametrize("change", ["enable", "enable without a reload", "disable"])
def test_a_unit_that_is_read_during_the_change_is_not_stale(change: str) -> None:
    systemctl = Systemctl(marks_all=True)
    host = host_with(systemctl)
    options = {"reload": False} if " " in change else {}
    with ThreadPoolExecutor(2) as pool:
        changing = pool.submit(getattr(host, change.split()[0]), "one.timer", **options)
        assert systemctl.enabled.wait(30)
        reading = pool.submit(host.unit, "other.timer")
        assert systemctl.shown.wait(30)
        systemctl.may_reload.set()
        changing.result()
        assert not reading.result().stale
