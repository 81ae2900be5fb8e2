"""An flock on a file whose text describes the holder."""

from __future__ import annotations

import contextlib
import fcntl
import os
import stat
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

from kubeboot.base import errors, waiting
from kubeboot.host import commands, files
from kubeboot.host.shell import lock_files

HOLDER_TIMEOUT = 2.0
"""Seconds to wait for the description of a new holder."""


@contextlib.contextmanager
def hold(path: str, holder: str, host: str) -> Iterator[HeldLock]:
    """Hold the lock; raises Occupied with the holder's description if it is taken."""
    fd = _acquire(path, host)
    try:
        with files.wrap_os_errors(path):
            _write_line(fd, holder)
        yield HeldLock(fd, holder)
        os.ftruncate(fd, 0)
    finally:
        os.close(fd)


class HeldLock:
    """A held lock. Thread-safe."""

    def __init__(self, fd: int, holder: str) -> None:
        self._fd = fd
        self._holder = holder
        self._mutex = threading.Lock()

    def say(self, details: str) -> None:
        """Add details to the holder's description; ignores a full disk."""
        with self._mutex, contextlib.suppress(OSError):
            _write_line(self._fd, f"{self._holder}, {details}")


def _acquire(path: str, host: str) -> int:
    """Lock the file that is now at the path, and return its descriptor. `reset` removes the locked file."""
    while True:
        with files.wrap_os_errors(path):
            Path(path).parent.mkdir(parents=True, exist_ok=True)
            _replace_public(path)
            fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
        if _try_lock(fd, path, host):
            return fd
        os.close(fd)


def _replace_public(path: str) -> None:
    """Replace a file that others can read, as a run over SSH does. If that fails, it stays the lock."""
    with contextlib.suppress(FileNotFoundError):
        mode = os.lstat(path).st_mode
        if stat.S_ISREG(mode) and mode & 0o077:
            argv = commands.sh("lock", lock_files.REPLACE_PUBLIC, path)
            subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, check=False)


def _try_lock(fd: int, path: str, host: str) -> bool:
    """Whether the file at the path is still the locked one. Raises Occupied if another process holds it."""
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        holder = _read_holder(fd)
        os.close(fd)
        raise occupied_error(holder, host) from None
    try:
        return os.path.samestat(os.fstat(fd), os.lstat(path))
    except FileNotFoundError:
        return False


def occupied_error(description: bytes, host: str) -> errors.Occupied:
    """Return the error for a lock that someone else holds."""
    holder = description.decode(errors="replace").partition("\n")[0].strip() or "an unknown process"
    hint = "wait until that run has finished; if it has crashed, its lock is released within a minute"
    return errors.Occupied(f"{host} is being changed by {holder}", host=host, hint=hint)


def _write_line(fd: int, text: str) -> None:
    """Write a line at once, so that no reader sees a part of it."""
    line = f"{text}\n".encode()
    os.pwrite(fd, line, 0)
    os.ftruncate(fd, len(line))


def _read_holder(fd: int) -> bytes:
    """Return the holder's description, which follows a moment after the lock is taken."""
    holder = waiting.poll(
        lambda: os.pread(fd, 4096, 0).strip() or waiting.NotYet("the file is empty"),
        "the lock's holder",
        HOLDER_TIMEOUT,
        interval=0.005,
        stop=threading.Event(),  # The caller must close the file, even after Ctrl-C.
    )
    return b"" if isinstance(holder, waiting.Expired) else holder
