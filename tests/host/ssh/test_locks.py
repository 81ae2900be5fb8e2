"""A lock over SSH is held while its run is alive, and is reacquired after a lost connection."""

from __future__ import annotations

import contextlib
import dataclasses
import os
import signal
import subprocess
import time
from pathlib import Path

import paramiko
import pytest

from kubeboot.base import errors
from kubeboot.host import scripts
from kubeboot.host.local import LocalHost
from kubeboot.host.ssh import host as ssh_host
from tests.fakes.ssh_machine import PATIENT, free, reached, until
from tests.fakes.sshd import Sshd

pytestmark = pytest.mark.ssh


def test_a_lost_lock_is_reacquired_before_the_next_write(sshd: Sshd, tmp_path: Path) -> None:
    lock, path = str(tmp_path / "lock"), str(tmp_path / "file")
    owner = "{0.st_uid}:{0.st_gid}".format(tmp_path.stat())
    with reached(sshd) as host, host.lock(lock, "us"):
        sshd.drop()
        host.write(path, b"1", owner=owner)
        with pytest.raises(errors.Occupied), LocalHost("machine").lock(lock, "them"):
            pytest.fail("it was not held")
        sshd.drop()
        until(lambda: free(lock))
        with (
            LocalHost("machine").lock(lock, "them"),
            pytest.raises(errors.Occupied, match="them"),
        ):
            host.write(path, b"2", owner=owner)
    assert Path(path).read_bytes() == b"1"


def test_a_disconnect_right_after_the_lock_check_causes_no_unlocked_write(
    sshd: Sshd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    lock, path = str(tmp_path / "lock"), tmp_path / "file"
    owner = "{0.st_uid}:{0.st_gid}".format(tmp_path.stat())
    with reached(sshd) as host, host.lock(lock, "us"), contextlib.ExitStack() as others:

        def lose_to_another_run(held: ssh_host.RemoteLock) -> None:
            monkeypatch.undo()
            sshd.drop()
            until(lambda: free(lock) and not held.is_held)
            assert host.read(str(path)) is None  # a read reconnects without the lock
            others.enter_context(LocalHost("machine").lock(lock, "them"))

        monkeypatch.setattr(ssh_host.RemoteLock, "ensure", lose_to_another_run)
        with pytest.raises(errors.Occupied, match="them"):
            host.write(str(path), b"1", owner=owner)
    assert not path.exists()


@pytest.mark.parametrize("lost", [EOFError(), OSError("Socket is closed"), paramiko.SSHException("no keys")])
def test_a_disconnect_while_describing_the_lock_holder_is_left_to_the_next_write(
    sshd: Sshd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, lost: Exception
) -> None:
    lock, path = str(tmp_path / "lock"), tmp_path / "file"
    owner = "{0.st_uid}:{0.st_gid}".format(tmp_path.stat())

    def cut(channel: paramiko.Channel, data: bytes) -> None:
        raise lost

    with reached(sshd) as host, host.lock(lock, "us"):
        with monkeypatch.context() as patch:
            patch.setattr(paramiko.Channel, "sendall", cut)
            host.describe_lock_holder(lock, "at step etcd/member")
        host.write(str(path), b"1", owner=owner)
    assert path.read_bytes() == b"1"


def test_a_run_takes_over_the_lock_from_its_own_stale_session(sshd: Sshd, tmp_path: Path) -> None:
    """The machine does not notice the lost connection, so the old session remains and holds the lock."""
    lock, path = str(tmp_path / "lock"), tmp_path / "file"
    owner = "{0.st_uid}:{0.st_gid}".format(tmp_path.stat())
    quick = dataclasses.replace(PATIENT, idle=1.0, answer=2.0)
    with reached(sshd, quick) as host, host.lock(lock, "us"):
        sshd.freeze()
        host.write(str(path), b"1", owner=owner)
        with pytest.raises(errors.Occupied, match="by us"), LocalHost("machine").lock(lock, "them"):
            pytest.fail("it was not held")
    assert path.read_bytes() == b"1"


def test_slow_lock_acquisition_is_not_treated_as_a_lost_connection(sshd: Sshd) -> None:
    slow = ("sh", "-c", "sleep 1; echo held; cat")
    with (
        reached(sshd, dataclasses.replace(PATIENT, idle=0.2)) as host,
        host.connection.running(slow) as (line, _),
    ):
        assert line == b"held\n"


def test_stopping_the_test_sshd_kills_orphaned_frozen_processes(sshd: Sshd, tmp_path: Path) -> None:
    """After a test fails midway, an orphaned stopped process would otherwise remain forever."""
    with (
        reached(sshd) as host,
        host.lock(str(tmp_path / "lock"), "us"),
    ):
        sshd.freeze()
        first, *others = sshd.sessions()
        os.kill(first, signal.SIGKILL)
        until(lambda: sshd.sessions() == [])
        assert any(map(_stopped, others))
        sshd.stop()
        until(lambda: not any(map(_stopped, others)))


def _stopped(pid: int) -> bool:
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "T"
    return False


@pytest.mark.needs("linux")
def test_a_lock_is_waited_for_if_its_new_holder_has_not_identified_itself_yet(tmp_path: Path) -> None:
    """A run lost two connections, and the session of the second has terminated that of the first."""
    lock = tmp_path / "lock"
    lock.write_text("us\nmark 999999999\n")
    with subprocess.Popen(
        ("flock", lock, "sh", "-c", "echo has; sleep 0.5"), stdout=subprocess.PIPE
    ) as other:
        assert other.stdout is not None and other.stdout.readline() == b"has\n"
        argv = scripts.lock(str(lock), "us", "mark", 5.0)
        with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as mine:
            assert mine.stdout is not None and mine.stdout.readline() == b"held\n"
        argv = scripts.lock(str(lock), "them", "another", 5.0)
        assert subprocess.run(argv, input=b"", stdout=subprocess.PIPE).stdout == b"held\n"


@pytest.mark.needs("linux")
def test_a_lock_excludes_another_run_with_the_same_holder_name(tmp_path: Path) -> None:
    """Different marks identify different runs."""
    first, second = (scripts.lock(str(tmp_path / "lock"), "us", mark, 60.0) for mark in ("one", "two"))
    with subprocess.Popen(first, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as run:
        assert run.stdout and run.stdout.readline() == b"held\n"
        taken = subprocess.run(second, input=b"", capture_output=True)
        assert (taken.returncode, taken.stdout.splitlines()[0]) == (scripts.LOCK_TAKEN, b"us")


@pytest.mark.needs("linux")
def test_a_lock_is_released_when_its_heartbeats_stop(tmp_path: Path) -> None:
    """The run keeps its connection open but sends nothing."""
    argv = scripts.lock(str(tmp_path / "lock"), "us", "one", 0.2)
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as run:
        assert run.stdout and run.stdout.readline() == b"held\n"
        assert run.wait(60.0) == 0
        assert free(str(tmp_path / "lock"))


@pytest.mark.slow
def test_a_lock_is_held_as_long_as_its_holder_sends_heartbeats(
    sshd: Sshd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The heartbeat interval is much shorter than the lock timeout on the machine."""
    assert ssh_host.HEARTBEAT <= ssh_host.LOCK_TIMEOUT / 2
    monkeypatch.setattr(ssh_host, "LOCK_TIMEOUT", 2.5)
    monkeypatch.setattr(ssh_host, "HEARTBEAT", 0.1)
    with reached(sshd) as host, host.lock(str(tmp_path / "lock"), "us"):
        time.sleep(3.5)
        assert not free(str(tmp_path / "lock"))
