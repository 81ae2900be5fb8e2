"""kubeboot etcd."""

from __future__ import annotations

import dataclasses
import datetime
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click

from kubeboot.base import printable
from kubeboot.base.quoting import arg
from kubeboot.cli import options, prompt
from kubeboot.cli.command import Group
from kubeboot.cli.output import command_output, results
from kubeboot.cli.runtime import current_runtime

if TYPE_CHECKING:
    from kubeboot.cluster.options import EtcdRepairResult, EtcdSnapshot
    from kubeboot.engine.events import Emit
    from kubeboot.kube.etcd.etcd_usage import SpaceUsage
    from kubeboot.operations.etcd.scheduled import SnapshotList
    from kubeboot.operations.etcd.status import EtcdStatus, MemberStatus

_MEMBER = "kubeboot.cli.commands.etcd_member"
_MEMBER_COMMANDS = {
    "init": (f"{_MEMBER}:init", "make this machine the first member of a dedicated etcd cluster"),
    "join": (f"{_MEMBER}:join", "add this machine to a dedicated etcd cluster"),
    "export": (f"{_MEMBER}:export", "write the file that control planes or new members need to join"),
    "remove": (f"{_MEMBER}:remove", "remove the etcd member of a machine that no longer exists"),
    "set-aside": (f"{_MEMBER}:set_aside", "stop this machine's etcd member and set its data aside"),
}

_yes_option = click.option("-y", "--yes", is_flag=True, help="do not ask for confirmation")
_undo_option = click.option(
    "--undo", is_flag=True, help="abandon an interrupted run; possible until etcd has served the new data"
)


@click.group(
    cls=Group,
    help="show, save, restore and recover etcd; run it on dedicated machines",
    lazy=_MEMBER_COMMANDS,
    examples=(
        "sudo kubeboot etcd status",
        "sudo kubeboot etcd snapshot save /backup/etcd.db",
        "sudo kubeboot etcd init                     # a machine that runs etcd and nothing else",
    ),
)
def etcd() -> None:
    """Do nothing; the subcommands do the work."""


@etcd.command(
    help="show every etcd member and how many failures etcd can tolerate; exit code 1 if any is unhealthy",
    examples=("sudo kubeboot etcd status", "sudo kubeboot etcd status -o json | jq .survivesLossOf"),
)
@click.pass_context
def status(ctx: click.Context) -> int:
    """Print the members. The exit code is 1 if any is unhealthy, and 5 if none responds."""
    from kubeboot.operations.etcd import status as etcd_status

    runtime = command_output.open_log(ctx)
    members = etcd_status.status()
    command_output.print_output(runtime, "EtcdStatus", _status_data(members), lambda: _status_text(members))
    return 0 if members.healthy else 1


@etcd.group(
    cls=Group,
    help="save, list, check and restore etcd snapshots",
    examples=(
        "sudo kubeboot etcd snapshot save /backup/etcd.db",
        "kubeboot etcd snapshot status /backup/etcd.db",
    ),
)
def snapshot() -> None:
    """Do nothing; the subcommands do the work."""


@snapshot.command(
    help="save an etcd snapshot to FILE, or with the scheduled snapshots; it contains the cluster's Secrets",
    examples=(
        "sudo kubeboot etcd snapshot save /backup/etcd-$(date +%F).db",
        "sudo kubeboot etcd snapshot save /backup/latest.db --force",
        "sudo kubeboot etcd snapshot save            # save next to the scheduled snapshots",
    ),
)
@click.argument("file", metavar="FILE", required=False)
@click.option("--force", is_flag=True, help="overwrite the file if it exists")
@options.dry_run_option
@click.pass_context
def save(ctx: click.Context, file: str | None, force: bool, dry_run: bool) -> int:
    """Save the snapshot, and print its details."""
    from kubeboot.operations.etcd import scheduled
    from kubeboot.operations.etcd import snapshot as etcd_snapshot

    with command_output.open_output(ctx, dry_run=dry_run) as emit:
        if dry_run:
            changes = scheduled.preview() if file is None else etcd_snapshot.preview(file, emit, force=force)
            return command_output.print_preview(current_runtime(ctx), changes)
        if file is None:
            saved = etcd_snapshot.status(scheduled.save_now())
        else:
            saved = etcd_snapshot.save(file, emit, force=force)
    command_output.print_output(
        current_runtime(ctx), "EtcdSnapshot", _snapshot_data(saved), lambda: _snapshot_text(saved)
    )
    return 0


