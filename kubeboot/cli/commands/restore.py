"""kubeboot restore."""

from __future__ import annotations

import dataclasses
from typing import TYPE_CHECKING, Any

import click

from kubeboot.base import errors, printable
from kubeboot.cli import backup_options, drill, fleet_options, options
from kubeboot.cli.command import Command
from kubeboot.cli.commands.upgrade import max_unavailable_option, no_drain_option
from kubeboot.cli.output import command_output
from kubeboot.cli.runtime import Runtime, current_runtime

if TYPE_CHECKING:
    from kubeboot.fleet.options import FleetOptions
    from kubeboot.operations.backup.restore import RestoreResult


@click.command(
    cls=Command,
    help="restore a cluster from a backup onto empty control plane machines",
    examples=(
        "kubeboot restore prod.backup --config cluster.yaml   # all control planes; workers reconnect",
        "kubeboot restore prod.backup --config cluster.yaml --identity key.txt --dry-run",
        "sudo kubeboot restore prod.backup                    # this machine becomes the control plane",
        "sudo kubeboot restore prod.backup --drill            # test the backup on a spare machine",
    ),
)
@click.argument("file", metavar="FILE")
@backup_options.decryption_options
@backup_options.ca_keys_option
@fleet_options.inventory_option
@drill.option
@options.config_option
@options.bundle_option
@options.advertise_address_option
@options.node_name_option
@options.cri_socket_option
@options.install_packages_option
@options.ignore_preflight_errors_option
@options.drain_timeout_option
@max_unavailable_option("kubelets of another version to replace")
@no_drain_option
@options.dry_run_option
@click.option(
    "-y", "--yes", is_flag=True, help="has no effect: a restore overwrites no data and needs no confirmation"
)
@options.timeout_scale_option
@fleet_options.login_options
@click.pass_context
def restore(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Verify the backup, then restore it. The exit code is 1 if any machine did not finish."""
    runtime, dry_run = current_runtime(ctx), params["dry_run"]
    credentials = backup_options.read_credentials(runtime, params)
    from kubeboot.cli import fleet_selection

    # The restore itself refuses any machine that is neither empty nor part of the backup's cluster.
    selected = fleet_selection.select(ctx, only=lambda inventory: ())
    fleet, prompter, is_local = selected.options, selected.prompter, selected.is_local
    if is_local:
        fleet = _on_this_machine(fleet, install_packages=params["install_packages"])
    elif params["node_name"] or params["apiserver_advertise_address"]:
        raise errors.UsageProblem(
            "--node-name and --apiserver-advertise-address apply only to a restore on this machine",
            hint="set each machine's name and address in the inventory",
        )
    if params["drill"]:
        return drill.run(ctx, fleet, prompter, credentials)
    from kubeboot.fleet.options import UpgradeOptions
    from kubeboot.operations.backup import backup_file
    from kubeboot.operations.backup import restore as fleet_restore

    upgrade = UpgradeOptions(fleet, not params["no_drain"], params["max_unavailable"])
    with (
        backup_file.open_backup(params["file"], credentials) as backup,
        command_output.open_output(ctx, dry_run=dry_run) as emit,
    ):
        complete = backup_file.with_ca_keys(backup, params["ca_keys"])
        group = selected.files.newest_group(backup.shared_files["ca.crt"])
        result = fleet_restore.restore(
            fleet_restore.RestoreOptions(fleet, complete, dry_run, is_local, upgrade, selected.flags, group),
            emit,
            prompter,
        )
    if not dry_run and (result.endpoint or not result.fleet.failed):
        selected.files.confirm()
        selected.files.renew_kubeconfigs(fleet.inventory, prompter)
    return _print_result(runtime, result)


def _on_this_machine(fleet: FleetOptions, *, install_packages: bool) -> FleetOptions:
    (machine,), node = fleet.inventory.machines, fleet.spec.node
    machine = dataclasses.replace(machine, name=node.name or machine.name, address=node.advertise_address)
    inventory = dataclasses.replace(fleet.inventory, machines=(machine,))
    return dataclasses.replace(fleet, inventory=inventory, install_packages=install_packages)


def _print_result(runtime: Runtime, result: RestoreResult) -> int:
    from kubeboot.cli.output import results

    if runtime.settings.json:
        data = {
            "seconds": round(result.fleet.seconds, 3),
            "hosts": [dataclasses.asdict(host) for host in result.fleet.hosts],
            "endpoint": result.endpoint or None,
            "absentWorkers": result.absent_workers,
            **results.endpoint_data(result.fleet.endpoint_problem),
        }
        command_output.print_output(runtime, "RestoreResult", data, str)
        return 1 if result.fleet.failed else 0
    if result.endpoint:
        runtime.say(
            f"the cluster's endpoint is {result.endpoint}; `kubeboot kubeconfig` prints its kubeconfig"
        )
    if result.absent_workers:
        lines = (
            f"these workers were not reconnected: {', '.join(result.absent_workers)}",
            "  if one was removed, lost or stolen, block it with `sudo kubeboot node remove NAME --force`",
            "  on a control plane. For the others, run `kubeboot up` with an inventory that lists them, or",
            "  run on each of them the command that `sudo kubeboot token create --print-join-command`",
            "  prints; Kubernetes may evict their pods after five minutes",
        )
        runtime.say(printable.lines(*lines))
    return fleet_options.print_result(runtime, "RestoreResult", result.fleet)
