"""The lab's command line. Only the command that runs is imported, so that Ansible gets its inventory fast."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Mapping

import click

from kubeboot.base import errors

COMMANDS: Mapping[str, str] = {
    "after-vagrant": "plain_vagrant",
    "before-vagrant": "plain_vagrant",
    "box": "building",
    "build": "building",
    "down": "machines",
    "hosts": "machine_notes",
    "inventory": "machine_notes",
    "kubeconfig": "machines",
    "list": "machines",
    "logs": "machines",
    "prepare": "machines",
    "ssh": "machines",
    "sync": "machines",
    "up": "machines",
}
"""The module that defines each command, by command name."""


class Lazy(click.Group):
    """A command group that imports its commands on demand, using COMMANDS."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the command names in the order of COMMANDS."""
        return [*COMMANDS]

    def get_command(self, ctx: click.Context, name: str) -> click.Command | None:
        """Import and return a command, or return None if there is no such command."""
        place = COMMANDS.get(name)
        found = importlib.import_module(f"lablib.{place}").COMMANDS if place else ()
        return next((command for command in found if command.name == name), None)


@click.group(cls=Lazy, context_settings={"help_option_names": ["-h", "--help"]})
def lab() -> None:
    """Manage test machines for kubeboot, and build the artifacts that they need."""


def run() -> None:
    """Run the command line, and print expected errors without a traceback."""
    try:
        lab.main(standalone_mode=False)
    except errors.KubebootError as error:
        click.echo(f"error: {error.message}", err=True)
        if error.hint:
            click.echo(f"hint: {error.hint}", err=True)
        sys.exit(error.exit_code)
    except click.ClickException as error:
        error.show()
        sys.exit(error.exit_code)
    except (click.Abort, KeyboardInterrupt):
        click.echo("interrupted; run the command again to resume", err=True)
        sys.exit(130)
