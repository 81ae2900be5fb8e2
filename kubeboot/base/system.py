"""The operating system that kubeboot itself runs on. A workstation may run macOS, but a node needs Linux."""

from __future__ import annotations

import contextlib
import resource
import sys

from kubeboot.base import errors

PLATFORM: str = sys.platform
SEARCH_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
OPEN_FILES = 1024
"""Linux's default limit, and the most that select(2) supports. macOS's default is 256."""


def require_linux(subject: str, hint: str) -> None:
    """Raise UsageProblem unless this machine runs Linux."""
    if PLATFORM != "linux":
        name = "macOS" if PLATFORM == "darwin" else PLATFORM
        raise errors.UsageProblem(f"{subject}, but this machine runs {name}", hint=hint)


def raise_open_file_limit() -> None:
    """Raise a low soft limit, so that there are enough file descriptors for a fleet's SSH connections."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = OPEN_FILES if hard == resource.RLIM_INFINITY else min(OPEN_FILES, hard)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        with contextlib.suppress(OSError, ValueError):  # small fleets work without it
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
