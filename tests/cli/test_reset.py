"""`kubeboot reset`: the confirmation prompt, the accepted answers, and the report of what remains."""

from __future__ import annotations

import json
from pathlib import Path
from unittest import mock

import pytest

from kubeboot.cluster.options import ResetResult
from kubeboot.components.other_software import scope
from kubeboot.fleet.access.connect import Connector
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.options import FleetResult
from kubeboot.host.model import Facts
from tests.cli.actions import Actions, replaced
from tests.cli.support import run
from tests.fakes.host import FakeHost


@pytest.mark.parametrize("typed", ["no\n", "\n", ""])
def test_reset_fails_and_changes_nothing_unless_the_answer_is_yes(acts: Actions, typed: str) -> None:
    ran = run("reset", stdin=typed, tty=True)
    assert (ran.code, ran.out) == (1, "")
    assert [found.dry_run for found in acts.asked] == [True]
    assert all(text in ran.err for text in ("nothing was changed", "--yes", "KB_NOT_CONFIRMED"))


def test_reset_proceeds_if_the_answer_is_yes(acts: Actions) -> None:
    ran = run("reset", stdin="yes\n", tty=True)
    assert (ran.code, [found.dry_run for found in acts.asked]) == (0, [True, False])
    assert "has been reset\n" in ran.err


@pytest.mark.parametrize("answer", ["", "\n", "y e s\n", "yesyes\n"])
def test_reset_accepts_no_other_answer_as_yes(acts: Actions, answer: str) -> None:
    run("reset", stdin=answer, tty=True)
    assert [found.dry_run for found in acts.asked] == [True]


@pytest.mark.parametrize("flag", ["-y", "--yes", "-f", "--force"])
def test_reset_does_not_prompt_with_yes_or_force(acts: Actions, flag: str) -> None:
    assert run("reset", flag).code == 0
    assert [found.dry_run for found in acts.asked] == [False]


def test_reset_without_a_terminal_fails_instead_of_hanging(acts: Actions) -> None:
    ran = run("reset")
    assert (ran.code, acts.asked) == (2, [])
    assert "hint: pass --yes" in ran.err


def test_reset_fails_and_lists_what_it_could_not_remove(acts: Actions) -> None:
    acts.answers["reset"] = ResetResult(5, 0, 3.0, ("/var/lib/kubelet/pods/x: busy (pid 7)",))
    ran = run("reset", "--yes")
    assert ran.code == 1
    assert "could not be removed:\n  /var/lib/kubelet/pods/x: busy (pid 7)" in ran.err
    assert json.loads(run("reset", "--yes", "-o", "json").out)["left"] == [
        "/var/lib/kubelet/pods/x: busy (pid 7)"
    ]


def test_reset_on_a_clean_machine_succeeds(acts: Actions) -> None:
    acts.answers["reset"] = ResetResult(0, 0, 0.1)
    ran = run("reset", "--yes")
    assert (ran.code, ran.err) == (0, "nothing to reset: kubeboot has not set up anything on this machine\n")


KEPT = "containerd stays for Docker"


def test_the_result_of_reset_lists_what_is_kept(acts: Actions) -> None:
    acts.answers["reset"] = ResetResult(5, 0, 3.0, kept=(KEPT,))
    ran = run("reset", "--yes")
    assert ran.code == 0 and KEPT in ran.err and "has been reset\n" not in ran.err
    assert json.loads(run("reset", "--yes", "-o", "json").out)["kept"] == [KEPT]


def test_down_lists_what_is_kept_before_the_prompt_and_in_its_result(tmp_path: Path) -> None:
    inventory = tmp_path / "hosts.ini"
    inventory.write_text("[kube_control_plane]\ncp-1\n")
    with (
        mock.patch.object(
            Connector, "connect", lambda _, entry: ConnectedMachine(entry, FakeHost("cp-1"), Facts("cp-1"))
        ),
        mock.patch.object(scope, "read", return_value=scope.ResetScope(kept=(KEPT,))),
        replaced("down", return_value=FleetResult((), 1.0, {"cp-1": (KEPT,)})),
    ):
        ran = run("down", "-i", str(inventory), stdin="yes\n", tty=True)
    before, _, after = ran.err.partition("type `yes`")
    assert f"cp-1: {KEPT}" in before and KEPT in after
