"""A pytest plugin for tests that need a program, a privilege or an operating system.

Mark the test with `@pytest.mark.needs("linux", "root", "nft")`, or call `require` in a fixture or helper.
A name is a key of SYSTEMS or CAPABILITIES, or else a program. If something is missing, the test is skipped
with the reason. In CI (CI=true) it fails instead, unless it is for another system.
"""

from __future__ import annotations

import functools
import grp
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


def _can_assign_terminals() -> bool:
    """sshd gives each terminal to the group tty. Only root may do that, unless /dev/pts already has."""
    controller, terminal = os.openpty()
    try:
        os.fchown(terminal, -1, grp.getgrnam("tty").gr_gid)
    except PermissionError:
        return False
    finally:
        os.close(terminal)
        os.close(controller)
    return True


def _has_default_route() -> bool:
    return bool(shutil.which("ip") and subprocess.check_output(("ip", "route", "show", "default")))


SYSTEMS = {
    "linux": Need("Linux", lambda: sys.platform == "linux"),
    "debian": Need("Debian or a derivative", Path("/etc/dpkg/origins/debian").exists),
}
CAPABILITIES = {
    "root": Need("root", lambda: os.geteuid() == 0),
    "namespaces": Need("the privilege to create mounts and network namespaces", _can_create_namespaces),
    "terminals": Need("the privilege to give a terminal to the group tty", _can_assign_terminals),
    "route": Need("a default route", _has_default_route),
}


def _need(name: str) -> Need:
    program = Need(f"the program {name}", lambda: shutil.which(name))
    return SYSTEMS.get(name) or CAPABILITIES.get(name) or program


def require(*names: str) -> None:
    """Skip or fail the current test unless this computer has everything that is named."""
    __tracebackhide__ = True
    for name in names:
        if name in SYSTEMS and not SYSTEMS[name].is_met():
            pytest.skip(f"needs {SYSTEMS[name].description}")
    if missing := [need.description for need in map(_need, dict.fromkeys(names)) if not need.is_met()]:
        reason = "needs " + " and ".join(missing)
        if os.environ.get("CI", "").lower() in ("true", "1"):
            pytest.fail(f"{reason}, and CI must not skip it", pytrace=False)
        pytest.skip(reason)


def pytest_configure() -> None:
    """Also find the programs of a virtual environment that is not activated, and sshd as an ordinary user."""
    own = [str(Path(sys.executable).parent)] if sys.prefix != sys.base_prefix else []
    os.environ["PATH"] = os.pathsep.join(dict.fromkeys((*own, *os.get_exec_path(), "/usr/sbin")))


@pytest.hookimpl(tryfirst=True)  # before any fixture starts
def pytest_runtest_setup(item: pytest.Item) -> None:
    try:
        require(*(name for mark in item.iter_markers("needs") for name in mark.args))
    except pytest.skip.Exception as skipped:
        item.add_marker(pytest.mark.skip(skipped.msg))  # pytest then reports the test's location
