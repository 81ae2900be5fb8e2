"""Decides which machines hold the cluster's current etcd data, and which were dropped from it.

Member lists may differ because one of them lags. Otherwise the machines disagree, and only a journalled
restore or recovery decides between them. IDs alone prove nothing: etcd derives those of a first member from
its URL, so one that has started without its data has the same IDs again, and lists only itself.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Sequence

from kubeboot.cluster.state.holding import ETCD, Holding, Program
from kubeboot.components.etcd.stored_members import StoredMembers
from kubeboot.kube.etcd.etcd_snapshot import Membership


@dataclasses.dataclass(frozen=True)
class Lineage:
    """The machines that have data. `known` is the newest member list of the `current` ones."""

    current: tuple[Holding, ...] = ()
    dropped: tuple[Holding, ...] = ()
    known: Membership = dataclasses.field(default_factory=Membership)


@dataclasses.dataclass(frozen=True)
class Side:
    """The machines that hold the data of one etcd cluster, and the newest member list among them."""

    machines: tuple[Holding, ...]
    known: Membership

    @property
    def names(self) -> tuple[str, ...]:
        return tuple(each.name for each in self.machines)

    @property
    def serves(self) -> bool:
        """Whether it has a quorum now. A running majority counts, because it may be electing its leader."""
        running = [each for each in self.machines if each.programs.get(ETCD) is Program.RUNNING]
        return any(each.has_leader for each in running) or self.is_majority(running)

    @property
    def repaired_at(self) -> str:
        """The time of the restore or recovery from which its data comes, or ""."""
        repairs = (each.repair for each in self.machines if each.repair)
        return max((each.at for each in repairs if each.has_restored_data), default="")

    def is_majority(self, machines: Sequence[Holding], others: int = 0) -> bool:
        """Return whether these of its machines, and a number of other voters, are a quorum."""
        ids = {each.data.id for each in machines if each.data}
        return 2 * (sum(member.id in ids for member in self.known.voters) + others) > len(self.known.voters)


def divide(machines: Sequence[Holding]) -> Iterator[Side]:
    """Group the machines that have data by their clusters, regardless of any journal."""
    rest = {each.name: each.data for each in machines if each.data}
    while rest:
        first = max(rest, key=lambda name: rest[name].known.entry)
        newest = rest[first]
        names = {
            first,
            *(n for n, data in rest.items() if data.id in newest.known.ids and _lags(data, newest)),
        }
        yield Side(tuple(each for each in machines if each.name in names), newest.known)
        rest = {name: data for name, data in rest.items() if name not in names}


def trace(machines: Sequence[Holding]) -> Lineage | None:
    """Return the lineage of the machines that run etcd, or None if they disagree."""
    held = {each.name: each.data for each in machines if each.data}
    serving = {name for side in divide(machines) if side.serves for name in side.names}
    idle = (each for each in machines if each.data and each.name not in serving)
    outdated = tuple(each for each in idle if _predates_lost_repair(each, machines))
    rest = [each for each in machines if each.data and each not in outdated]
    for newest in sorted((held[each.name] for each in rest), key=lambda data: -data.known.entry):
        if not newest.known.members:
            continue
        side = tuple(m for m in rest if held[m.name].id in newest.known.ids and _lags(held[m.name], newest))
        others = tuple(each for each in rest if each not in side)
        removed = [held[each.name] for each in others if not any(_has_dropped(one, each) for one in side)]
        if all(_lags(each, newest) for each in removed) and not _have_quorum(removed):
            return Lineage(side, (*outdated, *others), newest.known)
    is_unlisted = not any(held[each.name].known.members for each in rest)
    is_one_cluster = len({held[each.name].cluster_id for each in rest}) <= 1
    return Lineage(tuple(rest), outdated) if is_unlisted and is_one_cluster else None


def _lags(data: StoredMembers, newest: StoredMembers) -> bool:
    """Return whether the data is the newest, or an earlier state of it."""
    own, known = data.known, newest.known
    is_alone = [member.id for member in own.voters] == [data.id]
    has_missed_own_vote = is_alone and not {member.id for member in known.voters} <= own.ids
    return (
        data.cluster_id == newest.cluster_id
        and own.ids | {data.id} <= known.ids | known.removed
        and own.removed <= known.removed
        and not has_missed_own_vote
    )


def _have_quorum(removed: Sequence[StoredMembers]) -> bool:
    """An ordinary removal needs a majority, so a majority cannot have missed it."""
    for data in removed:
        agreeing = {each.id for each in removed if each.known.ids == data.known.ids}
        if 2 * sum(member.id in agreeing for member in data.known.voters) > len(data.known.voters):
            return True
    return False


def _has_dropped(repaired: Holding, other: Holding) -> bool:
    """Return whether a restore or recovery on one machine has dropped the other, as their data shows."""
    repair, data, old = repaired.repair, repaired.data, other.data
    if not (repair and data and old):
        return False
    if old.known.members and not any(m.id == data.id or repaired.is_listed_as(m) for m in old.known.members):
        return False  # The other one has dropped this machine too, or has never known it.
    if old.cluster_id != data.cluster_id:
        return repair.has_restored_data
    # Versions before 1.4 gave the same IDs to each restore of one snapshot.
    is_restored_again = repair.has_restored_data and "" < other.configured_at < repair.at
    return old.id in data.known.removed or (is_restored_again and old.id not in data.known.ids)


def _predates_lost_repair(machine: Holding, machines: Sequence[Holding]) -> bool:
    """Return whether a machine has not been set up since a repair on another one, which has lost its data."""
    repairs = (each.repair for each in machines if each.repair and not each.data)
    return any("" < machine.configured_at < repair.at for repair in repairs if not repair.has_rejoined)
