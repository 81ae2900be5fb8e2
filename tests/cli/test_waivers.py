"""At a terminal, no variable waives a guard unasked. Without one, the variables keep working."""

from __future__ import annotations

import io
import sys
from collections.abc import Iterator

import click
import pytest

from kubeboot import errors
from kubeboot.cli import app
from kubeboot.cli.runtime import Runtime


def commands_with(name: str, group: click.Group = app.cli, path: str = "") -> Iterator[object]:
    ctx = click.Context(group)
    for word in group.list_commands(ctx):
        command = group.get_command(ctx, word)
        if isinstance(command, click.Group):
            yield from commands_with(name, command, f"{path}{word} ")
        elif command and any(param.name == name and param.expose_value for param in command.params):
            yield pytest.param(command, id=path + word)


FORCED, CONFIRMED = list(commands_with("force")), list(commands_with("yes"))


class Keyboard(io.StringIO):
    def isatty(self) -> bool:
        return True


def received(command: click.Command, name: str, stdin: io.StringIO, *flags: str) -> object:
    """Return the value that the command gets for a flag whose variable is set."""

    def body(**params: object) -> object:
        return params[name]

    arguments = ["x" for param in command.params if isinstance(param, click.Argument) and param.required]
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(f"KUBEBOOT_{name.upper()}", "1")
        patch.setattr(sys, "stdin", stdin)
        patch.setattr(command, "callback", body)
        with command.make_context(command.name, [*flags, *arguments], obj=Runtime()) as ctx:
            return command.invoke(ctx)


@pytest.mark.parametrize("command", FORCED)
def test_a_terminal_must_confirm_the_variable_of_force(
    command: click.Command, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(errors.KubebootError) as refusal:
        received(command, "force", Keyboard("\n"))
    assert refusal.value.reason == "KB_NOT_CONFIRMED" and "KUBEBOOT_FORCE" in capsys.readouterr().err
    assert received(command, "force", Keyboard("yes\n"))
    assert received(command, "force", Keyboard(), "--force")
    assert received(command, "force", io.StringIO())


@pytest.mark.parametrize("command", FORCED)
def test_yes_does_not_confirm_the_variable_of_force(command: click.Command) -> None:
    with pytest.raises(errors.KubebootError, match="KUBEBOOT_FORCE"):
        received(command, "force", Keyboard("\n"), "--yes")


@pytest.mark.parametrize("command", CONFIRMED)
def test_the_variable_of_yes_means_the_same_everywhere_and_needs_no_question(command: click.Command) -> None:
    assert received(command, "yes", Keyboard())
