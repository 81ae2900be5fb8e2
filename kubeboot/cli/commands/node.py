"""kubeboot node."""

from __future__ import annotations

from typing import Any

import click

from kubeboot.cli import options, prompt
from kubeboot.cli.command import Group
from kubeboot.cli.output import command_output
from kubeboot.cli.runtime import current_runtime


@click.group(
    cls=Group,
    help="remove machines from the cluster",
    examples=("sudo kubeboot node remove cp-1",),
)
def node() -> None:
    """Do nothing; the subcommands do the work."""


@node.command(
    help="remove a machine from the cluster: drain it if it is running, then delete its etcd member and Node",
    examples=(
        "sudo kubeboot node remove cp-1",
        "sudo kubeboot node remove worker-7 --dry-run",
        "sudo kubeboot node remove lb-2               # a load balancer that is lost",
        "sudo kubeboot node remove 10.0.0.14          # by address, if a failed join left no name",
        "sudo kubeboot node remove node/worker-7      # only the Node, even if other members have that name",
    ),
)
@click.argument("name", metavar="NAME|ADDRESS")
@click.option(
    "--force", is_flag=True, help="skip the drain, because the machine is gone or its pods do not matter"
)
@options.drain_timeout_option
@options.workload_options
@options.ignore_preflight_errors_option
@options.kubeconfig_option
@click.option("-y", "--yes", is_flag=True, help="do not ask for confirmation")
@options.dry_run_option
@click.pass_context
def remove(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Remove the machine, and print how many members etcd has left."""
    from kubeboot.cluster.options import NodeRemoveOptions
    from kubeboot.fleet.discovery import node_pools
    from kubeboot.kube.objects import member_names
    from kubeboot.operations.remove import remove_node, reset

    name, dry_run = params["name"], params["dry_run"]
    _, plain_name = member_names.split(name)
    action = f"remove {name} from {reset.describe_cluster()}"
    if not dry_run:
        prompt.confirm_at_terminal(current_runtime(ctx), action, yes=params["yes"])
    remove_options = NodeRemoveOptions(
        name,
        params["kubeconfig"],
        params["force"],
        params["drain_timeout"],
        dry_run,
        options.read_workload_options(params),
        frozenset(params["ignore_preflight_errors"]),
        node_pools.read,
    )
    with command_output.open_output(ctx, dry_run=dry_run) as emit:
        result = remove_node.remove(remove_options, emit)
    if dry_run:
        return 0
    data = {
        "node": plain_name,
        "changed": result.changed,
        "ok": result.ok,
        "etcdMembers": result.voters or None,
    }
    members = f"; etcd has {result.voters} members" if result.voters else ""
    text = f"{name} is no longer part of the cluster{members}"
    command_output.print_result(current_runtime(ctx), "NodeRemoval", data, text)
    return 0
