"""Reads and writes files whose paths a user gives: configurations, keys, snapshots."""

from __future__ import annotations

import contextlib
import errno
import json
import os
import select
import stat
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import IO

from kubeboot.base import ownership

PIPE_TIMEOUT = 5.0
"""Seconds to wait for the first data in a named pipe."""
_CHUNK = 1 << 16


def read(path: str | os.PathLike[str], max_bytes: int) -> bytes:
    """Read a whole file or pipe. Raise OSError if that fails, or if it has more than `max_bytes`."""
    return _within_limit(read_part(path, max_bytes + 1), max_bytes)


class NotText(OSError):
    """Bytes that `decode` does not accept. It is reported like any other failure to read a file."""


def decode(data: bytes, errors: str = "strict") -> str:
    """Return the text of UTF-8, UTF-16 or UTF-32, without a byte order mark. Raise NotText for other bytes.

    A code page is never guessed, because a misread passphrase would lock a backup.
    """
    try:
        return data.decode(json.detect_encoding(data), errors)
    except UnicodeDecodeError as error:
        line = error.object[: error.start].decode(error.encoding).count("\n") + 1
        fix = "save it as UTF-8, or convert it with `iconv -f ENCODING -t UTF-8`"
        raise NotText(errno.EILSEQ, f"line {line} is not UTF-8 or UTF-16 text; {fix}") from None


def read_text(path: str | os.PathLike[str], max_bytes: int) -> str:
    """Like `read`, but return the text."""
    return decode(read(path, max_bytes))


def describe(error: OSError) -> str:
    """Return the cause of an error, to follow `FILE cannot be read:`."""
    cause = error.strerror or str(error)
    return cause[:1].lower() + cause[1:]


def is_lasting(path: str) -> bool:
    """Return whether another command can read the path again, unlike a descriptor of this process."""
    return bool(path) and not path.startswith(("/dev/fd/", "/dev/stdin", "/proc/"))


def is_missing(path: str | os.PathLike[str]) -> bool:
    """Return whether nothing is at a path. If that cannot be determined, reading the path names the cause.

    `Path.exists` raises for a closed directory until Python 3.13, and since then takes its files as missing.
    """
    try:
        os.stat(path)
    except (OSError, ValueError) as error:
        return isinstance(error, FileNotFoundError | NotADirectoryError | ValueError)
    return False


def read_argument(name: str, max_bytes: int) -> bytes:
    """Like `read`, but the name `-` means standard input."""
    if name != "-":
        return read(name, max_bytes)
    return read_stream(sys.stdin.buffer if sys.stdin else None, max_bytes)


def read_stream(stream: IO[bytes] | None, max_bytes: int) -> bytes:
    """Like `read`, for standard input, which is None if it is closed."""
    return _within_limit(stream.read(max_bytes + 1) if stream else b"", max_bytes)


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


SECRET = 0o600
"""The mode of a file that receives a secret. Such a file belongs to the caller, whatever was there before."""


@contextlib.contextmanager
def replacing(path: str | os.PathLike[str], mode: int = 0o644) -> Iterator[IO[bytes]]:
    """Write a temporary file that replaces `path` at the end, and is removed after an error.

    Links are followed, the owner is kept, and a read-only file is not replaced. Devices and pipes are written
    to directly. With the mode SECRET, another user's file, link or pipe raises PermissionError.
    """
    target, existing = _target(path, mode)
    if existing is not None and not stat.S_ISREG(existing.st_mode):
        with open(os.open(path, os.O_WRONLY | os.O_NOCTTY | os.O_CLOEXEC), "wb") as file:
            if not os.path.samestat(existing, os.fstat(file.fileno())):
                raise PermissionError(errno.EPERM, "It was exchanged while it was opened", os.fspath(path))
            if mode == SECRET and stat.S_ISFIFO(existing.st_mode) and existing.st_mode & 0o044:
                with contextlib.suppress(OSError):  # The shell's pipe may be another user's, but has no name.
                    os.fchmod(file.fileno(), mode)
            yield file
        return
    if existing is not None and not os.access(target, os.W_OK):
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), os.fspath(path))
    folder, name = os.path.split(target)
    with tempfile.NamedTemporaryFile(dir=folder, prefix=f".{name}-", delete=False) as file:
        try:
            yield file
            file.flush()
            if existing and os.geteuid() == 0 and (mode != SECRET or existing.st_uid in ownership.callers()):
                os.fchown(file.fileno(), existing.st_uid, existing.st_gid)
            os.fchmod(file.fileno(), mode)
            os.fsync(file.fileno())
            os.replace(file.name, target)
        except BaseException:
            os.unlink(file.name)
            raise


def _target(path: str | os.PathLike[str], mode: int) -> tuple[str, os.stat_result | None]:
    """Return the file that the path leads to, and its status. Refuse what another user may have prepared."""
    steps = ownership.follow(path)
    for step, status in steps:
        if status is not None and _is_trap(step, status, mode):
            message = f"It belongs to another user (uid {status.st_uid}); remove it first"
            raise PermissionError(errno.EPERM, message, os.fspath(path))
    target, existing = steps[-1]
    is_descriptor = target.parent.name == "fd" and target.is_relative_to("/proc")  # such as `pipe:[7]`
    return str(target), _stat(path) if is_descriptor else existing


def _is_trap(path: Path, status: os.stat_result, mode: int) -> bool:
    kind = stat.S_IFMT(status.st_mode)
    if status.st_uid in ownership.callers() or kind in (stat.S_IFDIR, stat.S_IFCHR):
        return False
    if mode != SECRET:  # As the kernel does in /tmp, which cannot see that the link is followed here.
        return kind == stat.S_IFLNK and bool(path.parent.stat().st_mode & stat.S_ISVTX)
    return kind != stat.S_IFREG or not ownership.is_shared_folder(path, status.st_uid)


def replace(path: str | os.PathLike[str], data: bytes, mode: int = 0o644) -> None:
    """Replace a file with these bytes, as `replacing` does."""
    with replacing(path, mode) as file:
        file.write(data)


def check_writable(path: str | os.PathLike[str], mode: int = 0o644, *, parents: bool = False) -> None:
    """Raise the OSError that `replacing` would, without writing. `parents`: directories get created first."""
    target, existing = _target(path, mode)
    directory = os.path.dirname(target)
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


def check_owner(path: str | os.PathLike[str]) -> None:
    """Raise PermissionError if a secret that is written to the path would reach another user."""
    _target(path, SECRET)


def describe_write(path: str | os.PathLike[str]) -> str:
    """Return `create PATH` or `replace PATH`, for a dry run."""
    return f"{'replace' if os.path.lexists(path) else 'create'} {os.fspath(path)}"


def _stat(path: str | os.PathLike[str]) -> os.stat_result | None:
    try:
        return os.stat(path)
    except FileNotFoundError:
        return None
