"""Turns what all control planes and etcd machines hold into the cluster's state. This is a pure function."""

from __future__ import annotations

import dataclasses
import enum
from collections.abc import Sequence

from kubeboot.base import errors
from kubeboot.cluster.machine import unfinished_repair
from kubeboot.cluster.state import current_data, lost_keys
from kubeboot.cluster.state.current_data import Lineage, Side
from kubeboot.cluster.state.holding import API_SERVER, ETCD, Holding, Listed, Past, Program
from kubeboot.cluster.state.key_usage import Usage
from kubeboot.cluster.state.lost_keys import LostKeys
from kubeboot.components.etcd import local_member, stored_members
from kubeboot.kube.etcd.etcd_api import Member
from kubeboot.kube.etcd.etcd_snapshot import Unsettled


@dataclasses.dataclass(frozen=True, kw_only=True)
class Unread(Listed):
    """A machine that could not be read. It may hold anything."""

    error: errors.KubebootError


@dataclasses.dataclass(frozen=True)
class Evidence:
    """All control planes and etcd machines of an inventory."""

    read: tuple[Holding, ...] = ()
    unread: tuple[Unread, ...] = ()
    has_quorum: bool = False
    """Whether an API server is ready, or an etcd member has a leader."""
    usage: Usage = dataclasses.field(default_factory=Usage)

    @property
    def has_served(self) -> bool:
        """Whether a control plane that was read has served a cluster."""
        return any(each.role == "control_plane" and each.past is Past.SERVED for each in self.read)

    @property
    def unfinished(self) -> errors.Occupied | None:
        """The refusal for an interrupted repair or restore. Machines can join a running cluster.

        A quorum of etcd is not enough: the first control plane would create new keys for the restored data.
        """
        can_join = self.has_quorum and (self.has_served or bool(self.unread))
        found = (self._advise(each, each.unfinished) for each in self.read if each.unfinished)
        return next((e for e in found if not can_join or unfinished_repair.holds_manifests(e)), None)

    def _advise(self, repairer: Holding, error: errors.Occupied) -> errors.Occupied:
        running = (each for each in self.read if each.programs.get(ETCD) is Program.RUNNING)
        others = (m for m in running if m is not repairer and not (m.data and m.data.is_removed))
        return unfinished_repair.with_returned(error, (each.name for each in others))


class State(enum.Enum):
    """The state of a cluster, with the way forward."""

    NEW = enum.auto()
    """No control plane has served a cluster. One can be created, or its creation can be resumed."""
    UNREAD = enum.auto()
    """Only a machine that could not be read may be a control plane of a cluster."""
    UNFINISHED = enum.auto()
    """A repair or restore was interrupted, and must be finished. Until then, machines only look damaged."""
    RUNNING = enum.auto()
    """etcd has a quorum, or is the user's own. Machines that are down can be repaired."""
    STOPPED = enum.auto()
    """A majority of etcd's members can be started."""
    NO_QUORUM = enum.auto()
    """Only a minority has the data. Unless more members return, only `etcd recover` helps."""
    LOST = enum.auto()
    """No machine that was read has the data. Unless one returns, only a restore helps."""
    DISPUTED = enum.auto()
    """The machines hold different clusters, and only the operator can decide between them.

    A restore or recovery decides too, unless the members that it has dropped serve again.
    """


@dataclasses.dataclass(frozen=True)
class Verdict:
    """The cluster's state, and each machine's part in it."""

    state: State
    evidence: Evidence
    holders: tuple[Holding, ...] = ()
    """The machines that were read, and whose role includes etcd."""
    lineage: Lineage = dataclasses.field(default_factory=Lineage)
    voters: tuple[str, ...] = ()
    """The machine of each voting member, or the member's own name if the inventory lacks that machine."""
    keys: LostKeys = dataclasses.field(default_factory=LostKeys)

    @property
    def sides(self) -> tuple[Side, ...]:
        """The clusters whose data the machines hold."""
        return tuple(current_data.divide(self.holders))

    @property
    def dropped(self) -> frozenset[str]:
        """The machines whose data belongs to a former member. They must not be started."""
        return frozenset(each.name for each in self.lineage.dropped)

    @property
    def startable(self) -> tuple[Holding, ...]:
        """The machines that can run again what they ran before."""
        served = (each for each in self.evidence.read if each.past is Past.SERVED)
        return tuple(each for each in served if each in self.lineage.current or each not in self.holders)

    @property
    def emptied(self) -> tuple[Holding, ...]:
        """The machines whose data is lost or damaged, and that can get it from a quorum."""
        used = (each for each in self.holders if each.past in (Past.SERVED, Past.CREATING))
        return tuple(each for each in used if not (each.data or each.is_blocked))

    @property
    def down(self) -> frozenset[str]:
        """The machines that cannot become healthy before they have been repaired."""
        stopped = (each for each in self.evidence.read if each.past is not Past.EMPTY and each.is_down)
        return frozenset(each.name for each in (*stopped, *self.emptied))

    @property
    def lacks_identity(self) -> bool:
        """Whether a machine has data, but not the files by which an update would know it as a member."""
        return any(
            not each.is_claimed
            or (each.role == "etcd" and (not each.settings or each.name in self.keys.copies))
            for each in self.lineage.current
        )

    @property
    def absent(self) -> tuple[str, ...]:
        """The voters that are not in the inventory, or could not be read."""
        return tuple(name for name in self.voters if all(each.name != name for each in self.holders))

    @property
    def doubts(self) -> tuple[str, ...]:
        """The members whose data may be that of a restore which has dropped the stopped majority."""
        if self.state is not State.STOPPED:
            return ()
        is_dated = all(each.configured_at for each in self.lineage.current)
        lost = () if is_dated else (each.name for each in self.holders if each.repair and not each.data)
        return (*self.absent, *lost)

    def is_majority(self, names: Sequence[str]) -> bool:
        """Return whether the members on these machines are a quorum, or none is needed."""
        return not self.voters or 2 * sum(name in names for name in self.voters) > len(self.voters)

    @property
    def may_respond(self) -> bool:
        """Whether an API server may become ready without a repair."""
        alive = [each for each in self.evidence.read if each.name not in self.dropped]
        members = (*(each.name for each in alive if each.may_run(ETCD)), *self.absent)
        return self.is_majority(members) and any(each.may_run(API_SERVER) for each in alive)


