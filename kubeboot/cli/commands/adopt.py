"""kubeboot adopt."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any

import click

from kubeboot.base import printable
from kubeboot.cli import fleet_options, options
from kubeboot.cli.command import Command
from kubeboot.cli.output import command_output
from kubeboot.cli.runtime import current_runtime

if TYPE_CHECKING:
    from kubeboot.fleet.access.login import LoginPrompter
    from kubeboot.fleet.options import FleetOptions
    from kubeboot.operations.adopt.comparison.report import Change
    from kubeboot.operations.adopt.preview import AdoptionPlan


@click.command(
    cls=Command,
    help="take over a kubeadm cluster while its pods keep running",
    examples=(
        "kubeboot adopt --config cluster.yaml --dry-run   # show the configuration, stages and findings",
        "kubeboot adopt --config cluster.yaml             # the file lists the machines under `hosts`",
        "kubeboot adopt --config cluster.yaml --undo      # return the cluster to kubeadm",
        "kubeboot adopt -i hosts.ini                      # with kubespray's Ansible inventory",
        "sudo kubeboot adopt                              # for a single-machine cluster",
    ),
)
@fleet_options.inventory_option
@options.config_option
@options.bundle_option
@fleet_options.login_options
@options.dry_run_option
@click.option("--undo", is_flag=True, help="return the cluster to kubeadm; not possible after an upgrade")
@options.workload_options
@options.timeout_scale_option
@options.ignore_preflight_errors_option
@click.pass_context
def adopt(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Adopt the cluster. The exit code is 1 if any machine did not finish."""
    from kubeboot.cli import fleet_selection

    fleet = fleet_selection.select(ctx)
    run_options, prompter = fleet.options, fleet.prompter
    if params["dry_run"]:
        return (_print_rollback if params["undo"] else _print_plan)(ctx, run_options, prompter)
    from kubeboot.operations.adopt import apply, rollback

    run = rollback.undo if params["undo"] else apply.adopt
    with command_output.open_output(ctx) as emit:
        result = run(run_options, emit, prompter)
    return fleet_options.print_result(current_runtime(ctx), "AdoptResult", result)


def _print_rollback(ctx: click.Context, run_options: FleetOptions, prompter: LoginPrompter) -> int:
    from kubeboot.operations.adopt import rollback

    with command_output.open_output(ctx, dry_run=True) as emit:
        changes = rollback.plan(run_options, emit, prompter)
    return command_output.print_preview(current_runtime(ctx), changes)


def _print_plan(ctx: click.Context, run_options: FleetOptions, prompter: LoginPrompter) -> int:
    from kubeboot.operations.adopt import preview

    with command_output.open_output(ctx, dry_run=True) as emit:
        found = preview.plan(run_options, emit, prompter)
    command_output.print_output(
        current_runtime(ctx), "AdoptionPlan", _plan_data(found), lambda: _plan_text(found)
    )
    return 0


def _plan_data(found: AdoptionPlan) -> dict[str, Any]:
    from kubeboot.cli.output import results

    return {
        "configuration": found.configuration,
        "stages": [{"title": stage.title, "machines": stage.machines} for stage in found.stages],
        "findings": [results.finding_data(finding) for finding in found.findings],
        "changes": [dataclasses.asdict(change) for change in found.changes],
    }


def _plan_text(found: AdoptionPlan) -> str:
    """Format the plan as a Cluster file, with everything except the configuration in comments."""
    from kubeboot.base import yaml_text

    lines = [
        "`kubeboot adopt` will run these stages in order:"
        if found.stages
        else "this cluster is already adopted"
    ]
    lines += [f"  {n}. {s.title}: {', '.join(s.machines)}" for n, s in enumerate(found.stages, 1)]
    if found.changes:
        lines += [
            "",
            "intentional changes, grouped by reason (`-o json` lists every field):",
            *_change_lines(found.changes),
        ]
    for finding in found.findings:
        lines += ["", f"{finding.host + ': ' if finding.host else ''}{finding}", f"    fix: {finding.hint}"]
    if any(finding.level == "error" for finding in found.findings):
        lines += ["", "`kubeboot adopt` would refuse to run: fix the errors above first"]
    lines += ["", "the cluster's settings that differ from kubeboot's defaults:"]
    comments = (f"# {line}".rstrip() for line in lines)
    return printable.lines(*comments, printable.Lines(yaml_text.dump(found.configuration).rstrip()))


def _change_lines(changes: Iterable[Change]) -> Iterator[str]:
    """Yield each reason, followed by a line for each subject that changes for that reason."""
    from kubeboot.kube.objects.names import shortened

    grouped: dict[str, dict[str, list[Change]]] = {}
    for change in changes:
        grouped.setdefault(change.reason, {}).setdefault(change.subject, []).append(change)
    for reason, subjects in grouped.items():
        yield f"  {reason}:"
        for subject, same in subjects.items():
            machines = shortened(dict.fromkeys(name for each in same for name in each.machines), 3)
            where = f"{subject} ({machines})" if machines else subject
            yield f"    {where}: {shortened(dict.fromkeys(each.summary for each in same), 6)}"
