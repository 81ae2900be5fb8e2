"""kubeboot preflight."""

from __future__ import annotations

from typing import Any

import click

from kubeboot.cli import config_flags, options
from kubeboot.cli.command import Command
from kubeboot.cli.output import command_output

_EXIT_CODE = 3


@click.command(
    cls=Command,
    help="check whether this machine can become a node",
    examples=("sudo kubeboot preflight", "sudo kubeboot preflight --config cluster.yaml -o json"),
)
@options.advertise_address_option
@options.node_name_option
@options.cri_socket_option
@options.pod_subnet_option
@options.service_subnet_option
@options.spec_option(
    "--open-firewall", field="openFirewall", is_flag=True, help="assume that kubeboot will open the firewalls"
)
@options.make_bundle_option("check the machine against what this bundle installs")
@options.config_option
@options.ignore_preflight_errors_option
@click.pass_context
def preflight(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Print all findings. The exit code is 3 if any of them is an error."""
    from kubeboot.cli.output import results
    from kubeboot.operations.setup.check_machine import run_preflight

    loaded = config_flags.load_config(ctx, params["config"])
    runtime = command_output.open_log(ctx, dry_run=True)
    ignored = frozenset((*params["ignore_preflight_errors"], *loaded.run.ignore_preflight_errors))
    findings, checks = run_preflight(loaded.spec, ignored)
    data = {"checks": checks, "findings": [results.finding_data(finding) for finding in findings]}
    command_output.print_output(
        runtime, "PreflightResult", data, lambda: results.format_findings(findings, checks)
    )
    return _EXIT_CODE if any(finding.level == "error" for finding in findings) else 0
