"""kubeboot support."""

from __future__ import annotations

import datetime

import click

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
@click.pass_context
def support(ctx: click.Context, file: str | None) -> int:
    """Write the archive, and print only its name on stdout."""
    from kubeboot.actions.health import status
    from kubeboot.actions.machine import cluster_access
    from kubeboot.actions.options import ADMIN_CONF
    from kubeboot.actions.support import archive
    from kubeboot.host.local import LocalView

    runtime = command_output.open_log(ctx)
    host, time = LocalView(), datetime.datetime.now(datetime.UTC)
    api = cluster_access.lazy_api(host, (ADMIN_CONF, status.KUBELET_CONF))
    packed = archive.pack(host, api, time, file or archive.default_file_name(host.name, time))
    for problem in packed.problems:
        runtime.say(f"{runtime.stderr.paint('warn', 'left out:')} {problem}")
    runtime.say(
        f"collected {len(packed.parts)} files without keys, tokens or passwords; review them before sharing"
    )
    runtime.console.print_data(packed.path)
    return 0
