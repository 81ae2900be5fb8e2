"""`kubeboot etcd status`: each member's state, and how many members etcd can lose."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from kubeboot.base import unknown
from kubeboot.cluster.etcd import local
from kubeboot.components.etcd import data
from kubeboot.host.api import HostView
from kubeboot.host.local import LocalView
from kubeboot.kube.etcd import etcd_usage
from kubeboot.kube.etcd.etcd_api import EtcdUnavailable, Member
from kubeboot.kube.etcd.etcd_client import Client
from kubeboot.kube.etcd.etcd_usage import SpaceUsage
from kubeboot.operations.etcd import space


@dataclasses.dataclass(frozen=True)
class MemberStatus:
    """One member. `problem`: why it is not healthy; fields that it did not report are 0 or empty."""

    name: str
    id: str
    endpoint: str
    learner: bool
    problem: str | None = None
    leader: bool = False
    version: str = ""
    db_size: int = 0
    db_in_use: int = 0
    db_quota: int = 0
    raft_term: int = 0
    raft_index: int = 0
    raft_applied: int = 0
    alarms: tuple[str, ...] = ()

    @property
    def is_nearly_full(self) -> bool:
        """Return whether the member's database has used most or all of its quota."""
        is_full = any("NOSPACE" in alarm for alarm in self.alarms)
        return is_full or self.db_size > etcd_usage.NEARLY_FULL * (self.db_quota or etcd_usage.DEFAULT_QUOTA)


@dataclasses.dataclass(frozen=True)
class EtcdStatus:
    """The status of all etcd members."""

    members: tuple[MemberStatus, ...]
    usage: SpaceUsage | None = None
    """What uses the space in the database. It is measured only if little space is left."""
    room_hint: str = ""
    """The commands that free space in that case."""

    @property
    def voters(self) -> int:
        """The number of voting members."""
        return sum(not member.learner for member in self.members)

    @property
    def quorum(self) -> int:
        """The number of voting members that must be healthy."""
        return self.voters // 2 + 1

    @property
    def tolerated_losses(self) -> int:
        """How many more voters etcd can lose; below 0 it has no quorum."""
        up = sum(not member.learner and member.problem is None for member in self.members)
        return up - self.quorum

    @property
    def leader(self) -> str | None:
        """The name of the leader."""
        return next((member.name for member in self.members if member.leader), None)

    @property
    def healthy(self) -> bool:
        """Return whether every member responds and has a leader, and none has an alarm."""
        return all(member.problem is None and not member.alarms for member in self.members)


def status() -> EtcdStatus:
    """Return the status of all members. Raise EtcdUnavailable if none responds."""
    host = LocalView()
    etcd, missing = local.connect(host), data.find_missing(host)
    if missing is None:
        return _with_usage(host, etcd, _with_quota(read_status(etcd), space.read_quota(host)))
    try:
        members = read_status(etcd).members
    except EtcdUnavailable as error:
        raise EtcdUnavailable(missing.message, hint=missing.hint, reason=missing.reason) from error
    own = local.find_local_member(host).name
    problem = f"{missing.message}; {missing.hint}"
    return EtcdStatus(
        tuple(dataclasses.replace(each, problem=problem) if each.name == own else each for each in members)
    )


def _with_quota(found: EtcdStatus, configured: int) -> EtcdStatus:
    """Fill in the local member's quota for members of etcd 3.5, which do not report theirs."""
    members = (
        dataclasses.replace(each, db_quota=each.db_quota or configured) if each.version else each
        for each in found.members
    )
    return dataclasses.replace(found, members=tuple(members))


def _with_usage(host: HostView, etcd: Client, found: EtcdStatus) -> EtcdStatus:
    if not any(member.is_nearly_full for member in found.members):
        return found
    advice = space.advise(host, local.find_local_member(host).address, len(found.members))
    usage = advice.read_usage(etcd.ask)
    alarmed = any(member.alarms for member in found.members)
    return dataclasses.replace(found, usage=usage, room_hint=advice.hint(usage, alarmed=alarmed))


def read_status(etcd: Client) -> EtcdStatus:
    """Request the status of every member in parallel."""
    members = etcd.stored_members()
    with ThreadPoolExecutor(len(members)) as pool:
        return EtcdStatus(tuple(pool.map(lambda member: _member(etcd, member), members)))


def _member(etcd: Client, member: Member) -> MemberStatus:
    endpoint = member.client_urls[0] if member.client_urls else ""
    status = MemberStatus(member.label, _hex(member.id), endpoint, member.learner)
    if not endpoint:
        return dataclasses.replace(status, problem="the member was never started")
    if isinstance(answer := unknown.attempt(lambda: etcd.status_of(member)), unknown.Unknown):
        return dataclasses.replace(status, problem=answer.why)
    return _with_answer(status, member, answer)


def _with_answer(status: MemberStatus, member: Member, answer: Mapping[str, Any]) -> MemberStatus:
    leader = str(answer.get("leader", "0"))
    numbers = {name: int(answer.get(name, 0)) for name in _NUMBERS}
    return dataclasses.replace(
        status,
        problem=None if leader != "0" else "the member has no leader",
        leader=leader == member.id,
        version=str(answer.get("version", "")),
        db_size=numbers["dbSize"],
        db_in_use=numbers["dbSizeInUse"],
        db_quota=numbers["dbSizeQuota"],
        raft_term=numbers["raftTerm"],
        raft_index=numbers["raftIndex"],
        raft_applied=numbers["raftAppliedIndex"],
        alarms=tuple(alarm for alarm in map(str, answer.get("errors") or ()) if "no leader" not in alarm),
    )


_NUMBERS = ("dbSize", "dbSizeInUse", "dbSizeQuota", "raftTerm", "raftIndex", "raftAppliedIndex")


def _hex(id: str) -> str:
    """Format a member ID as etcdctl does."""
    return f"{int(id):x}"
