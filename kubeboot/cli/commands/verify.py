"""kubeboot verify."""

from __future__ import annotations

import time
from typing import Any

import click

from kubeboot.cli import options
from kubeboot.cli.cluster_options import cluster_options
from kubeboot.cli.command import Command
from kubeboot.cli.output import command_output


@click.command(
    cls=Command,
    help="test the network, DNS, policies and storage from pods on every Node",
    examples=(
        "kubeboot verify --config cluster.yaml",
        "kubeboot verify --config cluster.yaml -o json | jq .failures",
        "sudo kubeboot verify   # on a control plane",
    ),
)
@cluster_options
@options.dry_run_option
@options.timeout_scale_option
@click.pass_context
def verify(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Print the result of each check. The exit code is 1 if any has failed."""
    from kubeboot.base import read_only
    from kubeboot.cli import causes
    from kubeboot.cli.cluster_selection import Selection
    from kubeboot.cli.output.verify_report import Presentation
    from kubeboot.operations.verify import verification

    started, selection = time.monotonic(), Selection(ctx)
    runtime = command_output.open_log(ctx, dry_run=True)
    with read_only.scope():
        api = selection.connect()
        if params["dry_run"]:
            return command_output.print_preview(runtime, verification.preview(api))
    report = verification.verify(api, runtime.say)
    nodes = {each.node for each in report.failures}
    diagnosis = causes.diagnose(runtime, nodes) if nodes else None
    seconds = time.monotonic() - started
    shown = Presentation(report, diagnosis, seconds, runtime.advice.adapt, not runtime.summarizes)
    command_output.print_output(runtime, "Verification", shown.data(), shown.text)
    return 0 if report.has_passed else 1
