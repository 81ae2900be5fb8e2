"""Every command declares what it changes, and no command can overlook a dry run."""

from __future__ import annotations

import pytest

from kubeboot.cli import app
from kubeboot.cli.command import Command
from kubeboot.cli.effects import EFFECTS
from tests.cli.support import run
from tests.cli.test_yes import leaves

VARIABLE = {"KUBEBOOT_DRY_RUN": "1"}


def test_every_command_declares_its_effect() -> None:
    assert sorted(EFFECTS) == sorted(" ".join(path) for path in leaves(app.cli))


def test_a_new_command_without_a_preview_refuses_a_dry_run(monkeypatch: pytest.MonkeyPatch) -> None:
    calls: list[str] = []
    monkeypatch.setitem(app.cli.commands, "erase", Command("erase", callback=lambda: calls.append("erased")))
    for ran in (run("erase", "--dry-run"), run("erase", "--yes", env=VARIABLE)):
        assert (ran.code, calls) == (2, [])
        assert "`kubeboot erase` cannot preview its changes" in ran.err
    assert (run("erase", env={"KUBEBOOT_DRY_RUN": "0"}).code, calls) == (0, ["erased"])


def test_a_dry_run_has_no_effect_on_a_command_that_changes_nothing() -> None:
    assert (
        run("config", "print", "--dry-run") == run("config", "print", env=VARIABLE) == run("config", "print")
    )
