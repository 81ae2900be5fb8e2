"""Reads an etcd database or snapshot file: revision, members, checksum.

The file is a bbolt database: a sequence of pages, the first two of which point to a tree of buckets.
A transaction writes to free pages, and then to one of those two. The next one may already reuse the pages
that it has replaced. A read of a file that is in use therefore counts only if no transaction has ended.
"""

from __future__ import annotations

import contextlib
import dataclasses
import hashlib
import io
import json
import os
import re
import struct
import threading
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import IO, BinaryIO, NamedTuple, TypeVar

from kubeboot.base import errors, protobuf, retries
from kubeboot.kube.etcd.etcd_api import Member

T = TypeVar("T")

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
_MAX_SIZE = 1 << 40
_MAX_DEPTH = 32
"""More levels than a tree of pages ever has."""
_MAX_PAGES = 64
"""More pages than the members, the revision or the version take. Each may cost a round trip."""
_URL = re.compile(r"(https?|unixs?)://(\[[^\[\]/]+\]|[^\[\]:]+)(:[0-9]{1,5})?")
_ATTEMPTS = 8
_SECOND_LOOK = 0.25
"""Seconds before damage is confirmed. A new member creates its buckets just after its log."""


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


class BlankDatabase(InvalidDatabase):
    """The file has no content, or lacks etcd's buckets. A member that fails to start leaves such a file."""


class Unsettled(errors.KubebootError):
    """Nothing is known about a database, because it could not be read within the limits."""

    reason = "KB_ETCD_UNREAD"

    def __init__(self, path: str, why: str = "etcd changed it during each attempt") -> None:
        super().__init__(f"{path} could not be read: {why}", hint="run the same command again")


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
    """Read a database of this machine, which may be in use. Raise like `read_unchanged`."""

    def parse(file: BinaryIO, name: str) -> DatabaseInfo:
        with _parsing(name):
            database, size = _Database(file), Path(path).stat().st_size
            return DatabaseInfo(_revision(database), tuple(_members(database)), size - size % _BLOCK_SIZE)

    return _read_local(path, parse)


def read_revision(path: str) -> int:
    """Return a database's last revision. The file may be in use."""
    return _read_local(path, revision_in)


def read_unchanged(
    path: str,
    open_file: Callable[[], BinaryIO | None],
    read_start: Callable[[int], bytes],
    parse: Callable[[BinaryIO, str], T],
    is_confirmed: Callable[[T], bool] = lambda _: False,
) -> T:
    """Parse a file until no transaction has ended meanwhile, or until other evidence confirms the result.

    Raise InvalidDatabase only if an unchanged file fails twice in the same way, and otherwise Unsettled.
    `read_start` returns so many bytes from the start of the file as it is now.
    """
    damage: tuple[_Meta | None, str] | None = None
    for _ in range(_ATTEMPTS):
        with open_file() or io.BytesIO() as file:
            before = _find_meta(file)
            try:
                result: T | InvalidDatabase = parse(file, path)
            except InvalidDatabase as error:
                result = error
        is_unchanged = _is_unchanged(before, read_start)
        if not isinstance(result, InvalidDatabase):
            if is_unchanged or is_confirmed(result):
                return result
        elif is_unchanged:
            if damage == (before, str(result)):
                raise result
            damage = before, str(result)
            retries.CLOCK.pause(_SECOND_LOOK, threading.Event())
    raise Unsettled(path)


def _is_unchanged(before: _Meta | None, read_start: Callable[[int], bytes]) -> bool:
    return _find_meta(io.BytesIO(read_start(2 * (before.page_size if before else _PAGE_SIZES[-1])))) == before


def _read_local(path: str, parse: Callable[[BinaryIO, str], T]) -> T:
    return read_unchanged(path, lambda: Path(path).open("rb"), lambda size: _read_start(path, size), parse)


def _read_start(path: str, size: int) -> bytes:
    with Path(path).open("rb") as file:
        return file.read(size)


def read_cluster_version(file: BinaryIO, path: str) -> str:
    """Return the cluster version in a database, such as `3.7.0`. No older etcd may run on that data.

    The result is empty if there is none.
    """
    with _parsing(path):
        bucket = _Database(file, path).bucket(b"cluster")
        versions = (value for key, value in bucket if key == b"clusterVersion")
        return next(versions, b"").decode()


def read_membership(file: BinaryIO, path: str) -> Membership:
    """Return the members that a database knows."""
    with _parsing(path):
        database = _Database(file, path)
        indexes = (value for key, value in database.bucket(b"meta") if key == b"consistent_index")
        removed = frozenset(str(int(key, 16)) for key, _ in database.bucket(b"members_removed"))
        return Membership(int.from_bytes(next(indexes, b""), "big"), tuple(_members(database)), removed)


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
        RecursionError,
    ) as error:
        kind = BlankDatabase if isinstance(error, BlankDatabase) else InvalidDatabase
        raise kind(f"{path} is not an etcd database: {error}") from error


def read_values(path: str) -> Iterator[tuple[str, bytes]]:
    """Yield each key with its last value, except for deleted keys. Raise Unsettled if the file changes."""
    with Path(path).open("rb") as file:
        before = _find_meta(file)

        def require_unchanged() -> None:
            if not _is_unchanged(before, lambda size: _read_start(path, size)):
                raise Unsettled(path, "etcd changed it meanwhile")

        try:
            yield from values_in(file, path, bool)
        except InvalidDatabase:
            require_unchanged()
            raise
        require_unchanged()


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
        return _revision(_Database(file, name))