@snapshot.command(
    name="list",
    help="list the scheduled snapshots on this machine, newest first",
    examples=(
        "sudo kubeboot etcd snapshot list",
        "sudo kubeboot etcd snapshot list -o json | jq -r .snapshots[0].path",
    ),
)
@click.pass_context
def snapshot_list(ctx: click.Context) -> int:
    """Print the list."""
    from kubeboot.operations.etcd import scheduled

    runtime = command_output.open_log(ctx)
    found = scheduled.list_snapshots()
    command_output.print_output(runtime, "EtcdSnapshotList", _list_data(found), lambda: _list_text(found))
    return 0


@snapshot.command(
    name="status",
    help="check a snapshot, and show its revision, its size and the members it was taken from",
    examples=(
        "kubeboot etcd snapshot status /backup/etcd.db",
        "sudo kubeboot etcd snapshot status latest   # or a name from `snapshot list`",
    ),
)
@click.argument("file", metavar="FILE")
@click.pass_context
def snapshot_status(ctx: click.Context, file: str) -> int:
    """Print the details of the snapshot. The exit code is 1 if it is incomplete."""
    from kubeboot.host.local import LocalView
    from kubeboot.operations.etcd import scheduled
    from kubeboot.operations.etcd import snapshot as etcd_snapshot

    runtime = command_output.open_log(ctx)
    checked = etcd_snapshot.status(scheduled.find_path(LocalView(), file))
    command_output.print_output(
        runtime, "EtcdSnapshot", _snapshot_data(checked), lambda: _snapshot_text(checked)
    )
    return 0


@snapshot.command(
    help="restore the cluster from a snapshot; etcd then runs only on this machine, and others must rejoin",
    examples=(
        "sudo kubeboot etcd snapshot restore /backup/etcd.db --dry-run",
        "sudo kubeboot etcd snapshot restore /backup/etcd.db",
        "sudo kubeboot etcd snapshot restore latest  # or a name from `snapshot list`",
    ),
)
@click.argument("file", metavar="FILE", required=False)
@_yes_option
@_undo_option
@options.dry_run_option
@options.timeout_scale_option
@click.pass_context
def restore(ctx: click.Context, /, file: str | None, yes: bool, undo: bool, dry_run: bool, **_: float) -> int:
    """Print the plan, ask for confirmation, restore, and print what to do on the other machines."""
    if undo:
        return _undo(ctx, "restore", dry_run=dry_run)
    if file is None:
        raise click.MissingParameter(ctx=ctx, param_hint="'FILE'", param_type="argument")
    from kubeboot.operations.etcd import restore as etcd_restore

    if not (dry_run or yes):
        _confirm(ctx, _RESTORE_LOSES, lambda emit: etcd_restore.restore(file, emit, dry=True))
    with command_output.open_output(ctx, dry_run=dry_run) as emit:
        result = etcd_restore.restore(file, emit, dry=dry_run)
    if not dry_run:
        command_output.print_result(
            current_runtime(ctx), "EtcdRestore", _repair_data(result), _restored_text(result)
        )
    return 0


@etcd.command(
    help="recover from a permanent loss of quorum with this machine's data; the other machines must rejoin",
    examples=("sudo kubeboot etcd recover --dry-run", "sudo kubeboot etcd recover"),
)
@_yes_option
@_undo_option
@options.dry_run_option
@options.timeout_scale_option
@click.pass_context
def recover(ctx: click.Context, /, yes: bool, undo: bool, dry_run: bool, **_: float) -> int:
    """Print the plan, ask for confirmation, recover, and print what to do with the other machines."""
    if undo:
        return _undo(ctx, "recover", dry_run=dry_run)
    from kubeboot.operations.etcd import repair

    if not (dry_run or yes):
        _confirm(ctx, _RECOVER_LOSES, lambda emit: repair.recover(emit, dry=True))
    with command_output.open_output(ctx, dry_run=dry_run) as emit:
        result = repair.recover(emit, dry=dry_run)
    if not dry_run:
        command_output.print_result(
            current_runtime(ctx), "EtcdRecovery", _repair_data(result), _recovered_text(result)
        )
    return 0


def _undo(ctx: click.Context, verb: str, *, dry_run: bool) -> int:
    """Abandon an unfinished repair. That loses nothing, and so needs no confirmation."""
    from kubeboot.operations.etcd import undo

    with command_output.open_output(ctx, dry_run=dry_run) as emit:
        was_unfinished = undo.undo(verb, emit, dry=dry_run)
    text = _UNDONE if was_unfinished else "no etcd repair is unfinished on this machine; nothing was changed"
    if not (dry_run and was_unfinished):
        command_output.print_result(current_runtime(ctx), "EtcdUndo", {"undone": was_unfinished}, text)
    return 0


