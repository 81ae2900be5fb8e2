"""kubeboot up, plan, down."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from kubeboot.base import errors
from kubeboot.cli import fleet_options, options, prompt
from kubeboot.cli.address_options import AddressCommand, address_options
from kubeboot.cli.command import DRY_RUN, Command
from kubeboot.cli.decisions import fails_last
from kubeboot.cli.output import command_output
from kubeboot.cli.runtime import current_runtime

if TYPE_CHECKING:
    from kubeboot.cli.fleet_selection import Fleet
    from kubeboot.operations.up.reviewed_plan import ReviewedPlan
    from kubeboot.operations.up.summary import PlanResult

_OUTPUTS = ("text", "json", "markdown")
_new_cluster_option = click.option(
    "--new-cluster", is_flag=True, help="create an empty cluster if the one in clusterID is lost"
)
_shared_options = options.combine(
    address_options,
    fleet_options.fleet_options,
    options.profile_option,
    options.pod_network_option,
    options.network_encryption_option,
    options.kube_proxy_option,
    options.network_policies_option,
    options.restrict_ports_option,
    options.open_firewall_option,
    options.install_packages_option,
    options.ignore_preflight_errors_option,
    _new_cluster_option,
    click.option(
        "--keys-from",
        metavar="MACHINE",
        help="take this machine's shared keys where nothing shows which copy is the cluster's",
    ),
)


@click.command(
    cls=AddressCommand,
    help="create or update a whole cluster over SSH",
    outputs=_OUTPUTS,
    examples=(
        "kubeboot up --control-plane ops@10.0.0.11 --worker ops@10.0.0.12 --worker ops@10.0.0.13",
        "kubeboot up --config cluster.yaml             # apply the file that the first run has saved",
        "kubeboot up --config cluster.yaml --dry-run   # show what would be done",
        "kubeboot up --config cluster.yaml --plan reviewed.plan",
        "kubeboot up --config cluster.yaml --limit node-4 --bundle site.bundle",
        "kubeboot up -i hosts.ini                      # the machines of an Ansible inventory",
    ),
)
@_shared_options
@click.option(
    "-y",
    "--yes",
    is_flag=True,
    help="do not ask before upgrading, adding IPv6, deleting an addon's objects, or removing one control "
    "plane or etcd machine and up to half of the workers",
)
@options.list_option("--remove", metavar="NAMES", help="remove or demote these machines without asking")
@click.option("--plan", metavar="FILE", help="do only what this file of `plan --out` says, without asking")
@click.option(
    "--start-without",
    metavar="NAMES",
    help="start a stopped etcd although these members cannot be read, and may hold a restore",
)
@options.force_unmount_option
@options.drain_timeout_option
@options.workload_options
@options.dry_run_option
@options.timeout_scale_option
@click.pass_context
@fails_last
def up(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Create or update the cluster. The exit code is 1 if any machine did not finish."""
    from kubeboot.operations.up import reviewed_plan

    reviewed = None if params["plan"] is None else reviewed_plan.read(params["plan"])
    fleet = _select(ctx)
    if params["dry_run"] or fleet.options.requests_dry_run:
        preview = _preview(ctx, fleet, reviewed=reviewed)
        return int(any(host.host not in preview.refused for host in preview.failed))
    from kubeboot.operations.up import apply as fleet_up

    with command_output.open_output(ctx) as emit:
        result = fleet_up.up(fleet.options, emit, fleet.prompter, reviewed)
    planes = {machine.name for machine in fleet.options.inventory.with_role("control_plane")}
    if any(host.host in planes and host not in result.failed for host in result.hosts):
        fleet.files.confirm()
        fleet.files.renew_kubeconfigs(fleet.options.inventory, fleet.prompter, group=result.administrators)
    if fleet.options.from_addresses:
        from kubeboot.cli import address_run

        return address_run.finish(ctx, fleet, result)
    return fleet_options.print_result(current_runtime(ctx), "UpResult", result)