def decide(evidence: Evidence) -> Verdict:
    """Return the cluster's state."""
    evidence = _complete(evidence)
    machines: tuple[Listed, ...] = (*evidence.read, *evidence.unread)
    planes = [each for each in evidence.read if each.role == "control_plane"]
    role = "etcd" if any(each.role == "etcd" for each in machines) else "control_plane"
    is_users = role != "etcd" and any(each.external for each in planes)
    holders = () if is_users else tuple(each for each in evidence.read if each.role == role)
    if evidence.unfinished:
        return Verdict(State.UNFINISHED, evidence, holders)
    found = current_data.trace(holders)
    if found is None or any(side.serves for side in current_data.divide(found.dropped)):
        return Verdict(State.DISPUTED, evidence, holders)
    unread = () if is_users else tuple(each for each in evidence.unread if each.role == role)
    verdict = Verdict(State.RUNNING, evidence, holders, found, _find_voters(found, holders, unread))
    servers = (*verdict.startable, *(each for each in verdict.emptied if each.past is Past.SERVED))
    keys = lost_keys.find(servers, found.dropped, evidence.usage)
    return dataclasses.replace(verdict, state=_find_state(verdict, is_users=is_users), keys=keys)


def _complete(evidence: Evidence) -> Evidence:
    """Judge each machine's data as far as that depends on the others.

    A member that conflicts with the leader cannot start for as long as that leads. One whose API alone could
    be read counts as unread if it matters which members it has removed.
    """
    held = [each.data for each in evidence.read if each.data]
    read, unread = [], [*evidence.unread]
    for each in evidence.read:
        if not each.data or (each.damage and evidence.has_quorum):
            read.append(dataclasses.replace(each, data=None))
        elif data := stored_members.with_removed(each.data, held):
            read.append(dataclasses.replace(each, data=data))
        else:
            listed = {field.name: getattr(each, field.name) for field in dataclasses.fields(Listed)}
            unread.append(Unread(**listed, error=Unsettled(local_member.database_path(each.data_dir))))
    return dataclasses.replace(evidence, read=tuple(read), unread=tuple(unread))


def _find_state(verdict: Verdict, *, is_users: bool) -> State:
    evidence, current = verdict.evidence, [each.name for each in verdict.lineage.current]
    if not evidence.has_served and (not current or verdict.is_majority(current)):
        return State.UNREAD if evidence.unread else State.NEW
    if is_users:
        return State.RUNNING
    if evidence.has_quorum:
        # A member keeps running for a while after its files were deleted.
        has_others = bool(verdict.absent) and not any(each.repair for each in verdict.holders)
        is_doomed = not (current or has_others) and all(m.missing or m.damage for m in verdict.holders)
        return State.LOST if is_doomed or (verdict.dropped and not current) else State.RUNNING
    if not current:
        return State.LOST
    return State.STOPPED if verdict.is_majority(current) else State.NO_QUORUM


def _find_voters(found: Lineage, holders: Sequence[Holding], unread: Sequence[Unread]) -> tuple[str, ...]:
    """Without a member list, every machine that may have been a member counts as one."""
    used = [each for each in holders if each.past is not Past.EMPTY]
    if not found.known.members:
        return tuple(each.name for each in (*used, *unread) if each not in found.dropped)

    def machine_of(member: Member) -> str:
        candidates = (
            *(each for each in found.current if each.data and each.data.id == member.id),
            *(
                each
                for each in (*holders, *unread)
                if each.has_address_of(member) and each not in found.current
            ),
            *(each for each in (*used, *unread) if each.is_listed_as(member) and each not in found.current),
        )
        return candidates[0].name if candidates else member.label

    return tuple(sorted(map(machine_of, found.known.voters)))