def snapshot_error(path: str, why: str) -> errors.KubebootError:
    """Return the error for a snapshot that cannot be used."""
    return errors.KubebootError(
        f"{path}: {why}",
        hint="take another snapshot with `kubeboot etcd snapshot save`, and check it with `snapshot status`",
        reason="KB_SNAPSHOT",
    )


Element = tuple[bytes, bytes]


class _Meta(NamedTuple):
    """One of the first two pages. `pages` is the number of pages that are in use or free."""

    transaction: int
    page_size: int
    root: int
    pages: int


def _find_meta(file: IO[bytes]) -> _Meta | None:
    """Return the latest meta page that is intact. The first one says where the second one is."""
    first = _read_meta(file, 0)
    seconds = (_read_meta(file, size) for size in ((first.page_size,) if first else _PAGE_SIZES))
    return max(filter(None, (first, *seconds)), default=None)


def _read_meta(file: IO[bytes], offset: int) -> _Meta | None:
    file.seek(offset)
    data = file.read(_HEADER.size + _META.size + 8)[_HEADER.size :]
    if len(data) < _META.size + 8:
        return None
    magic, _, size, _, root, _, _, pages, transaction = _META.unpack_from(data)
    (checksum,) = struct.unpack_from("<Q", data, _META.size)
    is_valid = magic == _MAGIC and checksum == _fnv1a(data[: _META.size])
    is_valid = is_valid and size >= _BLOCK_SIZE and size * pages <= _MAX_SIZE
    return _Meta(transaction, size, root, pages) if is_valid else None


class _Database:
    """Pages and buckets of a bbolt file. With `limited_path`, at most _MAX_PAGES pages are read."""

    def __init__(self, file: IO[bytes], limited_path: str = "") -> None:
        self._file, self._limited_path, self._reads = file, limited_path, 0
        meta, size = _find_meta(file), file.seek(0, os.SEEK_END)
        if meta is None:
            raise (ValueError if size else BlankDatabase)("it has no valid first page")
        self._page_size, self._pages = meta.page_size, max(size // meta.page_size + 1, meta.pages)
        self._root = self._read_page(meta.root, set())
        # The file may have grown since its size was read.
        if size < (end := meta.pages * meta.page_size) and not self._read_at(end - 1, 1):
            raise ValueError("it is truncated")

    def _read_at(self, offset: int, size: int) -> bytes:
        self._file.seek(offset)
        return self._file.read(size)

    def _read_page(self, number: int, seen: set[int]) -> bytes:
        """`seen` are the pages of the same tree. Each has one parent, so a walk reads no byte twice."""
        if number >= self._pages:
            raise ValueError("a page refers to one beyond the end of the file")
        self._reads += 1
        if self._limited_path and self._reads > _MAX_PAGES:
            raise Unsettled(self._limited_path, f"that takes more than {_MAX_PAGES} pages")
        offset = number * self._page_size
        if len(header := self._read_at(offset, _HEADER.size)) < _HEADER.size:
            raise ValueError("it is truncated")
        _, flags, _, overflow = _HEADER.unpack(header)
        if flags not in (_BRANCH, _LEAF):
            raise ValueError("a page is neither branch nor leaf")
        if number + overflow >= self._pages:
            raise ValueError("a page is larger than the file")
        if len(page := self._read_at(offset, size := (overflow + 1) * self._page_size)) < size:
            raise ValueError("it is truncated")
        numbers = range(number, number + overflow + 1)
        if not (self._limited_path or seen.isdisjoint(numbers)):  # The limit on pages ends the other walks.
            raise ValueError("its pages refer to each other in a loop, or to one page twice")
        seen.update(numbers)
        return page

    def bucket(self, name: bytes) -> Iterator[Element]:
        """Yield all keys and values of a bucket, in reverse order."""
        # A reused root page may lead to all of etcd's keys, which sort before the name of any bucket.
        buckets = self._elements(self._root, set())
        key, value = next((each for each in buckets if each[0] <= name), (b"", b""))
        if key != name:
            raise BlankDatabase(f"it has no bucket {name.decode()}")
        (root,) = struct.unpack_from("<Q", value)
        seen: set[int] = set()
        return self._elements(self._read_page(root, seen) if root else value[16:], seen)

    def _elements(self, page: bytes, seen: set[int], depth: int = 0) -> Iterator[Element]:
        if depth > _MAX_DEPTH:
            raise ValueError("its pages refer to each other in a loop")
        _, flags, count, _ = _HEADER.unpack_from(page)
        end = len(page)
        for index in reversed(range(count)):
            start = _HEADER.size + 16 * index
            if flags & _LEAF:
                _, offset, key, value = struct.unpack_from("<IIII", page, start)
                if (begin := start + offset) + key + value > end:
                    raise ValueError("a value overlaps the next one, or the end of its page")
                end = begin
                yield page[begin : begin + key], page[begin + key : begin + key + value]
            elif flags & _BRANCH:
                *_, child = struct.unpack_from("<IIQ", page, start)
                yield from self._elements(self._read_page(child, seen), seen, depth + 1)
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
        member = Member.from_json(str(int(key, 16)), json.loads(value))
        if not member.peer_urls or not all(map(_is_url, (*member.peer_urls, *member.client_urls))):
            raise ValueError(f"the member {key.decode()} has no valid URLs")
        yield member


def _is_url(url: object) -> bool:
    return isinstance(url, str) and _URL.fullmatch(url) is not None
