"""The option --drill of `kubeboot restore`, and its report."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import click

from kubeboot.base import printable
from kubeboot.cli.output import command_output
from kubeboot.cli.runtime import current_runtime

if TYPE_CHECKING:
    from kubeboot.fleet.access.login import OpenHost
    from kubeboot.fleet.options import FleetOptions
    from kubeboot.operations.backup.backup_file import Credentials
    from kubeboot.operations.backup.drill import DrillResult

option = click.option(
    "--drill", is_flag=True, help="test the backup on one spare machine, without contacting its cluster"
)


def run(ctx: click.Context, fleet: FleetOptions, opener: OpenHost, credentials: Credentials) -> int:
    """Run the drill and print its report. The exit code is 1 if it failed."""
    from kubeboot.operations.backup import backup_file, drill

    runtime, dry_run = current_runtime(ctx), ctx.params["dry_run"]
    machine = drill.spare_machine(fleet.inventory)
    with (
        backup_file.open_backup(ctx.params["file"], credentials) as backup,
        command_output.open_output(ctx, dry_run=dry_run) as emit,
    ):
        result = drill.drill(drill.DrillOptions(fleet, backup, dry_run), emit, opener)
    command_output.print_output(
        runtime, "DrillResult", _data(result), lambda: printable.lines(*_lines(result, machine.name))
    )
    return 1 if result.fleet.failed else 0


def _data(result: DrillResult) -> dict[str, Any]:
    from kubeboot.components.backup.drill_api_server import SERVER
    from kubeboot.components.cluster.drill_machine import KUBECONFIG

    return {
        "passed": result.passed,
        "seconds": round(result.fleet.seconds, 3),
        "hosts": [dataclasses.asdict(host) for host in result.fleet.hosts],
        "endpoint": SERVER,
        "kubeconfig": KUBECONFIG,
        "secrets": result.secrets and dataclasses.asdict(result.secrets),
        "objects": result.objects and dataclasses.asdict(result.objects),
    }


def _lines(result: DrillResult, machine: str) -> Iterator[str]:
    from kubeboot.cli.output import results, text
    from kubeboot.components.cluster.drill_machine import KUBECONFIG

    secrets, counts = result.secrets, result.objects.counts if result.objects else {}
    if secrets is None:
        return
    if counts:
        rows = [(kind, str(count)) for kind, count in (*counts.items(), ("total", sum(counts.values())))]
        yield results.format_table(("KIND", "OBJECTS"), rows)
        yield ""
    unreadable = len(secrets.unreadable)
    plain = secrets.total - secrets.decrypted - unreadable
    yield f"Secrets: {secrets.decrypted} decrypted, {plain} not encrypted, {unreadable} unreadable"
    outcome = "passed in" if result.passed else "failed after"
    yield f"the drill {outcome} {text.format_seconds(result.fleet.seconds)}"
    yield f"  to inspect it, run on {machine}: sudo kubectl --kubeconfig {KUBECONFIG} get namespaces"
    yield f"  to remove it, run on {machine}: sudo kubeboot reset"
    yield "  or, from a workstation: kubeboot down --config FILE, with a file that lists only that machine"