def _confirm(ctx: click.Context, loss: str, show_plan: Callable[[Emit], object]) -> None:
    """Ask to confirm a loss of data. `loss` has a placeholder for the cluster."""
    from kubeboot.operations.remove import reset

    consequence = loss.format(reset.describe_cluster())
    prompt.confirm_data_loss(current_runtime(ctx), consequence, f"{consequence}; continue?", show_plan)


# etcd members and snapshots as text and as JSON.

_RESTORE_LOSES = "this machine restores {} from the snapshot: everything written since then is lost"
_RECOVER_LOSES = (
    "this machine recovers {} from its own data: writes that reached only the lost machines are lost"
)
_UNDONE = "the etcd member has its former data again; run `kubeboot up` to check and repair the cluster"
_JOIN_CONTROL_PLANE = (
    "to add a control plane, run `sudo kubeboot etcd set-aside` on it if it was one before; then run",
    "  sudo kubeboot certs upload | sudo kubeboot token create --print-join-command --certificate-key-file -",
    "on this machine, and run the join command that it prints on the other machine",
)
_JOIN_MEMBER = (
    "to add an etcd member, run `sudo kubeboot etcd set-aside` on it if it was one before; then run",
    "  `sudo kubeboot etcd export --for members FILE` here, and `sudo kubeboot etcd join FILE` there;",
    "then update the control planes: run `sudo kubeboot etcd export FILE` here, and on the first one run",
    "  `sudo kubeboot init --external-etcd FILE`; run the join command that it prints on the others",
)


def _status_data(status: EtcdStatus) -> dict[str, Any]:
    """Return the etcd status as JSON data."""
    return {
        "healthy": status.healthy,
        "leader": status.leader,
        "voters": status.voters,
        "quorum": status.quorum,
        "hasQuorum": status.tolerated_losses >= 0,
        "survivesLossOf": max(status.tolerated_losses, 0),
        "members": [_member_data(member) for member in status.members],
        "space": _usage_data(status.usage, status.room_hint) if status.usage else None,
    }


def _usage_data(usage: SpaceUsage, hint: str) -> dict[str, Any]:
    return {
        "sizeBytes": usage.size,
        "inUseBytes": usage.in_use,
        "quotaBytes": usage.quota,
        "objectsBytes": usage.objects,
        "compactionHelps": usage.can_be_freed,
        "kinds": [{"kind": k.kind, "count": k.count, "sizeBytes": k.size} for k in usage.kinds],
        "hint": hint,
    }


def _member_data(member: MemberStatus) -> dict[str, Any]:
    return {
        "name": member.name,
        "id": member.id,
        "endpoint": member.endpoint,
        "healthy": member.problem is None and not member.alarms,
        "problem": member.problem,
        "leader": member.leader,
        "learner": member.learner,
        "version": member.version,
        "dbSizeBytes": member.db_size,
        "dbInUseBytes": member.db_in_use,
        "dbQuotaBytes": member.db_quota,
        "raftTerm": member.raft_term,
        "raftIndex": member.raft_index,
        "raftAppliedIndex": member.raft_applied,
        "alarms": list(member.alarms),
    }


def _status_text(status: EtcdStatus) -> str:
    """Format a table of the members, their problems, and how many more of them may fail."""
    from kubeboot.operations.etcd import space

    head = ("MEMBER", "ENDPOINT", "ROLE", "VERSION", "DB", "IN USE", "TERM", "INDEX", "HEALTH")
    table = results.format_table(head, [_member_row(member) for member in status.members])
    problems = [
        f"{m.name}: {problem}" for m in status.members for problem in (m.problem, *m.alarms) if problem
    ]
    if status.usage:
        problems += [f"etcd is filling up: {space.describe(status.usage)}", f"hint: {status.room_hint}"]
    return printable.lines(table, "", *problems, _fault_tolerance(status))


def _member_row(member: MemberStatus) -> tuple[str, ...]:
    role = "leader" if member.leader else "learner" if member.learner else "voter"
    if member.problem is not None:
        return (member.name, member.endpoint, role, *("",) * 5, "no")
    return (
        member.name,
        member.endpoint,
        role,
        member.version,
        _mebibytes(member.db_size),
        _mebibytes(member.db_in_use),
        str(member.raft_term),
        str(member.raft_index),
        "alarm" if member.alarms else "ok",
    )


