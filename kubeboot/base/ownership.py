"""Who controls a file on this computer: the caller, or also another user."""

from __future__ import annotations

import contextlib
import errno
import grp
import os
import pwd
import stat
import sys
from pathlib import Path
from typing import NamedTuple

from kubeboot.base.quoting import arg

_MAX_LINKS = 40


class OtherWriter(NamedTuple):
    """Why another user can change a file, and the command that ends it."""

    why: str
    fix: str


def callers() -> frozenset[int]:
    """Return root, the current user and, under sudo, the user who ran it."""
    invoker = os.environ.get("SUDO_UID", "") if os.geteuid() == 0 else ""
    return frozenset((0, os.geteuid(), int(invoker) if invoker.isdecimal() else 0))


def follow(path: str | os.PathLike[str]) -> list[tuple[Path, os.stat_result | None]]:
    """Return each link from the path to its file, and then the file, whose status is None if it is absent."""
    found: list[tuple[Path, os.stat_result | None]] = []
    step = Path(path)
    for _ in range(_MAX_LINKS):
        step = Path(os.path.realpath(step.parent), step.name)
        try:
            status = step.lstat()
        except FileNotFoundError:
            return [*found, (step, None)]
        found.append((step, status))
        if not stat.S_ISLNK(status.st_mode):
            return found
        step = step.parent / step.readlink()
    raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), os.fspath(path))


def is_shared_folder(path: Path, owner: int) -> bool:
    """Return whether the owner is that of the whole file system, as in Vagrant's and WSL's shared folders."""
    return next(filter(os.path.ismount, path.parents), path.parent).stat().st_uid == owner


def find_other_writer(path: str) -> OtherWriter | None:
    """Return how another user can change the file: as an owner, or by its mode or that of a directory."""
    with contextlib.suppress(OSError):  # A file that cannot be examined cannot be read either.
        for step, status in follow(path):
            for place, found in ((step, status), (step.parent, step.parent.stat())):
                quoted = arg(place, own=True)
                if found and found.st_uid not in callers():
                    return OtherWriter(f"{place} belongs to another user", f"sudo chown -h $USER {quoted}")
                if found and _others_can_write(place, found):
                    return OtherWriter(f"other users can change {place}", f"chmod go-w {quoted}")
    return None


def _others_can_write(path: Path, status: os.stat_result) -> bool:
    mode = status.st_mode
    if stat.S_ISLNK(mode) or (stat.S_ISDIR(mode) and mode & stat.S_ISVTX):
        return False
    if mode & stat.S_IWGRP and (_has_acl(path) or not _is_private_group(status.st_gid)):
        return True
    return bool(mode & stat.S_IWOTH)


def _has_acl(path: Path) -> bool:
    """With an ACL, the group's bits are the limit for all users whom it names."""
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            return "system.posix_acl_access" in os.listxattr(path)
    return False


def _is_private_group(gid: int) -> bool:
    """Many distributions give each user a group of the same name, and a umask that lets it write."""
    try:
        group = grp.getgrgid(gid)
        return all(pwd.getpwnam(name).pw_uid in callers() for name in (group.gr_name, *group.gr_mem))
    except KeyError:
        return False
