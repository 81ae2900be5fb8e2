"""How far an unfinished `etcd recover` or `etcd snapshot restore` has come, as its machine shows it.

The point of no return is the moment at which etcd gets a manifest that lets API servers write to the new
data. Until then, the former data is complete, and no other member has heard of the repair.
"""

from __future__ import annotations

import enum

from kubeboot.components.etcd import local_member
from kubeboot.components.etcd.local_member import ETCD, REPAIR_DIR, LocalMember, Note
from kubeboot.host.api import HostView

FINAL_FILE = f"{REPAIR_DIR}/final"
"""Records the point of no return, because a resumed run removes the manifest again."""
UNDOING_FILE = f"{REPAIR_DIR}/undoing"
"""Both files contain the note, so that a leftover of another repair means nothing."""


class Stage(enum.Enum):
    """What can still be done with a repair."""

    REVERSIBLE = enum.auto()
    """It can be abandoned, or be finished if its guards still hold."""
    UNDOING = enum.auto()
    """It is being abandoned, and its new data may be incomplete."""
    FINAL = enum.auto()
    """The new data may have acknowledged writes, so it can only be finished."""


def read(host: HostView, note: Note) -> Stage:
    """Return the stage of the repair in `note`."""
    if host.read(UNDOING_FILE) == note.encode():
        return Stage.UNDOING
    member = local_member.find_member(host)
    if member and has_served(host, note, member) and _has_new_data(host, note, member):
        return Stage.FINAL
    return Stage.REVERSIBLE


def has_served(host: HostView, note: Note, member: LocalMember) -> bool:
    """Return whether an API server could ever write to the new data."""
    if host.read(FINAL_FILE) == note.encode():
        return True
    flags = local_member.manifest_flags(host.read(local_member.manifest_path(ETCD)))
    if not flags or not has_replaced_data(host, note, member):
        return False
    if "force-new-cluster" not in flags:
        return True
    # The API server of a control plane is stopped, but those that use a dedicated member are not.
    return not member.control_plane and not local_member.has_local_clients(flags, member.address)


def has_replaced_data(host: HostView, note: Note, member: LocalMember) -> bool:
    """Return whether the member's directory may no longer hold what it held before the repair."""
    if note.had_data:
        return host.stat(note.kept) is not None
    return all(map(host.stat, (local_member.parked_path(ETCD), f"{member.data_dir}/member")))


def _has_new_data(host: HostView, note: Note, member: LocalMember) -> bool:
    """A repair whose new data is lost or was set aside cannot be finished, and its undo drops nothing."""
    has_log = local_member.list_raft_files(host, member.data_dir, "wal")
    return bool((has_log and host.stat(member.database)) or host.stat(note.intermediate))
