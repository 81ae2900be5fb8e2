"""A copy of the directories that describe a machine's part in a cluster, for commands that change nothing.

Which of their files is read next mostly depends on the previous one, so batches alone would take a round trip
for each. The copy answers only what it is certain of. Everything else is read from the machine.
"""

from __future__ import annotations

import dataclasses
import hashlib
import posixpath
import stat
from collections.abc import Mapping

from kubeboot.base.paths import KUBELET_DIR, KUBELET_PKI_DIR, KUBERNETES_DIR, PKI_DIR
from kubeboot.config import containerd
from kubeboot.host.command import Result
from kubeboot.host.commands import ABSENT_STATUS, sh
from kubeboot.host.shell import read
from kubeboot.host.ssh import many

IDENTITY = (
    KUBERNETES_DIR,
    *(f"{KUBERNETES_DIR}/{name}" for name in ("etcd-data", "haproxy", "manifests", "pki")),
    *(f"{PKI_DIR}/{name}" for name in ("controller-manager", "etcd", "scheduler")),
    "/var/lib/kubeboot",
    KUBELET_PKI_DIR,
)
SETTINGS = (
    *(f"{KUBERNETES_DIR}/{name}" for name in ("admission", "audit", "authentication")),
    "/etc/cni/net.d",
    containerd.CONFIG_DIR,
    "/etc/systemd/system",
    *(f"/etc/systemd/system/{name}.service.d" for name in ("containerd", "kubelet")),
    "/usr/local/lib/kubeboot",
    KUBELET_DIR,
    f"{KUBELET_DIR}/config.yaml.d",
)
"""Only for the commands that examine whole machines. The same holds for the contents of key files."""
_WITHOUT_KEYS = ("!", "-name", "*.key", "!", "-name", "encryption*")
_TYPES = {b"f": stat.S_IFREG, b"d": stat.S_IFDIR, b"l": stat.S_IFLNK}
_ABSENT = Result(ABSENT_STATUS, b"", b"")


@dataclasses.dataclass(frozen=True)
class Directories:
    """The entries of each directory by name, as `read.STAT` prints them, and the small files by path."""

    entries: Mapping[str, Mapping[str, bytes]] = dataclasses.field(default_factory=dict)
    contents: Mapping[str, bytes] = dataclasses.field(default_factory=dict, repr=False)

    def answer(self, argv: tuple[str, ...]) -> Result | None:
        """Return the result that this command would have, if the copy shows it."""
        script, path = "".join(argv[2:3]), argv[-1]
        if script not in (read.READ, read.SHA256, read.STAT, read.LISTDIR) or path != posixpath.normpath(
            path
        ):
            return None
        directory, name = posixpath.split(path)
        if script == read.STAT:
            out = self.entries.get(directory, {}).get(name)
        elif script == read.LISTDIR:
            names = self.entries.get(path)
            out = None if names is None else "".join(f"{each}\0" for each in names).encode()
        else:
            out = self.contents.get(path)
            if out is not None and script == read.SHA256:
                out = hashlib.sha256(out).hexdigest().encode()
        if out is not None:
            return Result(0, out, b"")
        return _ABSENT if self._is_absent(path) else None

    def _is_absent(self, path: str) -> bool:
        directory, name = posixpath.split(path)
        if directory in self.entries:
            return name not in self.entries[directory]
        return bool(name) and self._is_absent(directory)


def wanted(*, is_thorough: bool) -> tuple[str, ...]:
    return (*IDENTITY, *SETTINGS) if is_thorough else IDENTITY


def commands(paths: tuple[str, ...], *, with_keys: bool) -> list[tuple[str, ...]]:
    """Return the commands that list these directories, and that read their small files."""
    small = ("-type", "f", "-size", "-256k", *(() if with_keys else _WITHOUT_KEYS))
    reader = sh("many", read.READ_MANY, many.FILE_SEPARATOR)
    return [
        sh("entries", read.FIND, " ".join(paths), "-H", "-printf", r"%p\0%y %m %U %G %s\0%l\0"),
        sh("contents", read.FIND, " ".join(paths), "-L", *small, "-exec", *reader, "{}", "+"),
    ]


def parse(paths: tuple[str, ...], listing: Result, contents: Result) -> Directories:
    """Return the copy. It is empty if a command has failed, for example because a file has just vanished."""
    if listing.status or contents.status:
        return Directories()
    entries: dict[str, dict[str, bytes]] = {path: {} for path in paths}
    fields = listing.out.split(b"\0")[:-1]
    try:
        for path, numbers, target in zip(fields[::3], fields[1::3], fields[2::3], strict=True):
            directory, name = posixpath.split(path.decode())
            kind, mode, rest = numbers.split(b" ", 2)
            entries[directory][name] = b"%x %s\n%s" % (_TYPES.get(kind, 0) | int(mode, 8), rest, target)
        return Directories(entries, many.parse_files(contents.out))
    except ValueError:
        return Directories()
