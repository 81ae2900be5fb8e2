"""kubeboot os."""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import click

from kubeboot.base import printable
from kubeboot.cli import fleet_options, options, prompt
from kubeboot.cli.command import Group
from kubeboot.cli.commands.upgrade import max_unavailable_option
from kubeboot.cli.output import command_output
from kubeboot.cli.runtime import Runtime, current_runtime

if TYPE_CHECKING:
    from kubeboot.operations.os.apply import MaintenancePlan
    from kubeboot.operations.os.survey import Needs


_shared_options = options.combine(
    fleet_options.inventory_option,
    fleet_options.from_option,
    options.config_option,
    fleet_options.limit_option,
    options.dry_run_option,
    click.option(
        "-y",
        "--yes",
        is_flag=True,
        help="do not ask for confirmation; this is implied without a terminal and with `-o json`",
    ),
    max_unavailable_option("workers to process"),
    click.option(
        "--no-drain", is_flag=True, help="do not drain the Nodes; a reboot then terminates their pods"
    ),
    options.drain_timeout_option,
    options.workload_options,
    click.option(
        "--reboot-timeout",
        type=options.Duration(),
        default="10m",
        show_default=True,
        metavar="DURATION",
        help="how long to wait for a machine to come back after a reboot",
    ),
    options.ignore_preflight_errors_option,
    options.timeout_scale_option,
    fleet_options.login_options,
)


@click.group(
    cls=Group,
    name="os",
    help="update and reboot the machines' operating systems, a few at a time",
    examples=(
        "kubeboot os upgrade --config cluster.yaml",
        "kubeboot os reboot --config cluster.yaml --limit node-2",
    ),
)
def operating_system() -> None:
    """Do nothing; the subcommands do the work."""


@operating_system.command(
    help="update packages and reboot where needed; after an interruption, run it again to resume",
    examples=(
        "kubeboot os upgrade --config cluster.yaml --dry-run   # only show updates, reboots and problems",
        "kubeboot os upgrade --config cluster.yaml",
        "kubeboot os upgrade --config cluster.yaml --max-unavailable 3",
    ),
)
@click.option(
    "--reboot",
    type=click.Choice(["if-needed", "always", "never"]),
    default="if-needed",
    show_default=True,
    help="when to reboot a machine",
)
@_shared_options
@click.pass_context
def upgrade(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Update the machines. The exit code is 1 if any machine did not finish."""
    return _run(ctx, params, updates_packages=True)


@operating_system.command(
    help="reboot machines; run the same command again to resume after an interruption",
    examples=(
        "kubeboot os reboot --config cluster.yaml --limit worker",
        "kubeboot os reboot --config cluster.yaml --if-needed --dry-run   # show which machines need it",
    ),
)
@click.option("--if-needed", is_flag=True, help="reboot only the machines that need it")
@_shared_options
@click.pass_context
def reboot(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Reboot the machines. The exit code is 1 if any machine did not finish."""
    return _run(
        ctx, {**params, "reboot": "if-needed" if params["if_needed"] else "always"}, updates_packages=False
    )


def _run(ctx: click.Context, params: dict[str, Any], *, updates_packages: bool) -> int:
    from kubeboot.cli import fleet_selection
    from kubeboot.operations.os import apply
    from kubeboot.operations.os.options import MaintenanceOptions

    runtime, fleet = current_runtime(ctx), fleet_selection.select(ctx)
    chosen = MaintenanceOptions(
        fleet.options,
        drains=not params["no_drain"],
        max_unavailable=params["max_unavailable"],
        updates_packages=updates_packages,
        reboot=params["reboot"],
        reboot_seconds=params["reboot_timeout"].total_seconds(),
    )
    if params["dry_run"]:
        with command_output.open_output(ctx, dry_run=True) as emit:
            plan = apply.preview(chosen, emit, fleet.prompter)
        _print_plan(runtime, plan, with_findings=True)
        return 0 if plan.is_complete and not plan.failures else 1

    def confirm(plan: MaintenancePlan) -> None:
        with runtime.pause_output():
            _print_plan(runtime, plan, with_findings=False)
        if plan.has_changes and not params["yes"] and prompt.is_interactive(runtime):
            prompt.require_yes(runtime, f"carry out this plan on {plan.cluster}?")

    with command_output.open_output(ctx) as emit:
        result = apply.apply(chosen, confirm, emit, fleet.prompter)
    return fleet_options.print_result(runtime, "OsResult", result)


def _print_plan(runtime: Runtime, plan: MaintenancePlan, *, with_findings: bool) -> None:
    from kubeboot.cli.output import long_lists, results

    stages = [stage for stage in plan.stages if stage.machines]
    data = {
        "changes": plan.has_changes,
        "machines": [
            {"name": name, "updates": each.updates.names, "rebootReasons": each.reboot_reasons}
            for name, each in plan.needs.items()
        ],
        "stages": [{"title": stage.title, "machines": stage.machines} for stage in stages],
        "drained": plan.drained,
        "findings": [results.finding_data(finding) for finding in plan.findings],
        "failures": [dataclasses.asdict(failure) for failure in plan.failures],
    }
    rows: Sequence[Sequence[str]] = [(name, *_describe(each)) for name, each in plan.needs.items()]
    if runtime.summarizes and len(rows) > long_lists.MANY:
        rows = long_lists.merge_rows(rows, lambda row: row[1:])
    blocks = [results.format_table(("MACHINE", "UPDATES", "NEEDS A REBOOT"), rows)] if rows else []
    if stages:
        lines = (f"  {n}. {stage.title}: {', '.join(stage.machines)}" for n, stage in enumerate(stages, 1))
        blocks.append(printable.lines("stages:", *lines))
    elif plan.is_complete and not plan.failures:
        blocks.append("nothing to do")
    if plan.drained:
        blocks.append(f"Nodes to drain: {', '.join(plan.drained)}")
    blocks += [
        printable.lines(str(finding), f"    fix: {finding.hint}")
        for finding in plan.findings
        if with_findings
    ]
    command_output.print_output(runtime, "OsPlan", data, lambda: printable.blocks(*blocks))


def _describe(needs: Needs) -> tuple[str, str]:
    from kubeboot.kube.objects.names import shortened

    names = needs.updates.names
    updates = shortened(names) or ("none" if needs.manager else "not checked")
    return updates, "; ".join(needs.reboot_reasons) or ("known after the updates" if names else "no")
