"""The etcd membership in a machine's own database, which can be read while its member is down."""

from __future__ import annotations

import dataclasses

from kubeboot.components.etcd import local_member
from kubeboot.components.etcd.local_member import LocalMember
from kubeboot.host.api import HostView
from kubeboot.host.open_file import open_file
from kubeboot.kube.etcd import etcd_snapshot
from kubeboot.kube.etcd.etcd_api import Member


@dataclasses.dataclass(frozen=True)
class StoredMembers:
    """The etcd membership as stored on this machine. `entry` is the last log entry in its data."""

    local: LocalMember
    id: str
    entry: int
    members: tuple[Member, ...]
    """All members as of that entry."""

    @property
    def others(self) -> frozenset[str]:
        """The addresses of the other voters."""
        voters = (member for member in self.members if member.id != self.id and not member.learner)
        return frozenset(local_member.host_of(member.peer_urls[0]) for member in voters)

    @property
    def is_removed(self) -> bool:
        """Whether the member has stored its own removal. It can also be removed without learning of it."""
        return bool(self.members) and all(member.id != self.id for member in self.members)


def read_stored_members(host: HostView) -> StoredMembers | None:
    """Read the membership from disk, even if etcd is down. Return None if there is no usable data."""
    local = local_member.find_member(host)
    member_id = local_member.read_member_id(host, local.data_dir) if local else ""
    file = open_file(host, local.database) if local and member_id else None
    if local is None or file is None:
        return None
    try:
        return StoredMembers(local, member_id, *etcd_snapshot.read_members(file, local.database))
    except etcd_snapshot.InvalidDatabase:
        return None
