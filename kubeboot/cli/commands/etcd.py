"""kubeboot etcd."""

from __future__ import annotations

import dataclasses
import datetime
from typing import TYPE_CHECKING, Any

import click

from kubeboot.cli import options, prompt
from kubeboot.cli.command import Group
from kubeboot.cli.output import command_output, results
from kubeboot.cli.runtime import current_runtime

if TYPE_CHECKING:
    from kubeboot.actions.etcd.scheduled import SnapshotList
    from kubeboot.actions.etcd.status import EtcdStatus, MemberStatus
    from kubeboot.actions.options import EtcdRepairResult, EtcdSnapshot
    from kubeboot.kube.etcd.etcd_usage import SpaceUsage

_MEMBER = "kubeboot.cli.commands.etcd_member"
_MEMBER_COMMANDS = {
    "init": (f"{_MEMBER}:init", "make this machine the first member of an etcd on dedicated machines"),
    "join": (f"{_MEMBER}:join", "make this machine another member of that etcd"),
    "export": (f"{_MEMBER}:export", "write the file with which control planes or new members join"),
    "remove": (f"{_MEMBER}:remove", "remove the member of a machine that no longer exists"),
}

_yes_option = click.option("-y", "--yes", is_flag=True, help="do not ask")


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
    """The group; its commands do the work."""


@etcd.command(
    help="show every member of etcd, and how many of them it could lose; exit code 1 when one is unhealthy",
    outputs=("text", "json"),
    examples=("sudo kubeboot etcd status", "sudo kubeboot etcd status -o json | jq .survivesLossOf"),
)
@click.pass_context
def status(ctx: click.Context) -> int:
    """Print the members; exit code 1 when one is unhealthy, 5 when none answers."""
    from kubeboot.actions.etcd import status as etcd_status

    runtime = command_output.open_log(ctx)
    members = etcd_status.status()
    command_output.print_output(runtime, "EtcdStatus", _status_data(members), lambda: _status_text(members))
    return 0 if members.healthy else 1


@etcd.group(
    cls=Group,
    help="save, list, check and restore snapshots of etcd",
    examples=(
        "sudo kubeboot etcd snapshot save /backup/etcd.db",
        "kubeboot etcd snapshot status /backup/etcd.db",
    ),
)
def snapshot() -> None:
    """The group; its commands do the work."""


@snapshot.command(
    help="save all of etcd's data to a file, or without one as the schedule does it; as secret as Secrets",
    outputs=("text", "json"),
    examples=(
        "sudo kubeboot etcd snapshot save /backup/etcd-$(date +%F).db",
        "sudo kubeboot etcd snapshot save /backup/latest.db --force",
        "sudo kubeboot etcd snapshot save            # now, where the scheduled ones are",
    ),
)
@click.argument("file", metavar="FILE", required=False)
@click.option("--force", is_flag=True, help="overwrite the file")
@click.pass_context
def save(ctx: click.Context, file: str | None, force: bool) -> int:
    """Save the snapshot, and print what it holds."""
    from kubeboot.actions.etcd import scheduled
    from kubeboot.actions.etcd import snapshot as etcd_snapshot
    from kubeboot.actions.options import EtcdSnapshotSaveOptions

    with command_output.open_output(ctx) as emit:
        if file is None:
            saved = etcd_snapshot.status(scheduled.save_now())
        else:
            saved = etcd_snapshot.save(EtcdSnapshotSaveOptions(file, force), emit)
    command_output.print_output(
        current_runtime(ctx), "EtcdSnapshot", _snapshot_data(saved), lambda: _snapshot_text(saved)
    )
    return 0


@snapshot.command(
    name="list",
    help="list the snapshots that this machine has made by schedule, newest first",
    outputs=("text", "json"),
    examples=(
        "sudo kubeboot etcd snapshot list",
        "sudo kubeboot etcd snapshot list -o json | jq -r .snapshots[0].path",
    ),
)
@click.pass_context
def snapshot_list(ctx: click.Context) -> int:
    """Print the list."""
    from kubeboot.actions.etcd import scheduled

    runtime = command_output.open_log(ctx)
    found = scheduled.list_snapshots()
    command_output.print_output(runtime, "EtcdSnapshotList", _list_data(found), lambda: _list_text(found))
    return 0


