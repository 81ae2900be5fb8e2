"""The etcd membership in a machine's own data, which can be read while its member is down."""

from __future__ import annotations

import contextlib
import dataclasses

from kubeboot.components.etcd import local_member
from kubeboot.host.api import HostView
from kubeboot.host.open_file import open_file
from kubeboot.kube.etcd import etcd_snapshot
from kubeboot.kube.etcd.etcd_snapshot import Membership


@dataclasses.dataclass(frozen=True)
class StoredMembers:
    """A member's ID and its cluster's, and the members that it knows.

    It knows none if its database is damaged, or was changed while it was read.
    """

    id: str
    cluster_id: str
    known: Membership = dataclasses.field(default_factory=Membership)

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
    ids = local_member.read_ids(host, data_dir)
    return StoredMembers(*ids, _read_membership(host, data_dir)) if ids.member else None


def has_data(host: HostView, data_dir: str) -> bool:
    """Return whether any data is left. A member that fails to start in an empty directory leaves none."""
    has_log = bool(local_member.list_raft_files(host, data_dir, "wal"))
    return has_log or bool(_read_membership(host, data_dir).members)


def _read_membership(host: HostView, data_dir: str) -> Membership:
    path = local_member.database_path(data_dir)
    if file := open_file(host, path):
        with contextlib.suppress(etcd_snapshot.InvalidDatabase):
            return etcd_snapshot.read_membership(file, path)
    return Membership()


def read_stored_members(host: HostView) -> StoredMembers | None:
    """Read the data directory in etcd's manifest. Return None unless it lists the members."""
    local = local_member.find_member(host)
    stored = read(host, local.data_dir) if local else None
    return stored if stored and stored.known.members else None
