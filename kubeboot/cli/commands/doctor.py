"""kubeboot doctor."""

from __future__ import annotations

from typing import Any

import click

from kubeboot.cli import config_flags, options
from kubeboot.cli.command import Command
from kubeboot.cli.output import command_output


@click.command(
    cls=Command,
    help="diagnose problems with this machine and its cluster",
    outputs=("text", "json"),
    examples=("sudo kubeboot doctor", "sudo kubeboot doctor -o json | jq '.findings[].name'"),
)
@options.kubeconfig_option
@options.node_name_option
@options.make_bundle_option("compare the machine with what this bundle installs")
@options.config_option
@click.pass_context
def doctor(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Print all findings. The exit code is 1 if any of them is an error."""
    from kubeboot.actions.doctor import examination
    from kubeboot.cli.output import results

    loaded = config_flags.load_config(ctx, params["config"])
    runtime = command_output.open_log(ctx, dry_run=True)
    diagnosis = examination.examine(loaded.spec, params["kubeconfig"])
    data = {
        "healthy": diagnosis.healthy,
        "checks": diagnosis.checks,
        "findings": [results.finding_data(finding) for finding in diagnosis.findings],
    }
    command_output.print_output(
        runtime, "Diagnosis", data, lambda: results.format_findings(diagnosis.findings, diagnosis.checks)
    )
    return 0 if diagnosis.healthy else 1
