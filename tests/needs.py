"""A pytest plugin for tests that need a program, a privilege or an operating system.

Mark the test with `@pytest.mark.needs("linux", "root", "nft")`, or call `require` in a fixture or helper.
A name is a key of SYSTEMS or PRIVILEGES, or else a program. If something is missing, the test is skipped with
the reason. In CI (CI=true), a missing program or privilege fails the test, so that no test is lost unnoticed.
"""

from __future__ import annotations

import functools
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest


class Need(NamedTuple):
    description: str
    is_met: Callable[[], object]


@functools.cache
def _can_create_namespaces() -> bool:
    """Root in an unprivileged container cannot."""
    command = ("unshare", "--mount", "--net", "true")
    return bool(shutil.which("unshare")) and subprocess.run(command, capture_output=True).returncode == 0


SYSTEMS = {
    "linux": Need("Linux", lambda: sys.platform == "linux"),
    "debian": Need("Debian or a derivative", Path("/etc/dpkg/origins/debian").exists),
}
PRIVILEGES = {
    "root": Need("root", lambda: os.geteuid() == 0),
    "namespaces": Need("the privilege to create mounts and network namespaces", _can_create_namespaces),
}


def _need(name: str) -> Need:
    program = Need(f"the program {name}", lambda: shutil.which(name))
    return SYSTEMS.get(name) or PRIVILEGES.get(name) or program


def require(*names: str) -> None:
    """Skip or fail the current test unless this computer has everything that is named."""
    __tracebackhide__ = True
    if missing := [name for name in dict.fromkeys(names) if not _need(name).is_met()]:
        systems = [name for name in missing if name in SYSTEMS]
        reason = "needs " + " and ".join(_need(name).description for name in systems or missing)
        if not systems and os.environ.get("CI", "").lower() in ("true", "1"):
            pytest.fail(f"{reason}, and CI must not skip it", pytrace=False)
        pytest.skip(reason)


def pytest_configure() -> None:
    """Also find the programs of a virtual environment that is not activated, and sshd as an ordinary user."""
    own = [str(Path(sys.executable).parent)] if sys.prefix != sys.base_prefix else []
    os.environ["PATH"] = os.pathsep.join(dict.fromkeys((*own, *os.get_exec_path(), "/usr/sbin")))


@pytest.hookimpl(tryfirst=True)  # before any fixture starts
def pytest_runtest_setup(item: pytest.Item) -> None:
    require(*(name for mark in item.iter_markers("needs") for name in mark.args))