@snapshot.command(
    name="status",
    help="check a snapshot, and show its revision, its size and the members it was taken from",
    outputs=("text", "json"),
    examples=(
        "kubeboot etcd snapshot status /backup/etcd.db",
        "sudo kubeboot etcd snapshot status latest   # or a name from `snapshot list`",
    ),
)
@click.argument("file", metavar="FILE")
@click.pass_context
def snapshot_status(ctx: click.Context, file: str) -> int:
    """Print what the snapshot holds; exit code 1 when it is not complete."""
    from kubeboot.actions.etcd import scheduled
    from kubeboot.actions.etcd import snapshot as etcd_snapshot
    from kubeboot.host.local import LocalView

    runtime = command_output.open_log(ctx)
    checked = etcd_snapshot.status(scheduled.find_path(LocalView(), file))
    command_output.print_output(
        runtime, "EtcdSnapshot", _snapshot_data(checked), lambda: _snapshot_text(checked)
    )
    return 0


@snapshot.command(
    help="return the cluster to a snapshot: etcd runs on this machine alone, and the others join again",
    outputs=("text", "json"),
    examples=(
        "sudo kubeboot etcd snapshot restore /backup/etcd.db --dry-run",
        "sudo kubeboot etcd snapshot restore /backup/etcd.db",
        "sudo kubeboot etcd snapshot restore latest  # or a name from `snapshot list`",
    ),
)
@click.argument("file", metavar="FILE")
@_yes_option
@options.dry_run_option
@options.timeout_scale_option
@click.pass_context
def restore(ctx: click.Context, file: str, yes: bool, dry_run: bool, timeout_scale: float) -> int:
    """Print the plan, ask, restore, and print what to do on the other machines."""
    from kubeboot.actions.etcd import restore as etcd_restore
    from kubeboot.actions.options import EtcdRestoreOptions

    preview = EtcdRestoreOptions(file, dry_run=True)
    if not (dry_run or yes) and not prompt.confirm_data_loss(
        current_runtime(ctx),
        _RESTORE_LOSES,
        f"{_RESTORE_LOSES}; continue?",
        lambda emit: etcd_restore.restore(preview, emit),
    ):
        return 0
    with command_output.open_output(ctx, dry_run=dry_run) as emit:
        result = etcd_restore.restore(EtcdRestoreOptions(file, dry_run, timeout_scale), emit)
    if not dry_run:
        command_output.print_result(
            current_runtime(ctx), "EtcdRestore", _repair_data(result), _restored_text(result)
        )
    return 0


@etcd.command(
    help="when quorum is lost for good: continue with this machine's data alone; the others join again",
    outputs=("text", "json"),
    examples=("sudo kubeboot etcd recover --dry-run", "sudo kubeboot etcd recover"),
)
@_yes_option
@options.dry_run_option
@options.timeout_scale_option
@click.pass_context
def recover(ctx: click.Context, yes: bool, dry_run: bool, timeout_scale: float) -> int:
    """Print the plan, ask, recover, and print what to do with the other machines."""
    from kubeboot.actions.etcd import repair
    from kubeboot.actions.options import EtcdRecoverOptions

    preview = EtcdRecoverOptions(dry_run=True)
    if not (dry_run or yes) and not prompt.confirm_data_loss(
        current_runtime(ctx),
        _RECOVER_LOSES,
        f"{_RECOVER_LOSES}; continue?",
        lambda emit: repair.recover(preview, emit),
    ):
        return 0
    with command_output.open_output(ctx, dry_run=dry_run) as emit:
        result = repair.recover(EtcdRecoverOptions(dry_run, timeout_scale), emit)
    if not dry_run:
        command_output.print_result(
            current_runtime(ctx), "EtcdRecovery", _repair_data(result), _recovered_text(result)
        )
    return 0


# etcd's members and snapshots as text and as JSON.

_RESTORE_LOSES = "this returns the whole cluster to the snapshot: everything written since is lost"
_RECOVER_LOSES = "this continues with this machine's data: writes that only the lost machines have are lost"
_JOIN_CONTROL_PLANE = (
    "to make a machine a control plane (again): `sudo kubeboot reset --yes` on it, if it was one; then here",
    "  sudo kubeboot certs upload | sudo kubeboot token create --print-join-command --certificate-key-file -",
    "prints the command to run on it",
)
_JOIN_MEMBER = (
    "to make a machine a member (again): `sudo kubeboot reset --yes` on it, if it was one; then",
    "  `sudo kubeboot etcd export --for members FILE` here, and `sudo kubeboot etcd join FILE` on it;",
    "then update the control planes: `sudo kubeboot etcd export FILE` here, and on the first of them",
    "  `sudo kubeboot init --external-etcd FILE`; run the join command that it prints on the others",
)


