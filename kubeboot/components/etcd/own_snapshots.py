"""The record of the snapshots that this machine has saved, which are the only ones that kubeboot deletes.

A name proves nothing: the directory may be shared with the user, with another cluster, and with a restored
copy whose machines have the same names. The record is not part of a backup, and `reset` removes it.
"""

from __future__ import annotations

import dataclasses
import itertools
import json
import posixpath
from collections.abc import Iterable

from kubeboot.config import versions
from kubeboot.engine import journal
from kubeboot.host.api import HostTarget, HostView
from kubeboot.kube.etcd.etcd_snapshot import CHECKSUM_SIZE

SCHEDULED = f"{journal.STATE_DIR}/scheduled-snapshots"
"""The timer's file names, one per line. Its script maintains them, because it runs without kubeboot."""
UPGRADES = f"{journal.STATE_DIR}/upgrade-snapshots.json"


def read_scheduled(host: HostView) -> frozenset[str]:
    """Return the names of the snapshots that this machine's timer has saved."""
    return frozenset((host.read(SCHEDULED) or b"").decode(errors="replace").split())


@dataclasses.dataclass(frozen=True)
class Entry:
    """A snapshot of an upgrade whose last version is `goal`, or of an adoption."""

    path: str
    checksum: str
    goal: str


@dataclasses.dataclass(frozen=True)
class UpgradeSnapshots:
    """The recorded snapshots that are unchanged, and all names in the directory for the next one."""

    directory: str
    own: tuple[Entry, ...]
    names: tuple[str, ...]

    def path(self, version: str) -> str:
        """Return the path for the snapshot before this version, which is never that of a foreign file."""
        own = {entry.path for entry in self.own}
        names = (f"before-{version}{f'-{number}' if number > 1 else ''}.db" for number in itertools.count(1))
        paths = (f"{self.directory}/{name}" for name in names)
        return next(path for path in paths if path in own or posixpath.basename(path) not in self.names)

    def obsolete(self, version: str) -> tuple[str, ...]:
        """Return the snapshots of earlier upgrades. A multi-minor upgrade keeps all of its own."""
        new = versions.parse(version)
        goals = {entry.path: versions.parse(entry.goal) for entry in self.own}
        return tuple(path for path, goal in goals.items() if new and (goal is None or goal < new))

    def describe(self, version: str) -> str:
        """Return the path of the next snapshot, and the files that are deleted once it is saved."""
        obsolete = ", ".join(self.obsolete(version))
        return self.path(version) + (f", then delete {obsolete}" if obsolete else "")


def read_upgrades(host: HostView) -> tuple[Entry, ...]:
    """Return the recorded snapshots whose files are unchanged. A damaged record proves nothing."""
    try:
        entries = [Entry(**fields) for fields in json.loads(host.read(UPGRADES) or b"[]")]
    except (ValueError, TypeError):
        return ()
    return tuple(entry for entry in entries if _checksum(host, entry.path) == entry.checksum)


def read(host: HostView, directory: str) -> UpgradeSnapshots:
    """Read the record and the directory."""
    return UpgradeSnapshots(directory, read_upgrades(host), host.listdir(directory))


def keep(host: HostTarget, verified: str, directory: str, version: str, goal: str) -> None:
    """Give a new snapshot its name, and delete the obsolete ones. The record is written first."""
    found = read(host, directory)
    new = Entry(found.path(version), _checksum(host, verified) or "", goal)
    _write(host, (*(entry for entry in found.own if entry != new), new))
    host.remove(new.path)
    host.rename(verified, new.path)
    for path in found.obsolete(version):
        host.remove(path)


def _write(host: HostTarget, entries: Iterable[Entry]) -> None:
    host.write(UPGRADES, json.dumps([dataclasses.asdict(entry) for entry in entries]).encode(), 0o600)


def _checksum(host: HostView, path: str) -> str | None:
    """Return the SHA-256 that etcd has appended to a snapshot, or None if there is no such file."""
    stat = host.stat(path)
    if stat is None or stat.kind != "file":
        return None
    return (host.read_part(path, max(stat.size - CHECKSUM_SIZE, 0), CHECKSUM_SIZE) or b"").hex()