def _mebibytes(size: int) -> str:
    return f"{size / (1 << 20):.1f} MiB"


def _fault_tolerance(status: EtcdStatus) -> str:
    needed = f"{status.quorum} of {status.voters} voting members are needed"
    if status.tolerated_losses < 0:
        return (
            f"no quorum: {needed}; restart a stopped member or, if the members are permanently lost, run "
            "`sudo kubeboot etcd recover` on one of the remaining machines"
        )
    members = "member" if status.tolerated_losses == 1 else "members"
    return f"survives the loss of {status.tolerated_losses} more {members} ({needed})"


def _snapshot_data(snapshot: EtcdSnapshot) -> dict[str, Any]:
    """Return a snapshot as JSON data."""
    return {**dataclasses.asdict(snapshot), "members": list(snapshot.members)}


def _snapshot_text(snapshot: EtcdSnapshot) -> str:
    """Format a snapshot with one value on each line."""
    lines = (
        ("file", snapshot.path),
        ("sha256", snapshot.sha256),
        ("revision", str(snapshot.revision)),
        ("size", f"{snapshot.size} bytes"),
        ("members", ", ".join(snapshot.members)),
        ("from", snapshot.server),
    )
    return printable.lines(*(f"{name:<9} {text}" for name, text in lines if text))


def _list_data(found: SnapshotList) -> dict[str, Any]:
    """Return the scheduled snapshots as JSON data."""
    snapshots = [{**dataclasses.asdict(saved), "time": saved.time.isoformat()} for saved in found.snapshots]
    return {"directory": found.directory, "snapshots": snapshots}


def _list_text(found: SnapshotList) -> str:
    """Format the scheduled snapshots as a table."""
    from kubeboot.components.etcd import saved_snapshots

    if not found.snapshots:
        return f"there is no snapshot in {found.directory} yet"
    now = datetime.datetime.now(datetime.UTC)
    rows = [
        (
            saved.name,
            saved_snapshots.format_age(now - saved.time),
            _mebibytes(saved.size),
            "damaged" if saved.revision is None else str(saved.revision),
        )
        for saved in found.snapshots
    ]
    return printable.lines(
        results.format_table(("NAME", "AGE", "SIZE", "REVISION"), rows), "", found.directory
    )


def _repair_data(result: EtcdRepairResult) -> dict[str, Any]:
    """Return the result of a restore or a recovery as JSON data."""
    return {
        **results.run_data(result),
        "kept": result.backup,
        "others": list(result.removed_members),
        "lost": list(result.lost),
        "workers": list(result.workers),
    }


def _restored_text(result: EtcdRepairResult) -> str:
    """Format the result of a restore, and what to do on the other machines."""
    headline = "the cluster has been restored from the snapshot; etcd now runs only on this machine"
    has_others = result.removed_members or result.lost
    return printable.lines(
        "",
        headline,
        *_previous_data(result),
        *_remove_lost(result.lost),
        *_join_workers(result.workers),
        *(_join_again(result) if has_others else ()),
    )


def _join_workers(names: tuple[str, ...]) -> tuple[str, ...]:
    if not names:
        return ()
    return (
        f"the workers must rejoin through this machine: {', '.join(names)}, and any that joined later. Run",
        "  sudo kubeboot token create --print-join-command",
        "on this machine, and run the join command that it prints on each of those workers",
    )


def _remove_lost(names: tuple[str, ...]) -> tuple[str, ...]:
    from kubeboot.kube.objects import member_names

    if not names:
        return ()
    return (
        "remove the lost machines once they are NotReady, which takes a minute:",
        *(f"  sudo kubeboot node remove {arg(member_names.of_node(name))}" for name in names),
    )


def _recovered_text(result: EtcdRepairResult) -> str:
    """Format the result of a recovery, and how to remove and replace the lost machines."""
    lines = ["", "etcd now runs only on this machine and cannot tolerate a failure: add more members soon"]
    lines += _previous_data(result)
    return printable.lines(*lines, *_remove_lost(result.removed_members), *_join_again(result))


def _join_again(result: EtcdRepairResult) -> tuple[str, ...]:
    return _JOIN_CONTROL_PLANE if result.control_plane else _JOIN_MEMBER


def _previous_data(result: EtcdRepairResult) -> list[str]:
    return (
        [f"the previous data is in {result.backup}; remove it when you no longer need it"]
        if result.backup
        else []
    )
