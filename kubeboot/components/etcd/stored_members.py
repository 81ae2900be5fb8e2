"""The etcd membership in a machine's own data, which can be read while its member is down.

The data is read, or it is damaged, or it is unknown. In the last case, the functions here raise
`etcd_snapshot.Unsettled`, so that nobody takes it for empty.
"""

from __future__ import annotations

import dataclasses
import threading
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor

from kubeboot.base import read_only
from kubeboot.components.etcd import live_database, live_member, local_member
from kubeboot.components.etcd.live_member import Answer
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.kube.etcd import etcd_snapshot
from kubeboot.kube.etcd.etcd_client import MemberClient
from kubeboot.kube.etcd.etcd_log import Ids
from kubeboot.kube.etcd.etcd_snapshot import BlankDatabase, InvalidDatabase, Membership, Unsettled


@dataclasses.dataclass(frozen=True)
class StoredMembers:
    """A member's ID and its cluster's, and the members that it knows.

    Unless it has `damage`, it knows none only if it has not applied the first entries of its log yet.
    """

    id: str
    cluster_id: str
    known: Membership = dataclasses.field(default_factory=Membership)
    revision: int = 0
    damage: str = ""
    """Why etcd cannot start with these files. The IDs are empty if the log is damaged."""
    is_live: bool = False
    """Whether the member has answered. It can do so for a while although its files are damaged."""
    knows_removed: bool = True
    """False if only the API could be read, which does not list the removed members; see `with_removed`."""

    @property
    def others(self) -> frozenset[str]:
        """The addresses of the other voters."""
        voters = (member for member in self.known.voters if member.id != self.id)
        return frozenset(local_member.host_of(member.peer_urls[0]) for member in voters)

    @property
    def is_removed(self) -> bool:
        """Whether the member has stored its own removal. It can also be removed without learning of it."""
        return bool(self.known.members) and self.id not in self.known.ids


def read(host: HostView, data_dir: str) -> StoredMembers | None:
    """Read a data directory. Return None if it has no write-ahead log, without which etcd has no identity."""
    stored = _read(host, data_dir)
    if stored is None or stored.is_live or stored.damage:
        return stored
    path, ids = local_member.database_path(data_dir), Ids(stored.id, stored.cluster_id)
    answers: list[Answer | None] = []

    def has_answered(_: object = None) -> bool:
        """A member whose file changes now has only been slow, so it is asked with more patience."""
        if not answers:
            answers.append(_ask(live_member.connect(host), ids, threading.Event()))
        return any(answers)

    revision = None
    try:
        revision = live_database.read(host, path, etcd_snapshot.revision_in, has_answered)
    except InvalidDatabase as error:
        return StoredMembers(*ids, damage=str(error))
    except Unsettled:
        if not has_answered():
            raise
    if answer := next(iter(answers), None):
        return dataclasses.replace(stored, revision=answer.revision, is_live=True)
    return dataclasses.replace(stored, revision=revision or 0)


def read_stored_members(host: HostView) -> StoredMembers | None:
    """Read the data directory in etcd's manifest. Return None unless it lists the members."""
    local = local_member.find_member(host)
    stored = _read(host, local.data_dir) if local else None
    return stored if stored and stored.id and stored.known.members else None


def has_data(host: HostView, data_dir: str) -> bool:
    """Return whether any data is left. A member that fails to start in an empty directory leaves none."""
    if local_member.list_raft_files(host, data_dir, "wal"):
        return True
    try:
        known = live_database.read(host, local_member.database_path(data_dir), etcd_snapshot.read_membership)
    except InvalidDatabase as error:
        return not isinstance(error, BlankDatabase)
    return bool(known and known.members)


def read_version(host: HostView, data_dir: str) -> str:
    """Return the version of a member's data, such as `3.6.0`. It is empty if that is missing or damaged."""
    path = local_member.database_path(data_dir)
    batch_reads.prefetch(host, *live_member.first_reads(host), *live_database.first_reads(host, path))
    client = live_member.connect(host)
    if version := live_member.ask(client, MemberClient.cluster_version):
        return version
    try:
        return live_database.read(host, path, etcd_snapshot.read_cluster_version) or ""
    except InvalidDatabase:
        return ""
    except Unsettled:
        if version := live_member.ask(client, MemberClient.cluster_version, lambda: True):
            return version
        raise


def with_removed(data: StoredMembers, others: Iterable[StoredMembers]) -> StoredMembers | None:
    """Complete data that lacks the removed members from that of the other machines.

    Return None if one of those has a member that this one does not list: it may have been removed, or else
    this machine has never known it.
    """
    if data.knows_removed:
        return data
    same = [each for each in others if each.cluster_id == data.cluster_id]
    if any(not each.known.ids | {each.id} <= data.known.ids for each in same):
        return None
    removed = frozenset(id for each in same for id in each.known.removed) - data.known.ids
    return dataclasses.replace(data, known=dataclasses.replace(data.known, removed=removed))


def _read(host: HostView, data_dir: str) -> StoredMembers | None:
    path = local_member.database_path(data_dir)
    batch_reads.prefetch(
        host,
        lambda: local_member.read_ids(host, data_dir),
        *live_member.first_reads(host),
        *live_database.first_reads(host, path),
    )
    if not (logs := local_member.list_raft_files(host, data_dir, "wal")):
        return None
    if not (ids := local_member.read_ids(host, data_dir)).member:
        with read_only.afresh():
            ids = local_member.read_ids(host, data_dir)
    is_read = threading.Event()
    if client := live_member.connect(host):
        with ThreadPoolExecutor(1, thread_name_prefix="member") as pool:
            stored = _combine(host, path, ids, pool.submit(_ask, client, ids, is_read).result, is_read)
    else:
        stored = _combine(host, path, ids, lambda: None, is_read)
    if ids.member:
        return stored
    return dataclasses.replace(stored, damage=stored.damage or f"{logs[-1]} is not a write-ahead log of etcd")


def _ask(client: MemberClient | None, ids: Ids, is_read: threading.Event) -> Answer | None:
    """A process whose files were exchanged says nothing about the new ones."""
    answer = live_member.ask(client, live_member.read_state, lambda: not is_read.is_set())
    return answer if answer and answer.members and answer.ids == ids else None


def _combine(
    host: HostView, path: str, ids: Ids, ask: Callable[[], Answer | None], is_read: threading.Event
) -> StoredMembers:
    """Prefer the member's answer. The file adds the removed members, and shows damage.

    Those change only together with the members, so any state of the file with the same members will do.
    """

    def is_confirmed(known: Membership) -> bool:
        return (answer := ask()) is not None and known.ids == {each.id for each in answer.members}

    try:
        known = live_database.read(host, path, etcd_snapshot.read_membership, is_confirmed)
        damage = "" if known else f"{path} is missing"
    except InvalidDatabase as error:
        known, damage = None, str(error)
    except Unsettled:
        if ask() is None:
            raise
        known, damage = None, ""
    is_read.set()
    if (answer := ask()) is None:
        return StoredMembers(*ids, known or Membership(), damage=damage)
    removed = known.removed if known and is_confirmed(known) else None
    live = Membership(answer.entry, answer.members, removed or frozenset())
    return StoredMembers(*ids, live, answer.revision, damage, is_live=True, knows_removed=removed is not None)
