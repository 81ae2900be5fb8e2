"""Every command that reads a bundle accepts the key that must have signed it."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import click

from kubeboot.cli import app
from tests.cli.actions import Actions, replaced
from tests.cli.support import run


def commands(command: click.Command) -> Iterator[click.Command]:
    yield command
    if isinstance(command, click.Group):
        ctx = click.Context(command)
        for name in command.list_commands(ctx):
            inner = command.get_command(ctx, name)
            assert inner is not None
            yield from commands(inner)


def test_every_command_with_a_bundle_accepts_its_key() -> None:
    for command in commands(app.cli):
        flags = {flag for param in command.params for flag in param.opts}
        assert "--bundle" not in flags or "--bundle-key" in flags, command.name


def test_the_flag_and_the_variable_set_the_configuration_field() -> None:
    actions = Actions()
    with replaced("init", actions.stand_in("init")):
        run("init", "--bundle-key", "site.pub")
        run("init", env={"KUBEBOOT_BUNDLE_KEY": "site.pub"})
    keys = [options.spec.artifacts.bundle_key_file for options in actions.asked]
    assert keys == [str(Path("site.pub").absolute())] * 2
