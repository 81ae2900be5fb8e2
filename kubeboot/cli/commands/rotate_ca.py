"""kubeboot certs rotate-ca."""

from __future__ import annotations

import dataclasses
import math
from typing import TYPE_CHECKING, Any

import click

from kubeboot.base import printable
from kubeboot.cli import fleet_options, options
from kubeboot.cli.command import Command
from kubeboot.cli.output import command_output
from kubeboot.cli.runtime import current_runtime

if TYPE_CHECKING:
    from kubeboot.operations.certs.rotate.preview import RotationPlan

SUBJECTS = ("sa", "encryption", "front-proxy-ca", "ca", "etcd-ca")


@click.command(
    cls=Command,
    name="rotate-ca",
    help="rotate a CA or a cluster key in stages; run the same command again to resume",
    examples=(
        "kubeboot certs rotate-ca sa --config cluster.yaml --dry-run   # show the stages and restarts",
        "kubeboot certs rotate-ca sa --config cluster.yaml             # the key that signs tokens",
        "kubeboot certs rotate-ca encryption --config cluster.yaml     # the key that encrypts Secrets",
        "kubeboot certs rotate-ca front-proxy-ca --config cluster.yaml --until sign",
        "kubeboot certs rotate-ca front-proxy-ca --config cluster.yaml --undo",
        "sudo kubeboot certs rotate-ca sa                              # on the only control plane",
    ),
)
@click.argument("name", type=click.Choice(SUBJECTS))
@click.option(
    "--until",
    type=click.Choice(["create", "trust", "sign", "distrust"]),
    default="distrust",
    show_default=True,
    help="stop after this stage; run the command again without this option to resume",
)
@click.option(
    "--undo", is_flag=True, help="roll back to the old CA or key; possible until the `distrust` stage"
)
@options.health_check_option
@options.dry_run_option
@fleet_options.inventory_option
@fleet_options.from_option
@options.config_option
@options.bundle_option
@options.timeout_scale_option
@fleet_options.login_options
@click.pass_context
def rotate_ca(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Run the rotation, or print its plan. The exit code is 1 if any machine did not finish."""
    from kubeboot.cli import fleet_selection
    from kubeboot.cluster.options import NO_WAIT
    from kubeboot.fleet.options import RotateOptions

    fleet = fleet_selection.select(ctx)
    chosen = dataclasses.replace(fleet.options, workloads=NO_WAIT) if params["undo"] else fleet.options
    asked = RotateOptions(chosen, params["name"], params["until"], params["undo"])
    if params["dry_run"]:
        from kubeboot.operations.certs.rotate import preview

        with command_output.open_output(ctx, dry_run=True) as emit:
            found = preview.plan(asked, emit, fleet.prompter)
        command_output.print_output(
            current_runtime(ctx), "RotationPlan", dataclasses.asdict(found), lambda: _plan_text(found)
        )
        return 0
    from kubeboot.operations.certs.rotate import apply

    with command_output.open_output(ctx) as emit:
        result = apply.rotate(asked, emit, fleet.prompter)
    if asked.subject == "ca":
        fleet.files.renew_kubeconfigs(fleet.options.inventory, fleet.prompter, is_rotated=True)
    return fleet_options.print_result(current_runtime(ctx), "RotationResult", result)


def _plan_text(found: RotationPlan) -> str:
    from kubeboot.cli.output import results

    rows = [
        (each.stage, each.title, each.restarts or "nothing", f"{max(1, math.ceil(each.seconds / 60))} min")
        for each in found.stages
    ]
    blocks = [
        f"{found.subject}, {found.description}",
        results.format_table(("STAGE", "WHAT HAPPENS", "RESTARTS, ONE AT A TIME", "ESTIMATED TIME"), rows),
        f"the rotation runs on {', '.join(found.machines)}; workload pods keep running",
        *(f"note: {note}" for note in found.notes),
    ]
    return printable.blocks(*blocks)
