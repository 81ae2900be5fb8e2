"""No other user can block a run or a timer with a lock."""

from __future__ import annotations

import contextlib
import fcntl
import os
import stat
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from kubeboot.base import errors
from kubeboot.components.credentials import certificate_timer
from kubeboot.host import commands, locks, scripts
from kubeboot.host.shell import lock_files

pytestmark = pytest.mark.needs("linux")
NOBODY = 65534


def takes_locally(lock: Path) -> bool:
    with contextlib.suppress(errors.Occupied), locks.hold(str(lock), "us", "machine"):
        return True
    return False


def takes_over_ssh(lock: Path) -> bool:
    argv = scripts.lock(str(lock), "us", "mark", 5.0)
    return subprocess.run(argv, input=b"", capture_output=True).stdout == b"held\n"


def takes_for_packages(lock: Path) -> bool:
    script = lock_files.RUN_LOCKED.replace("flock --close", "flock --nonblock --close")
    return subprocess.run(commands.sh("test", script, str(lock), "true")).returncode == 0


def timer_works(lock: Path) -> bool:
    return subprocess.run(commands.sh("test", f'{lock_files.IS_HELD}is_held "$1"', str(lock))).returncode == 1


TAKERS = (takes_locally, takes_over_ssh, takes_for_packages)


def public_file(directory: Path) -> Path:
    """Return a lock file that others can read, with the description of a killed run."""
    lock = directory / "lock"
    lock.write_text("ada: kubeboot up\n")
    lock.chmod(0o644)
    return lock


@contextlib.contextmanager
def held_by(user: int | None, path: Path) -> Iterator[None]:
    descriptor = os.open(path, os.O_RDONLY)
    fcntl.flock(descriptor, fcntl.LOCK_EX)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, pass_fds=[descriptor], user=user):
        os.close(descriptor)
        yield


@pytest.mark.parametrize("takes", TAKERS)
def test_only_its_owner_can_open_a_lock_file(takes: Callable[[Path], bool], tmp_path: Path) -> None:
    assert takes(tmp_path / "new")
    with public_file(tmp_path).open() as opened_before:
        assert takes(tmp_path / "lock")
        fcntl.flock(opened_before, fcntl.LOCK_EX)
        assert takes(tmp_path / "lock")
    modes = {each.name: stat.S_IMODE(each.stat().st_mode) for each in tmp_path.iterdir()}
    assert modes == {"new": 0o600, "lock": 0o600}


@pytest.mark.needs("root")
@pytest.mark.parametrize("takes", [*TAKERS, timer_works])
def test_another_users_lock_is_ignored(takes: Callable[[Path], bool], tmp_path: Path) -> None:
    with held_by(NOBODY, lock := public_file(tmp_path)):
        assert takes(lock)


@pytest.mark.needs("root")
def test_another_users_lock_of_a_directory_is_ignored(tmp_path: Path) -> None:
    tmp_path.chmod(0o755)
    with held_by(NOBODY, tmp_path):
        assert timer_works(tmp_path)


@pytest.mark.parametrize("takes", [*TAKERS, timer_works])
def test_the_lock_of_a_replaced_file_is_respected(takes: Callable[[Path], bool], tmp_path: Path) -> None:
    lock = public_file(tmp_path)
    assert takes_locally(lock)
    lock.write_text("ada: kubeboot up\n")
    with held_by(None, lock):
        assert not takes(lock)
    assert takes(lock)


@pytest.mark.needs("root")
def test_only_one_of_several_runs_gets_a_replaced_lock(tmp_path: Path) -> None:
    lock = public_file(tmp_path)
    with held_by(NOBODY, lock), contextlib.ExitStack() as stack:

        def takes(number: int) -> bool:
            argv = scripts.lock(str(lock), "us", f"mark-{number}", 60.0)
            run = stack.enter_context(subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
            return run.stdout is not None and run.stdout.readline() == b"held\n"

        with ThreadPoolExecutor(6) as pool:
            assert sum(pool.map(takes, range(6))) == 1


def test_the_renewal_script_has_the_same_rule() -> None:
    assert lock_files.IS_HELD in certificate_timer.script()