def _status_data(status: EtcdStatus) -> dict[str, Any]:
    """etcd's status as JSON."""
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
    """A table of members, their problems, and how many more may fail."""
    from kubeboot.actions.etcd import space

    head = ("MEMBER", "ENDPOINT", "ROLE", "VERSION", "DB", "IN USE", "TERM", "INDEX", "HEALTH")
    table = results.format_table(head, [_member_row(member) for member in status.members])
    problems = [
        f"{m.name}: {problem}" for m in status.members for problem in (m.problem, *m.alarms) if problem
    ]
    if status.usage:
        problems += [f"etcd is filling up: {space.describe(status.usage)}", f"hint: {status.room_hint}"]
    return "\n".join([table, "", *problems, _fault_tolerance(status)])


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
    needed = f"{status.quorum} of {status.voters} voters are needed"
    if status.tolerated_losses < 0:
        return (
            f"no quorum: {needed}; start one again or, if they are gone for good, run "
            "`sudo kubeboot etcd recover` on one of the remaining machines"
        )
    members = "member" if status.tolerated_losses == 1 else "members"
    return f"survives the loss of {status.tolerated_losses} more {members} ({needed})"


def _snapshot_data(snapshot: EtcdSnapshot) -> dict[str, Any]:
    """A snapshot as JSON."""
    return {**dataclasses.asdict(snapshot), "members": list(snapshot.members)}


def _snapshot_text(snapshot: EtcdSnapshot) -> str:
    """A snapshot as text, one value on each line."""
    lines = (
        ("file", snapshot.path),
        ("sha256", snapshot.sha256),
        ("revision", str(snapshot.revision)),
        ("size", f"{snapshot.size} bytes"),
        ("members", ", ".join(snapshot.members)),
        ("from", snapshot.server),
    )
    return "\n".join(f"{name:<9} {text}" for name, text in lines if text)


def _list_data(found: SnapshotList) -> dict[str, Any]:
    """The scheduled snapshots as JSON."""
    snapshots = [{**dataclasses.asdict(saved), "time": saved.time.isoformat()} for saved in found.snapshots]
    return {"directory": found.directory, "snapshots": snapshots}


def _list_text(found: SnapshotList) -> str:
    """The scheduled snapshots as a table."""
    from kubeboot.actions.etcd import scheduled

    if not found.snapshots:
        return f"there is no snapshot in {found.directory} yet"
    now = datetime.datetime.now(datetime.UTC)
    rows = [
        (
            saved.name,
            scheduled.format_age(now - saved.time),
            _mebibytes(saved.size),
            "damaged" if saved.revision is None else str(saved.revision),
        )
        for saved in found.snapshots
    ]
    return "\n".join([results.format_table(("NAME", "AGE", "SIZE", "REVISION"), rows), "", found.directory])


def _repair_data(result: EtcdRepairResult) -> dict[str, Any]:
    """The result of a restore or a recovery as JSON."""
    return {
        "changed": result.changed,
        "ok": result.ok,
        "seconds": round(result.seconds, 3),
        "kept": result.backup,
        "others": list(result.removed_members),
        "lost": list(result.lost),
        "workers": list(result.workers),
    }


def _restored_text(result: EtcdRepairResult) -> str:
    """The result of a restore, and what to do on the other machines."""
    headline = "the cluster is in the state of the snapshot; etcd runs on this machine alone"
    has_others = result.removed_members or result.lost
    return "\n".join(
        [
            "",
            headline,
            *_previous_data(result),
            *_remove_lost(result.lost),
            *_join_workers(result.workers),
            *(_join_again(result) if has_others else ()),
        ]
    )


def _join_workers(names: tuple[str, ...]) -> tuple[str, ...]:
    if not names:
        return ()
    return (
        f"the workers do not know this machine. On {', '.join(names)}, and any that joined later, run what",
        "  sudo kubeboot token create --print-join-command",
        "prints here",
    )


def _remove_lost(names: tuple[str, ...]) -> tuple[str, ...]:
    if not names:
        return ()
    return (
        "remove the lost machines once they are NotReady, which takes a minute:",
        *(f"  sudo kubeboot node remove {name}" for name in names),
    )


def _recovered_text(result: EtcdRepairResult) -> str:
    """The result of a recovery, and how to remove and replace the lost machines."""
    lines = ["", "etcd runs on this machine alone, and cannot lose any member: let others join soon"]
    lines += _previous_data(result)
    return "\n".join([*lines, *_remove_lost(result.removed_members), *_join_again(result)])


def _join_again(result: EtcdRepairResult) -> tuple[str, ...]:
    return _JOIN_CONTROL_PLANE if result.control_plane else _JOIN_MEMBER


def _previous_data(result: EtcdRepairResult) -> list[str]:
    return (
        [f"the previous data is in {result.backup}; remove it when you no longer need it"]
        if result.backup
        else []
    )
