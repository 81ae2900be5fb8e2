"""Every command accepts --yes, so that scripts need not know which commands ask for confirmation."""

from __future__ import annotations

from collections.abc import Iterator

import click
import pytest

from kubeboot.cli import app
from tests.cli.support import run
from tests.every import every


def leaves(command: click.Command, path: tuple[str, ...] = ()) -> Iterator[tuple[str, ...]]:
    if not isinstance(command, click.Group):
        yield path
        return
    ctx = click.Context(command)
    for name in command.list_commands(ctx):
        inner = command.get_command(ctx, name)
        assert inner is not None
        yield from leaves(inner, (*path, name))


@every("path", list(leaves(app.cli)), ids="-".join)
def test_every_command_accepts_yes(path: tuple[str, ...]) -> None:
    for flag in ("--yes",) if path == ("exec",) else ("--yes", "-y"):
        ran = run(*path, flag, "--help")
        assert (ran.code, ran.err) == (0, "")


def test_an_unknown_option_is_refused_even_with_help() -> None:
    assert run("adopt", "--yess", "--help").code == 2


@pytest.mark.parametrize("flag", ["--yes", "-y"])
def test_yes_has_no_effect_on_a_command_without_a_prompt(flag: str) -> None:
    assert run("config", "schema", flag).out == run("config", "schema").out


def test_exec_does_not_swallow_a_y_that_is_meant_for_the_remote_command() -> None:
    ran = run("exec", "apt-get", "install", "-y", "curl")
    assert (ran.code, "no such option" in ran.err) == (2, True)
