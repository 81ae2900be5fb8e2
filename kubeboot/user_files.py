"""Reads and writes files whose paths a user gives: configurations, keys, snapshots."""

from __future__ import annotations

import contextlib
import errno
import os
import select
import stat
import sys
import tempfile
from collections.abc import Iterator
from typing import IO

PIPE_TIMEOUT = 5.0
"""Seconds to wait for the first data in a named pipe."""
_CHUNK = 1 << 16


def read(path: str | os.PathLike[str], max_bytes: int) -> bytes:
    """Read a whole file or pipe. Raise OSError if that fails, or if it has more than `max_bytes`."""
    return _within_limit(read_part(path, max_bytes + 1), max_bytes)


def read_argument(name: str, max_bytes: int) -> bytes:
    """Like `read`, but the name `-` means standard input."""
    if name != "-":
        return read(name, max_bytes)
    return _within_limit(sys.stdin.buffer.read(max_bytes + 1) if sys.stdin else b"", max_bytes)


def _within_limit(data: bytes, max_bytes: int) -> bytes:
    if len(data) > max_bytes:
        raise OSError(errno.EFBIG, f"File too large (the limit is {max_bytes:,} bytes)")
    return data


def read_part(path: str | os.PathLike[str], max_bytes: int, *, end: bool = False) -> bytes:
    """Read the first `max_bytes` of a file or pipe, or the last ones with `end`. Failures raise OSError."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC | os.O_NOCTTY)
    except ValueError:
        raise OSError(errno.EINVAL, "Not a valid file name") from None
    try:
        size = os.fstat(descriptor).st_size
        if end and size > max_bytes:
            os.lseek(descriptor, size - max_bytes, os.SEEK_SET)
        return b"".join(_chunks(descriptor, max_bytes))
    finally:
        os.close(descriptor)


def _chunks(descriptor: int, left: int) -> Iterator[bytes]:
    if stat.S_ISFIFO(os.fstat(descriptor).st_mode):
        first = _first_chunk(descriptor, left)
        left -= len(first)
        yield first
    os.set_blocking(descriptor, True)
    while left and (chunk := os.read(descriptor, min(left, _CHUNK))):
        left -= len(chunk)
        yield chunk


def _first_chunk(pipe: int, max_bytes: int) -> bytes:
    """Wait for a writer, because a pipe that has no writer yet reports end of file."""
    try:
        chunk = os.read(pipe, min(max_bytes, _CHUNK))
    except BlockingIOError:
        return b""
    if chunk:
        return chunk
    poll = select.poll()
    poll.register(pipe, select.POLLIN)
    if not poll.poll(PIPE_TIMEOUT * 1000):
        raise TimeoutError(errno.ETIMEDOUT, "No process is writing to this pipe")
    return b""


# Writing: a concurrent reader sees either the old file or the complete new one.


@contextlib.contextmanager
def replacing(path: str | os.PathLike[str], mode: int = 0o644) -> Iterator[IO[bytes]]:
    """Write a temporary file that replaces `path` at the end, and is removed after an error.

    Links are followed, the owner is kept, and a read-only file is not replaced. Devices and pipes are written
    to directly.
    """
    target = os.path.realpath(path)
    existing = _stat(path)
    if existing is not None and not stat.S_ISREG(existing.st_mode):
        with open(path, "wb") as file:
            yield file
        return
    if existing is not None and not os.access(target, os.W_OK):
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), os.fspath(path))
    folder, name = os.path.split(target)
    with tempfile.NamedTemporaryFile(dir=folder, prefix=f".{name}-", delete=False) as file:
        try:
            yield file
            file.flush()
            if existing is not None and os.geteuid() == 0:
                os.fchown(file.fileno(), existing.st_uid, existing.st_gid)
            os.fchmod(file.fileno(), mode)
            os.fsync(file.fileno())
            os.replace(file.name, target)
        except BaseException:
            os.unlink(file.name)
            raise


def replace(path: str | os.PathLike[str], data: bytes, mode: int = 0o644) -> None:
    """Replace a file with these bytes, as `replacing` does."""
    with replacing(path, mode) as file:
        file.write(data)


def check_writable(path: str | os.PathLike[str], *, parents: bool = False) -> None:
    """Raise the OSError that `replacing` would, without writing. `parents`: directories get created first."""
    existing, directory = _stat(path), os.path.dirname(os.path.realpath(path))
    if existing is not None and stat.S_ISDIR(existing.st_mode):
        raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), os.fspath(path))
    while parents and _stat(directory) is None:
        directory = os.path.dirname(directory)
    changed = [] if existing is None else [os.fspath(path)]
    if existing is None or stat.S_ISREG(existing.st_mode):
        changed.append(directory)
    for each in changed:
        if not os.access(each, os.W_OK):
            code = errno.EROFS if os.statvfs(each).f_flag & os.ST_RDONLY else errno.EACCES
            raise OSError(code, os.strerror(code), os.fspath(path))


def describe_write(path: str | os.PathLike[str]) -> str:
    """Return `create PATH` or `replace PATH`, for a dry run."""
    return f"{'replace' if os.path.lexists(path) else 'create'} {os.fspath(path)}"


def _stat(path: str | os.PathLike[str]) -> os.stat_result | None:
    try:
        return os.stat(path)
    except FileNotFoundError:
        return None
