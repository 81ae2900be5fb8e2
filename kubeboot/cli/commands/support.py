"""kubeboot support."""

from __future__ import annotations

import datetime

import click

from kubeboot.cli import options
from kubeboot.cli.command import Command
from kubeboot.cli.output import command_output


@click.command(
    cls=Command,
    help="collect logs, versions and state in a support archive, without secrets",
    examples=(
        "sudo kubeboot support                        # kubeboot-support-<machine>-<time>.tar.gz",
        "sudo kubeboot support -o /tmp/cp-1.tar.gz",
    ),
)
@click.option("-o", "--output", "file", metavar="FILE", help="write this file, which must not exist yet")
@options.dry_run_option
@click.pass_context
def support(ctx: click.Context, file: str | None, dry_run: bool) -> int:
    """Write the archive, and print only its name on stdout."""
    from kubeboot.actions.health import status
    from kubeboot.actions.machine import cluster_access
    from kubeboot.actions.options import ADMIN_CONF
    from kubeboot.actions.support import archive
    from kubeboot.host.local import LocalView

    runtime = command_output.open_log(ctx, dry_run=dry_run)
    host, time = LocalView(), datetime.datetime.now(datetime.UTC)
    api = cluster_access.lazy_api(host, (ADMIN_CONF, status.KUBELET_CONF))
    packed = archive.pack(
        host, api, time, file or archive.default_file_name(host.name, time), dry_run=dry_run
    )
    for problem in packed.problems:
        runtime.say(f"{runtime.stderr.paint('warn', 'left out:')} {problem}")
    if dry_run:
        parts = (f"add {name}" for name in packed.parts)
        return command_output.print_preview(runtime, (f"create {packed.path}", *parts))
    runtime.say(
        f"collected {len(packed.parts)} files without keys, tokens or passwords; review them before sharing"
    )
    runtime.console.print_data(packed.path)
    return 0
