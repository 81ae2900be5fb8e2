"""kubeboot etcd init, join, export, remove and set-aside: the commands for single members."""

from __future__ import annotations

import datetime
import sys
from typing import TYPE_CHECKING, Any

import click

from kubeboot.base import errors, printable
from kubeboot.cli import config_flags, options, pool_option, prompt, secret_options
from kubeboot.cli.command import Command
from kubeboot.cli.decisions import fails_last
from kubeboot.cli.output import command_output
from kubeboot.cli.runtime import Runtime, current_runtime
from kubeboot.config import layers

if TYPE_CHECKING:
    from kubeboot.cluster.options import EtcdMachineResult
    from kubeboot.config.etcd_access import EtcdInvitation

_EXPORT_FOR = ("control-planes", "members")
_address_option = options.spec_option(
    "--advertise-address",
    "--apiserver-advertise-address",
    "apiserver_advertise_address",
    field="node.advertiseAddress",
    metavar="IP",
    help="the address at which other machines reach this one",
)
_member_options = options.combine(
    _address_option,
    options.node_name_option,
    options.cri_socket_option,
    options.bundle_option,
    options.open_firewall_option,
    options.run_options,
)


@click.command(
    cls=Command,
    help="make this machine the first member of a dedicated etcd cluster",
    examples=(
        "sudo kubeboot etcd init                     # on the first machine",
        "sudo kubeboot etcd export --for members etcd.join",
        "sudo kubeboot etcd join etcd.join           # on each other etcd machine, with that file",
        "sudo kubeboot etcd export etcd.access       # on any etcd machine",
        "sudo kubeboot init --external-etcd etcd.access    # on the first control plane, with that file",
    ),
)
@_member_options
@click.pass_context
@fails_last
def init(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Start etcd, and print how other machines join."""
    return _run(ctx, params, None)


@click.command(
    cls=Command,
    help="add this machine to a dedicated etcd cluster; FILE comes from `kubeboot etcd export --for members`",
    examples=(
        "sudo kubeboot etcd join etcd.join",
        "sudo kubeboot etcd join - < etcd.join",
    ),
)
@click.argument("file", metavar="FILE")
@_member_options
@click.pass_context
@fails_last
def join(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Join etcd, and print how other machines join."""
    from kubeboot.config import etcd_access

    file = params["file"]
    secret_options.require_one_stdin_reader(None, params["config"], file)
    invitation = etcd_access.load_invitation(secret_options.read_text(file, "FILE"), file)
    return _run(ctx, params, etcd_access.require_valid(invitation, file, datetime.datetime.now(datetime.UTC)))


def _run(ctx: click.Context, params: dict[str, Any], invitation: EtcdInvitation | None) -> int:
    from kubeboot.cluster.options import EtcdMachineOptions

    loaded = config_flags.load_config(ctx, params["config"], layers.ETCD_MACHINE)
    if invitation is None:
        config_flags.require_own_cluster(loaded)
    if loaded.spec.etcd.external is not None:
        raise errors.UsageProblem(
            "etcd.external applies only to control planes; this machine will run etcd itself"
        )
    spec = pool_option.placed(loaded.spec)
    member_options = EtcdMachineOptions(spec, invitation, **config_flags.run_fields(ctx, loaded.run))
    from kubeboot.operations.etcd import member

    with command_output.open_output(ctx, dry_run=member_options.dry_run) as emit:
        result = member.set_up_member(member_options, emit)
    if not member_options.dry_run:
        runtime = current_runtime(ctx)
        command_output.print_result(runtime, "EtcdMachine", _data(result), _next_steps(runtime, result))
    return 0


def _data(result: EtcdMachineResult) -> dict[str, Any]:
    return {
        "name": result.name,
        "changed": result.changed,
        "ok": result.ok,
        "seconds": round(result.seconds, 3),
        "etcdMembers": result.voters,
    }


def _next_steps(runtime: Runtime, result: EtcdMachineResult) -> str:
    count = f"{result.voters} member{'s' if result.voters != 1 else ''}"
    lines = (
        "",
        runtime.stderr.paint("bold", f"{result.name} is a member of etcd, which has {count}"),
        "",
        "to add a member (the file contains the etcd CA key: keep it secret, and delete it afterwards):",
        f"  {'sudo kubeboot etcd export --for members etcd.join':<64}# on this machine",
        f"  {'sudo kubeboot etcd join etcd.join':<64}# on the new member",
        "to add control planes:",
        f"  {'sudo kubeboot etcd export etcd.access':<64}# on this machine",
        f"  {'sudo kubeboot init --external-etcd etcd.access':<64}# on the first control plane",
    )
    return printable.lines(*lines)


@click.command(
    cls=Command,
    help="write the file that control planes or new members need to join; it contains a private key",
    outputs=(),
    examples=(
        "sudo kubeboot etcd export etcd.access                  # for `kubeboot init --external-etcd`",
        "sudo kubeboot etcd export --for members etcd.join      # for `kubeboot etcd join`",
        "ssh etcd-1 sudo kubeboot etcd export --for members - | ssh etcd-2 sudo kubeboot etcd join -",
    ),
)
@click.argument("file", metavar="FILE")
@click.option(
    "--for",
    type=click.Choice(_EXPORT_FOR),
    default=_EXPORT_FOR[0],
    show_default=True,
    help="the kind of machine that will use the file",
)
@options.dry_run_option
@click.pass_context
def export(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Write a file that only its owner can read; `-` is standard output, unless that is a terminal."""
    from kubeboot.base import user_files
    from kubeboot.config import etcd_access
    from kubeboot.host.local import LocalView
    from kubeboot.operations.etcd import member

    runtime = command_output.open_log(ctx, dry_run=params["dry_run"])
    file, joining = params["file"], params["for"]
    if file == "-" and sys.stdout is not None and sys.stdout.isatty():
        raise errors.UsageProblem("this would show a private key on the terminal", hint="specify a file name")
    data = etcd_access.encode(member.export(LocalView(), for_members=joining == "members"))
    if file != "-":
        _write(file, data, dry_run=params["dry_run"])
    purpose = f"for {joining.replace('-', ' ')}; it contains a private key"
    if params["dry_run"]:
        change = "print the file" if file == "-" else user_files.describe_write(file)
        return command_output.print_preview(runtime, [f"{change} {purpose}"])
    if file == "-":
        runtime.console.prepare_for_secret()
        runtime.console.print_verbatim(data.decode())
    else:
        runtime.say(f"wrote {file} {purpose}")
    return 0


def _write(path: str, data: bytes, *, dry_run: bool) -> None:
    """Write a file that nobody else can read at any time."""
    from kubeboot.base import user_files

    hint = "specify a file in a directory that the current user can write to"
    with errors.writing(path, hint):
        if dry_run:
            user_files.check_writable(path, user_files.SECRET)
            return
        user_files.replace(path, data, user_files.SECRET)


@click.command(
    cls=Command,
    help="remove the etcd member of a machine that no longer exists; run this on any remaining etcd machine",
    examples=("sudo kubeboot etcd remove etcd-1", "sudo kubeboot etcd remove etcd-1 --dry-run"),
)
@click.argument("name", metavar="NAME|ADDRESS")
@options.dry_run_option
@click.option("-y", "--yes", is_flag=True, help="do not ask for confirmation")
@click.pass_context
def remove(ctx: click.Context, name: str, yes: bool, dry_run: bool) -> int:
    """Remove the member, and print how many are left."""
    from kubeboot.operations.etcd import member
    from kubeboot.operations.remove import reset

    action = f"remove the member {name} from {reset.describe_cluster()}"
    if not dry_run:
        prompt.confirm_at_terminal(current_runtime(ctx), action, yes=yes)
    with command_output.open_output(ctx, dry_run=dry_run) as emit:
        result = member.remove(name, emit, dry=dry_run)
    if not dry_run:
        text = f"{name} is no longer a member of etcd, which has {result.voters} members"
        command_output.print_result(current_runtime(ctx), "EtcdMachine", _data(result), text)
    return 0


@click.command(
    cls=Command,
    name="set-aside",
    help="stop this machine's etcd member and set its data aside, so that the machine can join again",
    examples=("sudo kubeboot etcd set-aside --dry-run", "sudo kubeboot etcd set-aside"),
)
@options.dry_run_option
@click.option("-y", "--yes", is_flag=True, help="do not ask for confirmation")
@click.pass_context
def set_aside(ctx: click.Context, yes: bool, dry_run: bool) -> int:
    """Move the data, and print where it is."""
    from kubeboot.operations.etcd import set_aside as action
    from kubeboot.operations.remove import reset

    if not dry_run:
        question = f"stop this machine's etcd member of {reset.describe_cluster()}, and set its data aside"
        prompt.confirm_at_terminal(current_runtime(ctx), question, yes=yes)
    with command_output.open_output(ctx, dry_run=dry_run) as emit:
        result = action.run(emit, dry=dry_run)
    if not dry_run:
        text = printable.lines(
            f"the etcd data is kept in {result.backup}" if result.backup else "this machine has no etcd data",
            "to let the machine join again, run `kubeboot up`, or the machine's join command",
        )
        data = {"changed": result.changed, "backup": result.backup or None}
        command_output.print_result(current_runtime(ctx), "EtcdSetAside", data, text)
    return 0
