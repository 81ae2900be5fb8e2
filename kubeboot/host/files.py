"""Reads and writes of files on this machine."""

from __future__ import annotations

import contextlib
import errno
import grp
import hashlib
import os
import pwd
import secrets
import shutil
import stat
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from kubeboot.base import user_files
from kubeboot.host.api import CommandFailed
from kubeboot.host.command import DISK_FULL
from kubeboot.host.model import DIRECTORY_MODE, Stat
from kubeboot.host.transfer import temporary_name

MAX_BYTES = 256 << 20
"""The most bytes that are read into memory: a file that a user specifies may be endless."""
_MISSING = (FileNotFoundError, NotADirectoryError)
"""What a missing path raises."""


@contextlib.contextmanager
def wrap_os_errors(path: str) -> Iterator[None]:
    """Turn an OSError into a CommandFailed that names the path, with a hint if the disk is full."""
    try:
        yield
    except OSError as err:
        hint = DISK_FULL if err.errno in (errno.ENOSPC, errno.EDQUOT) else None
        raise CommandFailed(f"{path}: {(err.strerror or str(err)).lower()}", hint=hint) from err


def read(path: str) -> bytes | None:
    """Return all bytes, or None if the file does not exist. More than MAX_BYTES raise OSError."""
    try:
        return user_files.read(path, MAX_BYTES)
    except (*_MISSING, IsADirectoryError):
        return None


def read_end(path: str, max_bytes: int) -> bytes | None:
    """Return the last bytes; None if the file does not exist."""
    try:
        return user_files.read_part(path, max_bytes, end=True)
    except (*_MISSING, IsADirectoryError):
        return None


def read_part(path: str, offset: int, max_bytes: int) -> bytes | None:
    """Return the bytes from an offset; None if the file does not exist."""
    try:
        with Path(path).open("rb") as file:
            file.seek(offset)
            return file.read(max_bytes)
    except (*_MISSING, IsADirectoryError):
        return None


def lstat(path: str) -> Stat | None:
    """Return one directory entry, links not followed."""
    try:
        status = os.lstat(path)
    except _MISSING:
        return None
    target = os.readlink(path) if stat.S_ISLNK(status.st_mode) else None
    return make_stat(status.st_mode, status.st_uid, status.st_gid, status.st_size, target)


def make_stat(mode: int, uid: int, gid: int, size: int, target: str | None) -> Stat:
    """Return a Stat from the fields of lstat(2)."""
    permissions = stat.S_IMODE(mode)
    if stat.S_ISREG(mode):
        return Stat("file", permissions, uid, gid, size)
    if stat.S_ISDIR(mode):
        return Stat("dir", permissions, uid, gid, size)
    if stat.S_ISLNK(mode):
        return Stat("link", permissions, uid, gid, size, target)
    return Stat("other", permissions, uid, gid, size)


def sha256(path: str) -> str | None:
    """Return the file's SHA-256 in hex; None if the file does not exist."""
    try:
        with Path(path).open("rb") as file:
            return hashlib.file_digest(file, "sha256").hexdigest()
    except (*_MISSING, IsADirectoryError):
        return None


def listdir(path: str) -> tuple[str, ...]:
    """Sorted names; none if the directory does not exist."""
    try:
        return tuple(sorted(os.listdir(path)))
    except _MISSING:
        return ()


def nearest_existing(path: str) -> str:
    """Return the path, or its nearest parent directory that exists."""
    while not os.path.exists(path):
        path = os.path.dirname(path)
    return path


# Atomic writes: after a crash or a power cut a file has its old bytes or its new ones.

_CHUNK = 1 << 20


def owner_ids(owner: str) -> tuple[int, int]:
    """Return the numeric ids of `user:group`, which may be names or numbers."""
    user, _, group = owner.partition(":")
    try:
        uid = int(user) if user.isdigit() else pwd.getpwnam(user).pw_uid
        gid = int(group) if group.isdigit() else grp.getgrnam(group).gr_gid
    except KeyError as err:
        raise CommandFailed(f"no such user or group: {owner}") from err
    return uid, gid


def replace(
    path: str, chunks: Iterable[bytes], mode: int, owner: str | None, checksum: str | None = None
) -> None:
    """Write a temporary file, check its SHA-256, and rename it to `path`."""
    ids = owner_ids(owner) if owner else None
    digest = hashlib.sha256()
    with _temporary_file(path) as (temporary_path, fd):
        for chunk in chunks:
            digest.update(chunk)
            with wrap_os_errors(path):
                _write_all(fd, chunk)
        if checksum is not None and digest.hexdigest() != checksum:
            raise CommandFailed(f"{path}: the received bytes do not have the sha256 {checksum}")
        with wrap_os_errors(path):
            _set_owner(fd, ids)
            os.fchmod(fd, mode)
            os.fsync(fd)
            _rename(temporary_path, path)


def append(path: str, data: bytes, mode: int) -> None:
    """Append and sync: all of the data, or nothing if the disk is full."""
    with wrap_os_errors(path):
        _make_parents(path)
        absent = not os.path.lexists(path)
        fd = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, mode)
        try:
            if absent:
                os.fchmod(fd, mode)
            _append_synced(fd, data)
        finally:
            os.close(fd)
        if absent:
            sync_directory(os.path.dirname(path))


