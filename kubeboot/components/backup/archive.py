"""The tar archive inside a backup. The script of scheduled snapshots writes the same members."""

from __future__ import annotations

import dataclasses
import json
import os
import tarfile
import time
from collections.abc import Iterable, Iterator, Mapping
from typing import IO

import kubeboot
from kubeboot.base.tar_headers import CheckedHeader

FORMAT = 1
MANIFEST = "backup.json"
SNAPSHOT = "etcd.db"
FILES = "files"
"""The directory that holds a control plane's files, each under its absolute path."""
MAX_FILE_BYTES = 4 << 20
_EFFECTIVE_MODES = "effectiveModes"
"""Without this field, the directories' modes are unknown, so only the owner gets access to the files."""
_CHUNK = 1 << 20


@dataclasses.dataclass(frozen=True)
class SavedFile:
    """A file of a control plane. `mode` grants others nothing if the file's directories kept them out."""

    data: bytes = dataclasses.field(repr=False)
    mode: int = 0o600


@dataclasses.dataclass(frozen=True)
class Archive:
    """The members of an archive. `files` is keyed by absolute path."""

    machine: str
    files: Mapping[str, SavedFile]
    snapshot: IO[bytes] | None = None
    created: float = dataclasses.field(default_factory=time.time)
    kubeboot_version: str = kubeboot.__version__


def manifest(machine: str) -> str:
    """Return the content of backup.json. Its modification time is the time of the backup."""
    fields = {"format": FORMAT, "kubebootVersion": kubeboot.__version__, "machine": machine}
    return json.dumps({**fields, _EFFECTIVE_MODES: True})


def size_of(file: IO[bytes]) -> int:
    """Return the size of an open file."""
    return file.seek(0, os.SEEK_END)


def read_chunks(file: IO[bytes]) -> Iterator[bytes]:
    """Yield the whole content of an open file."""
    file.seek(0)
    yield from iter(lambda: file.read(_CHUNK), b"")


def write(archive: Archive) -> Iterator[bytes]:
    """Yield the archive as a stream."""

    def member(name: str, size: int, mode: int, chunks: Iterable[bytes]) -> Iterator[bytes]:
        info = tarfile.TarInfo(name)
        info.size, info.mode, info.mtime = size, mode, int(archive.created)
        yield info.tobuf()
        yield from chunks
        yield bytes(-size % tarfile.BLOCKSIZE)

    files = {f"{FILES}{path}": file for path, file in archive.files.items()}
    for name, file in {MANIFEST: SavedFile(manifest(archive.machine).encode()), **files}.items():
        yield from member(name, len(file.data), file.mode, (file.data,))
    if archive.snapshot is not None:
        yield from member(SNAPSHOT, size_of(archive.snapshot), 0o600, read_chunks(archive.snapshot))
    yield bytes(2 * tarfile.BLOCKSIZE)


def read(file: IO[bytes]) -> Archive:
    """Read an archive and leave its snapshot in the file. Raise ValueError if it cannot be read."""
    file.seek(0)
    try:
        tar = tarfile.TarFile(fileobj=file, tarinfo=CheckedHeader)
        members = {member.name: member for member in tar if member.isfile()}

        def content(member: tarfile.TarInfo) -> bytes:
            file.seek(member.offset_data)
            return file.read(min(member.size, MAX_FILE_BYTES))

        fields = json.loads(content(members[MANIFEST]))
        version, number = str(fields["kubebootVersion"]), fields["format"]
    except (tarfile.TarError, LookupError, TypeError, ValueError, RecursionError):
        raise ValueError("its content is not a kubeboot backup") from None
    if number != FORMAT:
        raise ValueError(f"it has format {number}, which needs kubeboot {version} or later")
    mask = 0o777 if fields.get(_EFFECTIVE_MODES) else 0o700
    files = {
        name.removeprefix(FILES): SavedFile(content(member), member.mode & mask)
        for name, member in members.items()
        if name.startswith(f"{FILES}/") and member.size <= MAX_FILE_BYTES
    }
    snapshot = tar.extractfile(members[SNAPSHOT]) if SNAPSHOT in members else None
    return Archive(str(fields.get("machine", "")), files, snapshot, members[MANIFEST].mtime, version)
