"""Reads an etcd database or snapshot file: revision, members, checksum.

The file is a bbolt database: a sequence of pages, the first two of which point to a tree of buckets.
"""

from __future__ import annotations

import contextlib
import dataclasses
import hashlib
import json
import os
import struct
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import IO, BinaryIO

from kubeboot import errors, protobuf
from kubeboot.kube.etcd.etcd_api import Member

CHECKSUM_SIZE = 32
"""The size in bytes of the SHA-256 checksum at the end of a snapshot."""
_MAGIC = 0xED0CDAED
_BRANCH, _LEAF = 1, 2
_HEADER = struct.Struct("<QHHI")
_META = struct.Struct("<IIIIQQQQQ")
_PAGE_SIZES = (4096, 8192, 16384, 32768, 65536)
_BLOCK_SIZE = 512
_CHUNK_SIZE = 1 << 20
_REVISION_SIZE = 17
"""The size in bytes of a revision. A revision that deletes its key has an extra tombstone byte."""
_MAX_DEPTH = 64
"""More levels than a tree of pages ever has."""


@dataclasses.dataclass(frozen=True)
class DatabaseInfo:
    """The last revision, the stored members, which a restore replaces, and the size without checksum."""

    revision: int
    members: tuple[Member, ...]
    size: int


@dataclasses.dataclass(frozen=True)
class Membership:
    """The members as of the last log entry in a database, and the IDs of all that were removed before it."""

    entry: int = 0
    members: tuple[Member, ...] = ()
    removed: frozenset[str] = frozenset()

    @property
    def ids(self) -> frozenset[str]:
        return frozenset(member.id for member in self.members)

    @property
    def voters(self) -> tuple[Member, ...]:
        return tuple(member for member in self.members if not member.learner)


class InvalidDatabase(ValueError):
    """The file is not an etcd database, or is truncated."""


def checksum_problem(path: str) -> str | None:
    """Verify the checksum at the end of a snapshot. Return the problem, or None if the file is complete."""
    size = Path(path).stat().st_size
    if size < CHECKSUM_SIZE or size % _BLOCK_SIZE != CHECKSUM_SIZE:
        return "it has no checksum at its end: it is not a snapshot, or is truncated"
    digest, left = hashlib.sha256(), size - CHECKSUM_SIZE
    with Path(path).open("rb") as file:
        while left and (chunk := file.read(min(left, _CHUNK_SIZE))):
            digest.update(chunk)
            left -= len(chunk)
        return (
            None
            if digest.digest() == file.read(CHECKSUM_SIZE)
            else "it does not match the checksum at its end"
        )


def read(path: str) -> DatabaseInfo:
    """Read a database that no etcd is using. Raise InvalidDatabase if the file is invalid."""
    with _open(path) as database:
        size = Path(path).stat().st_size
        return DatabaseInfo(_revision(database), tuple(_members(database)), size - size % _BLOCK_SIZE)


def read_revision(path: str) -> int:
    """Return a database's last revision. The file may be in use."""
    with _open(path) as database:
        return _revision(database)


def read_cluster_version(file: BinaryIO, path: str) -> str:
    """Return the cluster version in a database, such as `3.7.0`. No older etcd may run on that data.

    The result is empty if there is none. The file may be in use.
    """
    with _parsing(path):
        versions = (value for key, value in _Database(file).bucket(b"cluster") if key == b"clusterVersion")
        return next(versions, b"").decode()


def read_membership(file: BinaryIO, path: str) -> Membership:
    """Return the members that a database knows. The file may be in use."""
    with _parsing(path):
        database = _Database(file)
        indexes = (value for key, value in database.bucket(b"meta") if key == b"consistent_index")
        removed = frozenset(str(int(key, 16)) for key, _ in database.bucket(b"members_removed"))
        return Membership(int.from_bytes(next(indexes, b""), "big"), tuple(_members(database)), removed)


@contextlib.contextmanager
def _open(path: str) -> Iterator[_Database]:
    with Path(path).open("rb") as file, _parsing(path):
        yield _Database(file)


@contextlib.contextmanager
def _parsing(path: str) -> Iterator[None]:
    try:
        yield
    except (
        struct.error,
        LookupError,
        ValueError,
        TypeError,
        AttributeError,
        MemoryError,
        OverflowError,
    ) as error:
        raise InvalidDatabase(f"{path} is not an etcd database: {error}") from error


