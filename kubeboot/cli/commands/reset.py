"""kubeboot reset."""

from __future__ import annotations

import dataclasses
from typing import Any

import click

from kubeboot.cli import options, prompt
from kubeboot.cli.command import Command
from kubeboot.cli.output import command_output
from kubeboot.cli.runtime import current_runtime


@click.command(
    cls=Command,
    help="undo everything that kubeboot did to this machine",
    examples=(
        "sudo kubeboot reset --dry-run            # show what would be removed and restored",
        "sudo kubeboot reset                      # show the plan, ask for confirmation, then reset",
        "sudo kubeboot reset --yes                # do not ask for confirmation",
    ),
)
@click.option("-y", "--yes", is_flag=True, help="do not ask for confirmation")
@click.option(
    "-f",
    "--force",
    is_flag=True,
    help="do not ask for confirmation, and continue even if the cluster is unreachable, or would lose quorum "
    "or local volumes",
)
@options.force_unmount_option
@options.ignore_preflight_errors_option
@options.dry_run_option
@options.timeout_scale_option
@click.pass_context
def reset(ctx: click.Context, /, yes: bool, force: bool, dry_run: bool, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Print the plan, ask for confirmation, and reset. The exit code is 1 if anything was not removed."""
    from kubeboot.cli.output import results
    from kubeboot.cluster.options import ResetOptions
    from kubeboot.operations.remove import reset as reset_action

    runtime = current_runtime(ctx)
    ignored = frozenset(params["ignore_preflight_errors"])
    chosen = ResetOptions(dry_run, force, force_unmount=params["force_unmount"], ignore_preflight=ignored)
    if not (dry_run or yes or force):
        cluster = reset_action.describe_cluster()
        preview = dataclasses.replace(chosen, dry_run=True, precedes_question=True)
        prompt.confirm_data_loss(
            runtime,
            f"reset removes this machine from {cluster}",
            f"remove this machine from {cluster}, and lose its pods and its etcd data?",
            lambda emit: reset_action.reset(preview, emit),
        )
    with command_output.open_output(ctx, dry_run=dry_run) as emit:
        result = reset_action.reset(chosen, emit)
    if dry_run:
        return 0
    text = results.format_reset_result(result, runtime.stderr)
    command_output.print_result(runtime, "ResetResult", results.reset_data(result), text)
    return 1 if result.failures else 0