@click.command(
    cls=AddressCommand,
    help="show what `up` would do on each machine, without changing anything",
    outputs=_OUTPUTS,
    examples=(
        "kubeboot plan --config cluster.yaml      # exit code 0: no changes, 10: changes pending",
        "kubeboot plan --config cluster.yaml -v   # also show diffs and unchanged steps",
        "kubeboot plan --config cluster.yaml --out reviewed.plan -o markdown",
        "kubeboot plan --from ops@10.0.0.11       # use the machines and settings stored in the cluster",
        "kubeboot plan --control-plane ops@10.0.0.11 --worker ops@10.0.0.12",
    ),
)
@_shared_options
@options.health_check_option
@click.option("--out", metavar="FILE", help="save the plan for `up --plan`, unless it fails")
@options.timeout_scale_option
@click.pass_context
@fails_last
def plan(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Print the plan. The exit code is 10 for changes, and 1 if `up` would refuse or cannot be previewed."""
    result = _preview(ctx, _select(ctx), None if ctx.meta[DRY_RUN] else params["out"])
    return 1 if result.failed else 0 if result.clean else errors.EXIT_WOULD_CHANGE


def _select(ctx: click.Context) -> Fleet:
    if ctx.params["control_plane"]:
        from kubeboot.cli import address_run

        return address_run.select(ctx)
    from kubeboot.cli import fleet_selection

    return fleet_selection.select(ctx)


def _preview(
    ctx: click.Context, fleet: Fleet, out: str | None = None, reviewed: ReviewedPlan | None = None
) -> PlanResult:
    """Print the plan, and save it in the file `out` unless it fails."""
    from kubeboot.cli.output import plan_summary
    from kubeboot.cluster.machine.run_plan import cancellable
    from kubeboot.operations.up import plan as fleet_plan
    from kubeboot.operations.up import reviewed_plan

    runtime = current_runtime(ctx)
    with command_output.open_output(ctx, dry_run=True) as feed, cancellable(feed):
        summary = plan_summary.Summary(runtime, feed)
        result = fleet_plan.plan(fleet.options, summary.emit, fleet.prompter, reviewed)
    if result.upgrade and runtime.settings.output == "text":
        runtime.console.print_data(summary.describe_upgrade(result.upgrade))
    if out is not None and not result.failed:
        reviewed_plan.write(reviewed_plan.create(result), out)
    fleet_options.print_result(runtime, "PlanResult", result, **summary.to_data(result))
    return result


@click.command(
    cls=Command,
    help="remove a whole cluster from its machines",
    examples=(
        "kubeboot down --config cluster.yaml   # asks for confirmation",
        "kubeboot down --config cluster.yaml --yes",
    ),
)
@fleet_options.fleet_options
@click.option("-y", "--yes", is_flag=True, help="do not ask for confirmation")
@options.force_unmount_option
@options.dry_run_option
@options.timeout_scale_option
@click.pass_context
def down(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Ask for confirmation, then reset all machines. The exit code is 1 if any machine did not finish."""
    runtime, dry_run = current_runtime(ctx), params["dry_run"]
    from kubeboot.cli import fleet_selection

    fleet = fleet_selection.select(ctx)
    names = ", ".join(machine.name for machine in fleet.options.inventory.machines)
    consequence = f"`down` removes the cluster from {names}"
    from kubeboot.cli.output import reporters
    from kubeboot.operations.remove import down as fleet_down

    if not (params["yes"] or dry_run):
        cluster = "the cluster"
        if prompt.is_interactive(runtime):
            with reporters.open_preview(runtime) as emit:
                cluster = fleet_down.preview_down(fleet.options, emit, fleet.prompter)
        question = f"permanently delete {cluster} and all cluster data on {names}?"
        prompt.confirm_data_loss(runtime, consequence, question)
    with command_output.open_output(ctx, dry_run=dry_run) as emit:
        result = fleet_down.down(fleet.options, emit, fleet.prompter, dry_run=dry_run)
    if not (dry_run or result.failed):
        fleet.files.retire_kubeconfigs()
    return fleet_options.print_result(runtime, "DownResult", result)