def read_values(path: str) -> Iterator[tuple[str, bytes]]:
    """Yield each key with its last value, except for deleted keys."""
    with Path(path).open("rb") as file:
        yield from values_in(file, path, bool)


def values_in(file: IO[bytes], name: str, is_wanted: Callable[[str], object]) -> Iterator[tuple[str, bytes]]:
    """Yield the wanted keys of an open file with their last values. Only those are kept in memory."""
    seen: set[str] = set()
    with _parsing(name):
        for revision, entry in _Database(file).bucket(b"key"):
            key = protobuf.field(entry, 1).decode(errors="surrogateescape")
            if key not in seen and is_wanted(key):
                seen.add(key)
                if len(revision) == _REVISION_SIZE:
                    yield key, protobuf.field(entry, 5)


def revision_in(file: IO[bytes], name: str) -> int:
    """Return the last revision of an open file."""
    with _parsing(name):
        return _revision(_Database(file))


def snapshot_error(path: str, why: str) -> errors.KubebootError:
    """Return the error for a snapshot that cannot be used."""
    return errors.KubebootError(
        f"{path}: {why}",
        hint="take another snapshot with `kubeboot etcd snapshot save`, and check it with `snapshot status`",
        reason="KB_SNAPSHOT",
    )


Element = tuple[bytes, bytes]


class _Database:
    """Pages and buckets of a bbolt file."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        metas = [meta for size in _PAGE_SIZES for meta in (self._read_meta(0), self._read_meta(size)) if meta]
        if not metas:
            raise ValueError("it has no valid first page")
        _, self._page_size, self._root = max(metas)
        self._pages = file.seek(0, os.SEEK_END) // max(self._page_size, 1) + 1

    def _read_meta(self, offset: int) -> tuple[int, int, int] | None:
        """Return the transaction, page size and root page of a meta page; None if it is damaged."""
        data = self._read_at(offset + _HEADER.size, _META.size + 8)
        if len(data) < _META.size + 8:
            return None
        magic, _, size, _, root, _, _, _, transaction = _META.unpack_from(data)
        (checksum,) = struct.unpack_from("<Q", data, _META.size)
        valid = magic == _MAGIC and checksum == _fnv1a(data[: _META.size])
        return (transaction, size, root) if valid else None

    def _read_at(self, offset: int, size: int) -> bytes:
        self._file.seek(offset)
        return self._file.read(size)

    def _read_page(self, number: int) -> bytes:
        offset = number * self._page_size
        *_, overflow = _HEADER.unpack(self._read_at(offset, _HEADER.size))
        if overflow >= self._pages:
            raise ValueError("a page is larger than the file")
        return self._read_at(offset, (overflow + 1) * self._page_size)

    def bucket(self, name: bytes) -> Iterator[Element]:
        """Yield all keys and values of a bucket, in reverse order."""
        value = next(
            (value for key, value in self._elements(self._read_page(self._root)) if key == name), None
        )
        if value is None:
            raise ValueError(f"it has no bucket {name.decode()}")
        (root,) = struct.unpack_from("<Q", value)
        return self._elements(self._read_page(root) if root else value[16:])

    def _elements(self, page: bytes, depth: int = 0) -> Iterator[Element]:
        if depth > _MAX_DEPTH:
            raise ValueError("its pages refer to each other in a loop")
        _, flags, count, _ = _HEADER.unpack_from(page)
        for index in reversed(range(count)):
            start = _HEADER.size + 16 * index
            if flags & _LEAF:
                _, offset, key, value = struct.unpack_from("<IIII", page, start)
                begin = start + offset
                yield page[begin : begin + key], page[begin + key : begin + key + value]
            elif flags & _BRANCH:
                *_, child = struct.unpack_from("<IIQ", page, start)
                yield from self._elements(self._read_page(child), depth + 1)
            else:
                raise ValueError("a page is neither branch nor leaf")


def _fnv1a(data: Sequence[int]) -> int:
    """Compute the 64-bit FNV-1a hash."""
    total = 0xCBF29CE484222325
    for byte in data:
        total = (total ^ byte) * 0x100000001B3 & 0xFFFFFFFFFFFFFFFF
    return total


def _revision(database: _Database) -> int:
    """Return the main revision of the last key."""
    last = next(database.bucket(b"key"), None)
    return struct.unpack_from(">Q", last[0])[0] if last else 0


def _members(database: _Database) -> Iterator[Member]:
    for key, value in database.bucket(b"members"):
        yield Member.from_json(str(int(key, 16)), json.loads(value))
