"""The messages for the states that `up` cannot repair by itself.

No hint may destroy the last copy of data or of a key, or switch on a member that was dropped. Only the
operator's choice between two clusters may end a quorum.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.cluster.etcd.local import RepairUnfinished
from kubeboot.cluster.state.current_data import Side
from kubeboot.cluster.state.holding import ETCD, Holding, Past, Program
from kubeboot.cluster.state.verdict import State, Unread, Verdict
from kubeboot.components.etcd import set_aside
from kubeboot.components.etcd.repair import UNSEEN_REVISIONS
from kubeboot.components.etcd.repair_stage import Stage
from kubeboot.kube.objects.names import shortened

RESTORE = "restore a backup with `kubeboot restore FILE`"
UNCHANGED = "; nothing was changed"
AGAIN = "run `kubeboot up` again"
_NO_CONTROL_PLANE = "KB_NO_CONTROL_PLANE"
_RESCUED = "rescued.db"


def refusal(verdict: Verdict, nodes: Sequence[str] = ()) -> errors.KubebootError | None:
    """Return the error for a state in which no command can use or start the cluster.

    `nodes` are the listed workers and load balancers that belong to a cluster.
    """
    if verdict.state is State.UNFINISHED:
        return _unfinished(verdict)
    if verdict.state is State.UNREAD:
        return _unread(verdict, nodes)
    explain = {State.NO_QUORUM: _no_quorum, State.LOST: _lost, State.DISPUTED: _disputed}.get(verdict.state)
    return explain(verdict) if explain else None


def outage(verdict: Verdict) -> errors.KubebootError | None:
    """Return why etcd has no quorum, for the commands that do not repair it."""
    if verdict.state is not State.STOPPED:
        return refusal(verdict)
    running = [each.name for each in verdict.lineage.current if each.may_run(ETCD)]
    if verdict.is_majority(running):
        return None  # The files do not show the cause.
    return errors.Unreachable(
        f"etcd has no quorum: {_count(running, verdict, 'running')}{_describe(verdict, running)}",
        hint=_bring_back(verdict, "`kubeboot up` starts the members that have the data"),
        reason=_NO_CONTROL_PLANE,
    )


def diagnosis(verdict: Verdict) -> str:
    """Return what a revival has found, before it begins."""
    causes = (f"{each.name}: {cause}" for each in verdict.startable if (cause := each.obstacle))
    return "; ".join(("no API server of the cluster is ready", *causes))


def _count(names: Sequence[str], verdict: Verdict, state: str) -> str:
    count = sum(name in names for name in verdict.voters)
    return f"{count} of {len(verdict.voters)} members {'is' if count == 1 else 'are'} {state}"


def _describe(verdict: Verdict, available: Iterable[str] = ()) -> str:
    """Return a line for each voter that is not `available`, each dropped member and each unread machine."""
    lines = dict.fromkeys(verdict.absent, "it is a member, but is not in the inventory")
    for each in verdict.holders:
        if each.name in verdict.dropped:
            lines[each.name] = f"its member was dropped{_cause_of_drop(verdict)}"
        elif each.name not in available and (each.name in verdict.voters or not verdict.voters):
            lines[each.name] = (each.obstacle or "it has the data") if each.data else each.absence
    lines |= {each.name: _reason(each) for each in verdict.evidence.unread}
    return "".join(f"\n  {name}: {text}" for name, text in sorted(lines.items()))


def _reason(machine: Unread) -> str:
    return machine.error.message.removeprefix(f"{machine.name}: ")


def _repaired(verdict: Verdict) -> Holding | None:
    """Return the machine with the latest restore or recovery that has not been dropped itself."""
    found = [each for each in verdict.holders if each.repair and each.name not in verdict.dropped]
    return max(found, key=lambda each: each.repair.at if each.repair else "", default=None)


def _cause_of_drop(verdict: Verdict) -> str:
    machine = _repaired(verdict)
    return f" by `kubeboot {machine.repair.command}` on {machine.name}" if machine and machine.repair else ""


def _bring_back(verdict: Verdict, otherwise: str) -> str:
    """Return the hint that makes the missing voters available. `otherwise` is the remedy without them."""
    unread = [each for each in verdict.evidence.unread if each.name in verdict.absent]
    unlisted = sorted({*verdict.absent} - {each.name for each in unread})
    steps = [
        f"on {each.name}, {each.missing.remedy}"
        for each in verdict.holders
        if each.missing and each.is_blocked
    ]
    if unread:
        steps.append(f"bring back {', '.join(each.name for each in unread)}")
        steps += (f"for {each.name}: {each.error.hint}" for each in unread[:1] if each.error.hint)
    if unlisted:
        steps.append(f"add {', '.join(unlisted)} to the inventory")
    return f"{'; '.join(steps)}; then {AGAIN}; if that is impossible, {otherwise}" if steps else otherwise


def _unread(verdict: Verdict, nodes: Sequence[str]) -> errors.KubebootError:
    unread = verdict.evidence.unread
    first, names = unread[0].error, ", ".join(each.name for each in unread)
    causes = "".join(f"\n  {each.name}: {_reason(each)}" for each in unread)
    fix = first.hint or f"start {names}, or correct the SSH login"
    if repaired := next((each for each in verdict.evidence.read if each.repair), None):
        peers = ", ".join(each.name for each in unread if each.role == repaired.role)
        others = ", ".join(each.name for each in unread if each.role != repaired.role)
        keep = f"keep {peers} switched off if the repair of etcd on {repaired.name} has dropped them"
        fix = f"bring back {others}; {keep}" if peers and others else fix
    if members := [*(each.name for each in verdict.evidence.read if each.past is not Past.EMPTY), *nodes]:
        return errors.Unreachable(
            f"the cluster of {shortened(members)} exists, but none of its API servers responds, and these "
            f"machines could not be read; nothing was changed{causes}",
            hint=f"{fix}; if they are lost for good, {RESTORE}",
            reason=_NO_CONTROL_PLANE,
        )
    if not isinstance(first, errors.Unreachable):
        return first
    return errors.Unreachable(
        f"these machines could not be read, and may belong to a cluster; nothing was changed{causes}",
        hint=f"{fix}; if a cluster's machines are lost for good, {RESTORE}; a new cluster needs all of "
        "the inventory's control planes and etcd machines",
        reason=first.reason,
        output=first.output,
    )


def survivor(verdict: Verdict) -> Holding:
    """Return the member with the newest data, on which a recovery loses the least."""
    voting = [each for each in verdict.lineage.current if each.name in verdict.voters]
    return max(voting or verdict.lineage.current, key=lambda each: each.data.known.entry if each.data else 0)


def _no_quorum(verdict: Verdict) -> errors.KubebootError:
    names, best = [each.name for each in verdict.lineage.current], survivor(verdict).name
    others = ", ".join(name for name in names if name != best)
    # A recovery refuses while the machine of a member responds, even with data from before it was dropped.
    answering = (each.name for each in verdict.lineage.dropped if each.may_run(ETCD))
    recover = "".join(f"run `{set_aside.COMMAND}` on {name}, " for name in answering)
    recover += f"run `sudo kubeboot etcd recover` on {best}, and then {AGAIN}"
    return errors.Unreachable(
        f"etcd has lost its quorum: {_count(names, verdict, 'left')}{UNCHANGED}{_describe(verdict, names)}",
        hint=_bring_back(verdict, f"switch off {others}, {recover}" if others else recover),
        reason=_NO_CONTROL_PLANE,
    )


def _lost(verdict: Verdict) -> errors.KubebootError:
    message = (
        "the cluster exists, but no machine that could be read has its current etcd data, and no empty etcd "
        f"is created{UNCHANGED}{_describe(verdict)}"
    )
    emptied, repaired = verdict.emptied, _repaired(verdict)
    remedy = f"{RESTORE} on empty control planes"
    if emptied:
        place = repaired if repaired in emptied and repaired else emptied[0]
        remedy = f"run `sudo kubeboot etcd snapshot restore latest` on {place.name}, or {remedy}"
    if running := next((each for each in emptied if each.programs[ETCD] is Program.RUNNING), None):
        remedy = (
            f"etcd still has the deleted files open, so do not restart it: run `sudo kubeboot etcd snapshot "
            f"save {_RESCUED}` on {running.name}, and then `sudo kubeboot etcd snapshot restore {_RESCUED}` "
            f"on {running.name}; if nothing can be saved, {remedy}"
        )
    if repaired and repaired.repair and verdict.absent:
        names = ", ".join(verdict.absent)
        hint = (
            f"keep {names} switched off unless they joined again after `kubeboot {repaired.repair.command}` "
            f"on {repaired.name} at {repaired.repair.at[:16]} UTC, which dropped all other members; {remedy}"
        )
    else:
        hint = _bring_back(verdict, remedy)
    if any(each.past is Past.SERVED for each in verdict.holders) and not verdict.absent:
        return errors.KubebootError(message, hint=hint, reason="KB_ETCD_DATA_MISSING")
    if verdict.holders and verdict.holders[0].role == "etcd" and not verdict.absent:
        hint = f"list the cluster's etcd machines in the inventory; if they are lost, {RESTORE}"
        return errors.Unreachable(message, hint=hint, reason="KB_ETCD_SILENT")
    return errors.Unreachable(message, hint=hint, reason=_NO_CONTROL_PLANE)


def _unfinished(verdict: Verdict) -> errors.KubebootError | None:
    """The repair must be finished or abandoned before one of two clusters can be chosen."""
    error, serving = verdict.evidence.unfinished, serving_sides(verdict)
    if error is None or len(serving) < 2:
        return error
    message = f"{_describe_split(serving)}; {error.message}"
    return errors.Occupied(message, hint=error.hint, reason=error.reason, host=error.host)


def serving_sides(verdict: Verdict) -> list[Side]:
    """Return the clusters that accept writes."""
    return [side for side in verdict.sides if side.serves and not all(map(_is_closed, side.machines))]


def _is_closed(machine: Holding) -> bool:
    """Until its point of no return, the member of a repair serves no API server."""
    error = machine.unfinished
    return isinstance(error, RepairUnfinished) and error.repair.stage is not Stage.FINAL


def _describe_split(serving: Sequence[Side]) -> str:
    places = ", and ".join(f"one on {', '.join(side.names)}" for side in serving)
    count = "two" if len(serving) == 2 else len(serving)
    return f"{count} clusters serve, and each accepts writes that no other has: {places}"


def _disputed(verdict: Verdict) -> errors.KubebootError:
    serving = serving_sides(verdict)
    if len(serving) > 1:
        message = _describe_split(serving)
    else:
        state = f"the one on {', '.join(serving[0].names)} serves" if serving else "none serves"
        message = f"the machines hold different etcd clusters, of which {state}"
    choices = [side for side in verdict.sides if not _is_leftover(side, verdict)]
    return errors.Occupied(
        f"{message}{UNCHANGED}{''.join(_sides(verdict.holders))}",
        hint="; ".join(_keep(side, verdict) for side in choices),
        reason="KB_ETCD_DISPUTED",
    )


def _is_leftover(side: Side, verdict: Verdict) -> bool:
    """Return whether keeping a side would trade a working cluster for a minority.

    A single member is no proof of a working cluster unless it was restored: it may have started empty.
    """
    unread = sum(any(m.is_listed_as(voter) for m in verdict.evidence.unread) for voter in side.known.voters)
    if side.serves or side.is_majority(side.machines, unread):
        return False
    return any(each.repaired_at or len(each.known.voters) > 1 for each in verdict.sides if each.serves)


def _keep(side: Side, verdict: Verdict) -> str:
    """Return how to keep one side. Clients that have seen a higher revision wait for it without an error."""
    others = [each for each in verdict.sides if each != side]
    names = (name for each in others for name in each.names)
    commands = ", ".join(f"run `{set_aside.COMMAND}` on {name}" for name in names)
    hint = f"to keep {', '.join(side.names)}, {commands}, and then {AGAIN}"
    if any(each.repaired_at > side.repaired_at for each in others):
        hint += (
            ", and finally run `kubeboot os reboot --no-drain`, because programs that have used the other "
            "cluster miss changes until they restart"
        )
    return hint


def _sides(machines: Iterable[Holding]) -> Iterator[str]:
    for each in machines:
        if data := each.data:
            members = ", ".join(sorted(member.label for member in data.known.members)) or "unknown"
            repair = (
                f"; `{each.repair.command}` ran there at {each.repair.at[:16]} UTC" if each.repair else ""
            )
            yield (
                f"\n  {each.name}: etcd cluster {int(data.cluster_id or 0):x}, log entry {data.known.entry}, "
                f"members {members}{repair}"
            )


def damaged_member(machine: Holding) -> errors.KubebootError:
    """Return the report on a member that cannot start with its data, in a cluster that has a quorum."""
    return errors.KubebootError(
        f"{machine.name} needs a new etcd member: {machine.absence}",
        hint="run `kubeboot up`, which sets the data aside and copies it from the other members",
    )


def may_have_keys(verdict: Verdict) -> list[str]:
    """Return the unread machines that may have the missing keys, and are safe to switch on."""
    roles = {each.role for each in verdict.evidence.read if each.name in verdict.keys.missing}
    outsiders = [each for each, _ in unread_outsiders(verdict)]
    return [each.name for each in verdict.evidence.unread if each.role in roles and each not in outsiders]


def missing_keys(missing: Mapping[str, Sequence[str]], unread: Sequence[str] = ()) -> errors.KubebootError:
    """Return the error for shared keys that no machine has. `missing` are their paths, by machine."""
    paths = sorted({path for each in missing.values() for path in each})
    message = (
        f"{', '.join(paths)} {'is' if len(paths) == 1 else 'are'} missing on {', '.join(missing)}, and no "
        "other machine that was read has a copy; no new key is created, and nothing was changed"
    )
    hint = f"copy the files back to {next(iter(missing))} from a backup, or from where you keep them offline"
    hint += f", or bring back {', '.join(unread)}" if unread else ""
    hint += "; then run the same command again"
    if any(path.endswith("ca.key") for path in paths):
        return errors.ConfigInvalid(message, hint=hint, reason="KB_CA_KEY_MISSING")
    return errors.KubebootError(message, hint=hint, reason="KB_PKI")


def risk(verdict: Verdict) -> str:
    """Return what may go wrong if the stopped majority is started without the members in `doubts`."""
    return (
        f"the etcd data of {', '.join(verdict.doubts)} cannot be read; if a snapshot was restored or etcd "
        "was recovered there, starting the other members brings back outdated data as a second cluster"
    )


def unconfirmed(verdict: Verdict) -> errors.Unreachable:
    """Return the error for a `risk` that nobody has accepted."""
    names = ",".join(verdict.doubts)
    confirm = f"make sure that nobody has done so, and add `--start-without {arg(names)}`"
    return errors.Unreachable(
        f"etcd is stopped, and {risk(verdict)}; nothing was changed"
        f"{_describe(verdict, [each.name for each in verdict.lineage.current])}",
        hint=_bring_back(verdict, confirm),
        reason="KB_ETCD_UNREAD",
    )


def dropped_member(verdict: Verdict, name: str) -> errors.Occupied:
    """Return the error for a machine that still has the data of a former member."""
    is_running = any(m.name == name and m.programs.get(ETCD) is Program.RUNNING for m in verdict.holders)
    state = (
        "its etcd runs with the former data, but has no quorum" if is_running else "its etcd is not started"
    )
    return errors.Occupied(
        f"{name} is not a member of etcd, because it was dropped{_cause_of_drop(verdict)}; {state}",
        hint=f"run `{set_aside.COMMAND}` on {name}, which keeps its data, and then {AGAIN}",
        reason="KB_ETCD_REMOVED",
    )


def unread_outsiders(verdict: Verdict) -> Iterator[tuple[Unread, str]]:
    """Yield each unread machine that a restore or recovery may have dropped, and a hint to keep it off."""
    known, role = verdict.lineage.known, verdict.holders[0].role if verdict.holders else None
    revisions = (each.data.revision for each in verdict.lineage.current if each.data)
    was_repaired = _repaired(verdict) or max(revisions, default=0) >= UNSEEN_REVISIONS
    for each in verdict.evidence.unread if known.members and was_repaired else ():
        if each.role == role and not any(map(each.is_listed_as, known.members)):
            hint = (
                f"keep {each.name} switched off, because its etcd member was dropped"
                f"{_cause_of_drop(verdict)}; take it out of the inventory and run `kubeboot up --yes`, "
                "and reinstall it once you no longer need the data on its disk"
            )
            yield each, hint
