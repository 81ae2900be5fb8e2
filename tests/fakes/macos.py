"""Makes this process resemble macOS. `python -m tests.fakes.macos ARGUMENTS` runs kubeboot that way."""

from __future__ import annotations

import errno
import os
import resource
import signal
import socket
import sys
import tempfile
import time
from typing import Any

import pytest

from kubeboot.base import system
from kubeboot.cli import main

_LINUX_ONLY = {
    os: (
        "memfd_create", "O_TMPFILE", "O_PATH", "O_DIRECT", "O_NOATIME", "fdatasync", "pipe2", "pidfd_open",
        "sched_getaffinity", "posix_fadvise", "posix_fallocate", "splice", "eventfd", "getrandom", "waitid",
    ),
    resource: ("prlimit",),
    signal: ("sigtimedwait", "sigwaitinfo", "pidfd_send_signal"),
    socket: ("AF_NETLINK", "SO_PEERCRED", "SOCK_CLOEXEC", "TCP_KEEPIDLE", "TCP_USER_TIMEOUT"),
    time: ("CLOCK_BOOTTIME",),
}  # fmt: skip
_LINUX_PATHS = ("/proc/", "/sys/", "/run/", "/etc/os-release")


def imitate(monkeypatch: pytest.MonkeyPatch) -> None:
    """Remove the functions and constants that Python lacks on macOS."""
    monkeypatch.setattr(system, "PLATFORM", "darwin")
    monkeypatch.setattr(tempfile, "_O_TMPFILE_WORKS", False)
    for module, names in _LINUX_ONLY.items():
        for name in names:
            monkeypatch.delattr(module, name, raising=False)


def _hide_linux_paths(event: str, arguments: tuple[Any, ...]) -> None:
    is_access = event in ("open", "os.listdir", "os.scandir", "os.mkdir")
    if is_access and f"{arguments[0]}/".startswith(_LINUX_PATHS):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])


if __name__ == "__main__":
    imitate(pytest.MonkeyPatch())
    sys.addaudithook(_hide_linux_paths)
    main.run()
