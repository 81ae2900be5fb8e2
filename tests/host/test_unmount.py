"""Unmounting a volume whose server is gone."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

import pytest

from kubeboot.base import errors
from kubeboot.host.api import CommandFailed
from kubeboot.host.command import Result, timeout_error
from kubeboot.host.local import LocalHost

FORCED = "umount -f -l -c -i -- /v"
WITH_SILENT_SERVER = """
import ctypes, os, sys
from kubeboot.base import errors
from kubeboot.host import local

point, device = sys.argv[1], os.open("/dev/fuse", os.O_RDWR)
options = f"fd={device},rootmode=40000,user_id=0,group_id=0".encode()
assert ctypes.CDLL(None).mount(b"silent", point.encode(), b"fuse", 0, options) == 0
host = local.LocalHost()
host._runner = lambda argv, stdin, _: local.run(argv, stdin, 2.0)
try:
    host.unmount_cleanly(point)
except errors.TimedOut:
    pass
assert point in open("/proc/self/mounts").read()
host.unmount(point)
assert point not in open("/proc/self/mounts").read()
"""
"""Nobody reads the device, so every access to the mount hangs."""


def unmount(*answers: bytes | None, cleanly: bool = False) -> list[str]:
    """Return the commands that run. Each answer is an error message, or None for a command that hangs."""
    commands: list[str] = []

    def run(argv: tuple[str, ...], stdin: Iterable[bytes], deadline: float) -> Result:
        commands.append(" ".join(argv))
        if (answer := answers[len(commands) - 1]) is None:
            raise timeout_error(argv, deadline, "w-1")
        return Result(32 if answer else 0, b"", answer)

    host = LocalHost()
    host._runner = run
    (host.unmount_cleanly if cleanly else host.unmount)("/v")
    return commands


@pytest.mark.parametrize(
    ("answers", "later"),
    [
        ((b"",), []),
        ((b"umount: /v: not mounted.",), []),
        ((b"umount: /v: target is busy.", b""), ["umount -l -- /v"]),
        ((b"umount.nfs: /v: device is busy", None, b""), ["umount -l -- /v", FORCED]),
        ((None, b""), [FORCED]),
        ((None, b"umount: /v: not mounted."), [FORCED]),
        ((b"umount.nfs4: /v: Stale file handle", b""), [FORCED]),
    ],
)
def test_force_is_the_last_resort(answers: tuple[bytes | None, ...], later: list[str]) -> None:
    assert unmount(*answers) == ["umount -- /v", *later]


def test_a_mount_that_resists_force_is_an_error() -> None:
    with pytest.raises(CommandFailed, match="must be superuser"):
        unmount(None, b"umount: /v: must be superuser to unmount.")


@pytest.mark.parametrize("flushed", [b"", b"sync: error opening '/v': Transport endpoint is not connected"])
def test_a_volume_is_written_back_while_it_is_still_in_the_mount_table(flushed: bytes) -> None:
    assert unmount(flushed, b"", cleanly=True) == ["sync -f -- /v", "umount -- /v"]


@pytest.mark.parametrize(
    "answers",
    [
        (None,),
        (b"", None),
        (b"", b"umount: /v: target is busy."),
        (b"", b"umount.nfs4: /v: Stale file handle"),
    ],
)
def test_a_volume_is_neither_forced_off_nor_detached(answers: tuple[bytes | None, ...]) -> None:
    with pytest.raises((CommandFailed, errors.TimedOut), match="/v"):
        unmount(*answers, cleanly=True)


@pytest.mark.slow
@pytest.mark.needs("linux", "root")
def test_a_file_system_that_never_responds_is_unmounted_only_by_force(tmp_path: Path) -> None:
    private = ("unshare", "--mount", "--propagation=private")
    if subprocess.run((*private, "test", "-c", "/dev/fuse"), check=False).returncode:
        pytest.skip("needs FUSE and a mount namespace")
    subprocess.run((*private, sys.executable, "-c", WITH_SILENT_SERVER, tmp_path), check=True, timeout=60)
