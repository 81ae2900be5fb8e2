"""kubeboot exec."""

from __future__ import annotations

from typing import Any

import click

from kubeboot.base import errors, printable
from kubeboot.base.quoting import arg
from kubeboot.cli import fleet_options, options
from kubeboot.cli.command import Command
from kubeboot.cli.output import command_output


@click.command(
    cls=Command,
    name="exec",
    help="run a command on the machines of a cluster",
    outputs=(),
    examples=(
        "kubeboot exec --config cluster.yaml -- uptime",
        "kubeboot exec --config cluster.yaml --limit worker --sudo -- journalctl -u kubelet -n 5",
    ),
)
@fleet_options.inventory_option
@options.config_option
@fleet_options.limit_option
@fleet_options.login_options
@click.option("--sudo", is_flag=True, help="run the command as root")
@click.argument("argv", metavar="-- COMMAND [ARGUMENT]...", nargs=-1, type=click.UNPROCESSED)
@options.dry_run_option
@click.pass_context
def exec_(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Prefix each output line with its machine. The exit code is 1 if the command failed on any machine."""
    if not params["argv"]:
        raise errors.UsageProblem("no command was given: put it after `--`")
    from kubeboot.cli import fleet_selection

    fleet = fleet_selection.select(ctx, lambda listed: listed.select(params["limit"]))
    inventory = fleet.options.inventory
    runtime = command_output.open_log(ctx, dry_run=params["dry_run"])
    if params["dry_run"]:
        command = f"`{arg(*params['argv'], own=True)}`{' as root' if params['sudo'] else ''}"
        machines = inventory.select(params["limit"])
        return command_output.print_preview(runtime, (f"run {command} on {each.name}" for each in machines))
    width = max(len(machine.name) for machine in inventory.machines)

    def print_line(machine: str, line: str, is_error: bool) -> None:
        (runtime.console.err if is_error else runtime.console.out).write(f"{machine:<{width}}  {line}\n")

    from kubeboot.fleet.options import ExecOptions
    from kubeboot.operations.remote import exec as fleet_exec

    exec_options = ExecOptions(inventory, tuple(params["argv"]), params["limit"], params["sudo"])
    results = fleet_exec.execute(exec_options, print_line, fleet.prompter)
    for result in results:
        if result.message:
            runtime.console.say(f"{result.host:<{width}}  " + printable.continued(result.message))
        if result.hint:
            runtime.console.say(f"  hint: {result.hint}")
    return 1 if any(result.state != "ok" for result in results) else 0
