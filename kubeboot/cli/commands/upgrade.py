"""kubeboot upgrade."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click

from kubeboot.base import errors, printable
from kubeboot.base.quoting import arg
from kubeboot.cli import fleet_options, options
from kubeboot.cli.command import Group
from kubeboot.cli.output import command_output
from kubeboot.cli.runtime import current_runtime

if TYPE_CHECKING:
    from kubeboot.fleet.access.login import LoginPrompter
    from kubeboot.fleet.options import UpgradeOptions
    from kubeboot.operations.upgrade.preview import UpgradePlan


class Share(click.ParamType[str]):
    """A number or a percentage, such as `3` or `20%`."""

    name = "number"

    def convert(
        self,
        value: Any,  # noqa: ANN401 - click's
        param: click.Parameter | None,
        ctx: click.Context | None,
    ) -> str:
        if not re.fullmatch(r"[1-9][0-9]{0,3}%?", str(value)):
            self.fail(f"`{value}` is neither a number like 3 nor a percentage like 20%", param, ctx)
        return str(value)


def max_unavailable_option(what: str) -> Callable[[options.F], options.F]:
    """Return --max-unavailable. `what` completes "how many … at once"."""
    return click.option(
        "--max-unavailable",
        type=Share(),
        metavar="NUMBER|PERCENT",
        help=f"how many {what} at once, after the first one has succeeded; default 10%, or a pool's "
        "maxUnavailable",
    )


no_drain_option = click.option(
    "--no-drain",
    is_flag=True,
    help="replace kubelets without draining their Nodes, which Kubernetes does not support",
)


_machine_options = options.combine(
    fleet_options.inventory_option,
    fleet_options.from_option,
    options.config_option,
    options.bundle_option,
    no_drain_option,
    fleet_options.login_options,
)
"""The options that select the machines: from an inventory, from the cluster, or only this one."""


_run_options = options.combine(
    options.drain_timeout_option,
    max_unavailable_option("workers to upgrade"),
    options.dry_run_option,
    options.timeout_scale_option,
)
"""The options of the commands that change the cluster."""


@click.group(
    cls=Group,
    help="upgrade a cluster to another Kubernetes version, or roll it back",
    examples=(
        "kubeboot upgrade plan --config cluster.yaml         # show what would change or block it",
        "kubeboot upgrade apply 1.37 --config cluster.yaml   # all machines",
        "sudo kubeboot upgrade apply 1.37                    # only this control plane",
    ),
)
def upgrade() -> None:
    """Do nothing; the subcommands do the work."""


@upgrade.command(
    help="show the current and target versions, the stages and any problems, without changing anything",
    examples=(
        "kubeboot upgrade plan --config cluster.yaml       # exit code 0: up to date, 10: changes pending",
        "kubeboot upgrade plan 1.37 --from ops@10.0.0.11   # use the machines stored in the cluster",
    ),
)
@click.argument("version", required=False)
@_machine_options
@options.health_check_option
@options.ignore_preflight_errors_option
@click.pass_context
def plan(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Print the plan. The exit code is 10 if there is something to do."""
    upgrade_options, prompter = _build_options(ctx, params)
    from kubeboot.operations.upgrade import preview

    with command_output.open_output(ctx, dry_run=True) as emit:
        found = preview.plan(upgrade_options, params["version"], emit, prompter)
    _print_plan(ctx, found)
    return errors.EXIT_WOULD_CHANGE if found.has_changes else 0


