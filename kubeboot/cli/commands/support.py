"""kubeboot support."""

from __future__ import annotations

import datetime

import click

from kubeboot.base import system
from kubeboot.cli import fleet_options, options
from kubeboot.cli.cluster_options import cluster_options
from kubeboot.cli.command import Command
from kubeboot.cli.output import command_output


@click.command(
    cls=Command,
    help="collect logs, versions and state in a support archive, without secrets",
    outputs=(),
    examples=(
        "kubeboot support --config cluster.yaml   # all machines, over SSH",
        "sudo kubeboot support                    # kubeboot-support-<machine>-<time>.tar.gz",
        "sudo kubeboot support -o /tmp/node-1.tar.gz",
    ),
)
@click.option("-o", "--output", "file", metavar="FILE", help="write this file, which must not exist yet")
@cluster_options
@fleet_options.limit_option
@options.dry_run_option
@click.pass_context
def support(
    ctx: click.Context, /, file: str | None, limit: tuple[str, ...], dry_run: bool, **_: object
) -> int:
    """Write the archive, and print only its name on stdout."""
    from kubeboot.cli.cluster_selection import Selection
    from kubeboot.operations.support import archive

    runtime = command_output.open_log(ctx, dry_run=dry_run)
    selection, time = Selection(ctx), datetime.datetime.now(datetime.UTC)
    if machines := selection.machines():
        from kubeboot.operations.support.over_ssh import collect_parts

        path = file or archive.default_file_name("cluster", time)
        archive.save("cluster", ({}, []), time, path, dry_run=True)  # refuse the path before the slow part
        packed = archive.save("cluster", collect_parts(*machines, time, limit), time, path, dry_run=dry_run)
    else:  # this may also be a new machine that failed preflight
        system.require_linux(
            "no cluster was found, and a local support archive needs Linux",
            "set KUBECONFIG, or pass --kubeconfig FILE, --config FILE or -i INVENTORY",
        )
        host, api = selection.host, selection.local_api()
        path = file or archive.default_file_name(host.name, time)
        packed = archive.pack(host, api, time, path, dry_run=dry_run)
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
