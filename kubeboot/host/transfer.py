"""Files that are sent to a machine: their temporary names, their sources, and the noted checksums."""

from __future__ import annotations

import dataclasses
import os
import re
from collections.abc import Callable, Iterable, Iterator

_TEMPORARY = re.compile(r"\.(.+)\.kubeboot-\w{8}")
_PART = re.compile(r"\.(.+)\.kubeboot-part-\w{8}")


def temporary_name(name: str, suffix: str) -> str:
    """Return a file's name before it is renamed: hidden, because the kubelet ignores hidden manifests."""
    return f".{name}.kubeboot-{suffix}"


def interrupted_write(name: str) -> str | None:
    """Return the file whose write was killed, if `name` is a temporary name, however often nested."""
    match = _TEMPORARY.fullmatch(name)
    return (interrupted_write(match[1]) or match[1]) if match else None


def partial_name(name: str, checksum: str) -> str:
    """A file's name while it is uploaded; an interrupted upload with the same SHA-256 resumes there."""
    return f".{name}.kubeboot-part-{checksum[:8]}"


def interrupted_upload(name: str) -> str | None:
    """Return the file whose upload was interrupted, if `name` is the name of one."""
    match = _PART.fullmatch(name)
    return match[1] if match else None


@dataclasses.dataclass(frozen=True)
class FileSlice:
    """A range of bytes in a file on the machine."""

    path: str
    offset: int
    size: int


@dataclasses.dataclass(frozen=True)
class DownloadedFile:
    """A file that the machine has downloaded and verified. It is removed once it has been read."""

    path: str


Part = bytes | FileSlice | DownloadedFile


@dataclasses.dataclass(frozen=True)
class AssembledOnMachine:
    """Content that the machine can assemble itself; others iterate over it."""

    parts: tuple[Part, ...]
    stream: Callable[[], Iterable[bytes]]

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.stream())


# Noted checksums of the binaries that kubeboot installed, so that a check need not read the files again.
#
# A note is valid while the file's device, inode, size, mtime and ctime are as they were when its bytes had
# been verified. Every write and every change of times sets the ctime to the clock. Only root can set the
# clock back or write to the disk directly, and root could replace sha256sum too.
#
# A ctime in whole seconds does not show a change in the second of the note, so such a file is always read.
# Some file systems store no more, and the `stat` of uutils before 0.7 prints no more.

CHECKSUMS_PATH = "/var/lib/kubeboot/sums"
"""The file with the notes: lines of checksum and state. A reset removes it with the journal's directory."""
STAT_FORMAT = "%d:%i %s %.9Y %.9Z %n"
"""A file's state as a format of `stat -c`."""


def noted_checksum(path: str, notes: str) -> str | None:
    """Return the noted checksum, if the file has not changed since."""
    try:
        with open(notes, encoding="utf-8") as lines:
            state = _state(path)
            checksums = [
                line.partition(" ")[0] for line in lines if line.partition(" ")[2].rstrip("\n") == state
            ]
    except OSError:
        return None
    is_precise = not state.split(" ")[3].endswith(".000000000")
    return checksums[-1] if checksums and is_precise else None


def note_checksum(path: str, sha256: str, notes: str) -> None:
    """Note the checksum of a file that was just verified, if kubeboot's directory exists."""
    if os.path.isdir(os.path.dirname(notes)):
        fd = os.open(notes, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
        with open(fd, "w", encoding="utf-8") as file:
            file.write(f"{sha256} {_state(path)}\n")


def _state(path: str) -> str:
    """Return a file's state in the format of `stat -c`."""
    status = os.lstat(path)
    times = (f"{ns // 10**9}.{ns % 10**9:09d}" for ns in (status.st_mtime_ns, status.st_ctime_ns))
    return f"{status.st_dev}:{status.st_ino} {status.st_size} {' '.join(times)} {path}"
