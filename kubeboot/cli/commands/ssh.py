"""kubeboot ssh and kubeboot cp."""

from __future__ import annotations

import os
import re
import sys
from contextlib import AbstractContextManager
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, TextIO

import click

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.cli import fleet_options, options
from kubeboot.cli.command import Command
from kubeboot.cli.output import command_output
from kubeboot.cli.runtime import current_runtime

if TYPE_CHECKING:
    from kubeboot.host.ssh.connection import Connection

_REMOTE_PATH = re.compile(r"(\[[^/\]]+\]|[^/:]+):(?:~(?:/+|\Z))?(.*)", re.DOTALL)
"""As with scp, a slash before the first colon makes it a local path, and an IPv6 address has brackets."""


@click.command(
    cls=Command,
    help="open a shell on a machine of a cluster, or run a command there",
    outputs=(),
    examples=(
        "kubeboot ssh --config cluster.yaml node-1",
        "kubeboot ssh --config cluster.yaml --sudo node-2 -- journalctl -fu kubelet",
    ),
)
@fleet_options.inventory_option
@fleet_options.from_option
@options.config_option
@fleet_options.login_options
@click.option("--sudo", is_flag=True, help="run the shell or the command as root")
@click.option(
    "-t/-T",
    "--tty/--no-tty",
    default=None,
    help="allocate a terminal on the machine; default: only if local input and output are terminals",
)
@click.option("-y", "--yes", is_flag=True, help="has no effect: there is nothing to confirm")
@click.argument("machine")
@click.argument("argv", metavar="[-- COMMAND [ARGUMENT]...]", nargs=-1, type=click.UNPROCESSED)
@options.dry_run_option
@click.pass_context
def ssh(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Run the shell or the command, and return its exit code."""
    from kubeboot.operations.remote import ssh_and_cp

    streams = (_binary(ctx, sys.stdin), _binary(ctx, sys.stdout), _binary(ctx, sys.stderr))
    has_terminal = streams[0].isatty() and streams[1].isatty() if params["tty"] is None else params["tty"]
    with _connect(ctx, params, params["machine"], root=params["sudo"] and not has_terminal) as connection:
        if params["dry_run"]:
            words = params["argv"]
            action = f"run `{arg(*words, own=True) if words[1:] else words[0]}`" if words else "open a shell"
            change = f"{action} as {'root' if params['sudo'] else connection.user} on {connection.name}"
            return command_output.print_preview(current_runtime(ctx), [change])
        return ssh_and_cp.run(
            connection, params["argv"], streams, root=params["sudo"], has_terminal=has_terminal
        )


@click.command(
    cls=Command,
    help="copy files to or from a machine of a cluster",
    outputs=(),
    examples=(
        "kubeboot cp --config cluster.yaml site.bundle node-2:/var/tmp/",
        "kubeboot cp --config cluster.yaml --sudo -r node-1:/etc/kubernetes/manifests .",
    ),
)
@fleet_options.inventory_option
@fleet_options.from_option
@options.config_option
@fleet_options.login_options
@click.option("--sudo", is_flag=True, help="read and write as root on the machine")
@click.option("-r", "--recursive", is_flag=True, help="copy directories recursively")
@click.option("-y", "--yes", is_flag=True, help="has no effect: files are replaced without confirmation")
@click.argument("sources", metavar="[MACHINE:]SOURCE...", nargs=-1, required=True)
@click.argument("destination", metavar="[MACHINE:]DESTINATION")
@options.dry_run_option
@click.pass_context
def cp(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Copy files. Either all sources or the destination must be on the remote machine."""
    origins, sources = zip(*map(_split, params["sources"]), strict=True)
    machine, destination = _split(params["destination"])
    if len(set(origins)) > 1 or bool(origins[0]) == bool(machine):
        raise errors.UsageProblem(
            "files can only be copied between this computer and exactly one remote machine",
            hint="put MACHINE: before every source or before the destination, and ./ before a local name"
            " that contains a colon",
        )
    from kubeboot.host.ssh.interactive import copy

    runtime = current_runtime(ctx)

    def warn(message: str) -> None:
        runtime.say(f"warning: {message}")

    request = copy.CopyRequest(sources, destination, bool(machine), params["recursive"], params["sudo"])
    with _connect(ctx, params, machine or origins[0], root=params["sudo"]) as connection:
        if params["dry_run"]:
            return command_output.print_preview(runtime, copy.preview(connection, request, warn))
        count = copy.copy(connection, request, warn)
    runtime.say(f"copied {count} file{'' if count == 1 else 's'} to {params['destination']}")
    return 0


def _split(argument: str) -> tuple[str, str]:
    """Split an argument into the machine, which is empty for this computer, and the path."""
    if not argument:
        raise errors.UsageProblem("a path is empty", hint="use `.` for the current directory")
    remote = _REMOTE_PATH.fullmatch(argument)
    return (remote[1].strip("[]"), remote[2] or ".") if remote else ("", argument)


def _binary(ctx: click.Context, stream: TextIO | None) -> BinaryIO:
    """Return the binary form of a standard stream, or /dev/null if the caller has closed the stream."""
    return ctx.with_resource(Path(os.devnull).open("r+b", buffering=0)) if stream is None else stream.buffer


def _connect(
    ctx: click.Context, params: dict[str, Any], name: str, *, root: bool
) -> AbstractContextManager[Connection]:
    from kubeboot.cli import fleet_selection
    from kubeboot.operations.remote import ssh_and_cp

    # Only root can read which cluster a machine is in.
    fleet = fleet_selection.select(ctx, lambda listed: [ssh_and_cp.find(listed, name)] if root else [])
    command_output.open_log(ctx, dry_run=params["dry_run"])
    return ssh_and_cp.connect(ssh_and_cp.find(fleet.options.inventory, name), fleet.prompter, root=root)
