"""--timeout-scale reaches the API and etcd clients of every command that has the option."""

from __future__ import annotations

from collections.abc import Iterator

import click
import pytest

from kubeboot.base import timeouts
from kubeboot.cli.app import cli


def options_below(command: click.Command, path: str) -> Iterator[tuple[str, click.Parameter]]:
    yield from ((path, each) for each in command.params if "--timeout-scale" in each.opts)
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from options_below(command.get_command(context, name), f"{path} {name}")


OPTIONS = dict(options_below(cli, "kubeboot"))


@pytest.mark.parametrize("command", OPTIONS)
def test_the_timeout_scale_applies_until_the_command_exits(command: str) -> None:
    probe = click.Command(
        command, params=[OPTIONS[command]], callback=lambda **_: (timeouts.scaled(1), timeouts.extended(1))
    )
    assert probe.main(["--timeout-scale", "7"], standalone_mode=False) == (7, 7)
    assert probe.main(["--timeout-scale", "0.2"], standalone_mode=False) == (0.2, 1)
    assert timeouts.factor() == 1