@upgrade.command(
    help="upgrade the cluster to this version; run the same command again to resume after an interruption",
    examples=(
        "kubeboot upgrade apply 1.37 --config cluster.yaml   # all machines",
        "kubeboot upgrade apply v1.37.3 --config cluster.yaml --bundle site.bundle --max-unavailable 3",
        "sudo kubeboot upgrade apply 1.37                    # only this control plane",
    ),
)
@click.argument("version")
@_machine_options
@_run_options
@options.workload_options
@options.ignore_preflight_errors_option
@click.pass_context
def apply(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Upgrade the cluster. The exit code is 1 if any machine did not finish."""
    return _apply(ctx, params)


def _apply(ctx: click.Context, params: dict[str, Any]) -> int:
    upgrade_options, prompter = _build_options(ctx, params)
    from kubeboot.operations.upgrade import apply as fleet_upgrade
    from kubeboot.operations.upgrade import preview

    with command_output.open_output(ctx, dry_run=params["dry_run"]) as emit:
        if params["dry_run"]:
            _print_plan(ctx, preview.plan(upgrade_options, params["version"], emit, prompter))
            return 0
        result = fleet_upgrade.apply(upgrade_options, params["version"], emit, prompter)
    return fleet_options.print_result(current_runtime(ctx), "UpgradeResult", result)


@upgrade.command(
    help="roll back to the version that the cluster ran before the last upgrade",
    examples=(
        "kubeboot upgrade abort --config cluster.yaml --dry-run",
        "kubeboot upgrade abort --config cluster.yaml",
    ),
)
@_machine_options
@_run_options
@options.ignore_preflight_errors_option
@click.pass_context
def abort(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Roll back the upgrade. The exit code is 1 if any machine did not finish."""
    upgrade_options, prompter = _build_options(ctx, params)
    from kubeboot.operations.upgrade import apply as fleet_upgrade
    from kubeboot.operations.upgrade import preview

    with command_output.open_output(ctx, dry_run=params["dry_run"]) as emit:
        if params["dry_run"]:
            _print_plan(ctx, preview.plan_rollback(upgrade_options, emit, prompter))
            return 0
        result = fleet_upgrade.abort(upgrade_options, emit, prompter)
    return fleet_options.print_result(current_runtime(ctx), "UpgradeResult", result)


@upgrade.command(
    help="upgrade this machine, which was joined manually, to the version of its cluster",
    examples=("sudo kubeboot upgrade node",),
)
@options.config_option
@options.bundle_option
@no_drain_option
@options.drain_timeout_option
@options.workload_options
@options.dry_run_option
@options.timeout_scale_option
@options.ignore_preflight_errors_option
@click.pass_context
def node(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Upgrade this control plane or worker. The exit code is 1 if it did not finish."""
    from kubeboot.operations.upgrade import upgrade_node

    version = upgrade_node.control_plane_version()
    if version is not None:
        return _apply(ctx, {**params, "max_unavailable": "1", "version": version})
    from kubeboot.cli import config_flags

    loaded = config_flags.load_config(ctx, params["config"])
    config_flags.require_own_cluster(loaded)
    spec = loaded.spec
    seconds = None if params["no_drain"] else params["drain_timeout"].total_seconds()
    workloads, ignored = options.read_workload_options(params), frozenset(params["ignore_preflight_errors"])
    with command_output.open_output(ctx, dry_run=params["dry_run"]) as emit:
        done = upgrade_node.upgrade_worker(
            spec, emit, drain_seconds=seconds, workloads=workloads, ignored=ignored, dry=params["dry_run"]
        )
    if params["dry_run"]:
        return 0
    data = {"node": done.node, "version": done.version, "changed": done.changed, "ok": done.ok}
    command_output.print_result(current_runtime(ctx), "NodeUpgrade", data, f"{done.node} runs {done.version}")
    return 0


def _build_options(ctx: click.Context, params: dict[str, Any]) -> tuple[UpgradeOptions, LoginPrompter]:
    from kubeboot.cli import fleet_selection
    from kubeboot.fleet.options import UpgradeOptions

    fleet = fleet_selection.select(ctx)
    made = UpgradeOptions(
        fleet.options,
        drains=not params["no_drain"],
        max_unavailable=params.get("max_unavailable"),
        is_local=fleet.is_local,
    )
    return made, fleet.prompter


def _print_plan(ctx: click.Context, found: UpgradePlan) -> None:
    from kubeboot.cli.output import upgrade_plan

    kind, data = "UpgradePlan", upgrade_plan.to_data(found)
    if found.is_rollback:
        kind, data = "RollbackPlan", {key: data[key] for key in data if key not in ("notes", "steps")}
    text = printable.blocks(upgrade_plan.describe(found), _conclusion(found))
    command_output.print_output(current_runtime(ctx), kind, data, lambda: text)


def _conclusion(found: UpgradePlan) -> str:
    if not found.has_changes:
        return f"nothing to do: all components already run the versions for {found.target}"
    if found.is_refused:
        command = "abort" if found.is_rollback else "apply"
        return f"`kubeboot upgrade {command}` would refuse to run: fix the errors above first"
    if found.is_rollback:
        return f"to roll back to {found.target}, run `kubeboot upgrade abort`"
    return f"to upgrade, run `kubeboot upgrade apply {arg(found.target)}`"