def mkdir(path: str, mode: int) -> None:
    """Create the directory and its parents; set its mode even if it exists."""
    with wrap_os_errors(path):
        _make_parents(path)
        with contextlib.suppress(FileExistsError):
            Path(path).mkdir()
            sync_directory(os.path.dirname(path))
        _with_fd(path, os.O_DIRECTORY, lambda fd: os.fchmod(fd, mode))


def symlink(path: str, target: str) -> None:
    """Create or replace a symbolic link atomically."""
    with wrap_os_errors(path):
        _make_parents(path)
        temporary_path = _temporary_path(path)
        Path(temporary_path).symlink_to(target)
        try:
            _rename(temporary_path, path)
        except OSError:
            Path(temporary_path).unlink()
            raise


def chmod(path: str, mode: int, owner: str) -> None:
    """Set mode and owner of a file or directory; refuses a symbolic link."""
    ids = owner_ids(owner)

    def change(fd: int) -> None:
        _set_owner(fd, ids)
        os.fchmod(fd, mode)

    with wrap_os_errors(path):
        _with_fd(path, os.O_NOFOLLOW, change)


def sync_directory(path: str) -> None:
    """Make renames and removals in a directory durable."""
    _with_fd(path or ".", os.O_DIRECTORY, os.fsync)


@contextlib.contextmanager
def _temporary_file(path: str) -> Iterator[tuple[str, int]]:
    temporary_path = _temporary_path(path)
    with wrap_os_errors(path):
        _make_parents(path)
        fd = os.open(temporary_path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    try:
        yield temporary_path, fd
    except BaseException:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(temporary_path)
        raise
    finally:
        os.close(fd)


def _temporary_path(path: str) -> str:
    folder, name = os.path.split(path)
    return os.path.join(folder, temporary_name(name, secrets.token_hex(4)))


def _rename(temporary_path: str, path: str) -> None:
    """Replace a file so that the programs that watch it are notified.

    Kubernetes' components watch the old inode. While a container has it mounted, the kernel does not tell
    them that it was deleted; so another link to it is renamed, which they take for the file's own renaming.
    """
    old = _temporary_path(path)
    with contextlib.suppress(OSError):  # there is none, or it is no file
        os.link(path, old, follow_symlinks=False)
    os.replace(temporary_path, path)
    with contextlib.suppress(FileNotFoundError):
        os.replace(old, temporary_path)
        os.unlink(temporary_path)
    sync_directory(os.path.dirname(path))


def _make_parents(path: str) -> None:
    """Create missing parents with a fixed mode, whatever the umask is."""
    parent = os.path.dirname(path) or "."
    if os.path.isdir(parent):
        return
    _make_parents(parent)
    try:
        Path(parent).mkdir(DIRECTORY_MODE)
    except FileExistsError:  # another process was faster, or it is no directory
        if not os.path.isdir(parent):
            raise
    else:
        Path(parent).chmod(DIRECTORY_MODE)


def _set_owner(fd: int, ids: tuple[int, int] | None) -> None:
    status = os.fstat(fd)
    if ids and ids != (status.st_uid, status.st_gid):
        os.fchown(fd, *ids)


def _append_synced(fd: int, data: bytes) -> None:
    size = os.fstat(fd).st_size
    try:
        _write_all(fd, data)
        os.fsync(fd)
    except OSError:
        os.ftruncate(fd, size)
        raise


def _write_all(fd: int, data: bytes) -> None:
    view = memoryview(data)
    while view:
        view = view[os.write(fd, view[:_CHUNK]) :]


def _with_fd(path: str, flags: int, action: Callable[[int], None]) -> None:
    fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC | flags)
    try:
        action(fd)
    finally:
        os.close(fd)


# Removal: of an entry, durably, or of a tree except for mounts.


def remove(path: str) -> None:
    """Remove a file, a link or an empty directory."""
    with wrap_os_errors(path), contextlib.suppress(*_MISSING):
        if stat.S_ISDIR(os.lstat(path).st_mode):
            Path(path).rmdir()
        else:
            Path(path).unlink()
        sync_directory(os.path.dirname(path))


def remove_tree(path: str, mount_points: Iterable[str]) -> tuple[str, ...]:
    """Remove everything at and below a path but mounts; returns the mount points that remain."""
    real_path = path if os.path.islink(path) else os.path.realpath(path)
    kept = mount_points_below(real_path, mount_points)
    with wrap_os_errors(path):
        if os.path.isdir(real_path) and not os.path.islink(real_path):
            _remove_below(real_path, kept)
        elif os.path.lexists(real_path) and real_path not in kept:
            Path(real_path).unlink()
    return kept


def mount_points_below(path: str, mount_points: Iterable[str]) -> tuple[str, ...]:
    """Return the mount points at or below a path."""
    return tuple(sorted({point for point in mount_points if point == path or point.startswith(f"{path}/")}))


def _remove_below(path: str, kept: tuple[str, ...]) -> None:
    if not any(point == path or point.startswith(f"{path}/") for point in kept):
        shutil.rmtree(path)
        return
    if path in kept:
        return
    for name in os.listdir(path):
        child = f"{path}/{name}"
        if os.path.isdir(child) and not os.path.islink(child):
            _remove_below(child, kept)
        elif child not in kept:
            Path(child).unlink()
