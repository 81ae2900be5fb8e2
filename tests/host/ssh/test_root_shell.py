"""The persistent root shell on an SSH channel: its input, its output and its lifecycle."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeboot.host.api import ConnectionLost
from kubeboot.host.command import Result
from kubeboot.host.shell import run
from kubeboot.host.ssh import exec
from kubeboot.host.ssh.connection import Connection
from kubeboot.host.ssh.exec import Reply, RootShell
from kubeboot.host.ssh.host import SshHost
from kubeboot.host.ssh.login import Login
from tests.fakes import sshd as servers
from tests.fakes.sshd import Sshd

pytestmark = pytest.mark.ssh

WORDS = os.fsdecode(bytes(range(1, 256)))
BYTES = bytes(range(256)) * 2
MARK = b"0123456789abcdef" * 2
SHELLS = [name for name in ("dash", "bash", "busybox") if shutil.which(name)]


class Channel:
    """A stub of an open channel, with only the attributes that the shell reads."""

    closed = eof_received = False
    active = True


def told(*commands: tuple[tuple[str, ...], bytes]) -> bytes:
    """Return the bytes that are sent to a shell to run these commands in sequence."""
    shell, sent = RootShell(Channel(), MARK), b""  # type: ignore[arg-type]
    for argv, stdin in commands:
        line = exec.shell_line(argv, (stdin,))
        assert line is not None
        sent += shell.begin(line)[0]
        shell.used = True
    return sent


def shell(name: str, given: bytes) -> subprocess.CompletedProcess[bytes]:
    argv = (name, *(("sh",) if name == "busybox" else ()), "-c", run.ROOT_SHELL, "standing")
    return subprocess.run(argv, input=given, capture_output=True, env={**os.environ, "LC_ALL": "C"})


@pytest.mark.needs("linux")
@pytest.mark.parametrize("name", SHELLS)
def test_every_byte_of_arguments_and_input_arrives(name: str) -> None:
    done = shell(name, told((("printf", "%s", WORDS), b""), (("cat",), BYTES), (("no-such",), b"")))
    assert done.stdout == os.fsencode(WORDS) + MARK + b"0\n" + BYTES + MARK + b"0\n" + MARK + b"127\n"
    assert done.stderr.count(MARK + b"\n") == 3 and b"not found" in done.stderr


@pytest.mark.needs("linux")
@pytest.mark.parametrize("name", SHELLS)
def test_a_truncated_command_is_not_run(name: str, tmp_path: Path) -> None:
    path = tmp_path / "there"
    whole = told((("touch", str(path)), b""))
    for size in range(0, len(whole), 3):
        shell(name, whole[:size])
        assert not path.exists(), whole[:size]
    shell(name, whole)
    assert path.exists()


@pytest.mark.needs("linux")
@pytest.mark.parametrize("name", SHELLS)
def test_a_command_does_not_affect_the_next_one(name: str) -> None:
    """Neither the command's shell state nor its unread input carries over."""
    first = ("sh", "-c", "mark=x; cd /; umask 0; exit 3")
    done = shell(name, told((first, BYTES * 40), (("sh", "-c", "umask; pwd"), b"")))
    mask = subprocess.run(("sh", "-c", "umask; pwd"), capture_output=True).stdout
    assert done.stdout == MARK + b"3\n" + mask + MARK + b"0\n"


def test_a_long_command_or_input_is_not_sent_to_the_persistent_shell() -> None:
    assert exec.shell_line(("cat",), (b"x" * 30_000,))
    assert exec.shell_line(("cat",), (b"x" * 60_000,)) is None
    assert exec.shell_line(("echo", "x" * 60_000), ()) is None


def test_a_reply_is_complete_when_both_streams_have_reached_the_marker() -> None:
    reply = Reply(MARK)
    for stream, data in (
        (reply.out, b"out" + MARK[:20]),
        (reply.out, MARK[20:] + b"4"),
        (reply.out, b"4\n"),
        (reply.err, b"err" + MARK),
    ):
        stream.extend(data)
        assert reply.status() is None
    reply.err.extend(b"\n")
    assert reply.status() == 44
    assert reply.result(44) == Result(44, b"out", b"err")


@pytest.fixture
def sshd(tmp_path: Path) -> Iterator[Sshd]:
    with servers.running(tmp_path / "sshd") as server:
        yield server


@contextlib.contextmanager
def reached(server: Sshd) -> Iterator[SshHost]:
    with contextlib.closing(SshHost(Connection(Login(server.name, server.ssh_config)))) as host:
        yield host


def sessions(server: Sshd) -> int:
    """Return the number of sessions that sshd has started."""
    return (server.folder / "log").read_text().count("Starting session: command")


def test_many_commands_use_one_session(sshd: Sshd, tmp_path: Path) -> None:
    owner = f"{os.getuid()}:{os.getgid()}"
    with reached(sshd) as host:
        for number in range(5):
            host.write(f"{tmp_path}/{number}", BYTES, owner=owner)
            assert host.read(f"{tmp_path}/{number}") == BYTES
        assert host.connection.run(("sh", "-c", "echo out; echo err >&2; exit 7"), (), 9.0) == Result(
            7, b"out\n", b"err\n"
        )
    assert sessions(sshd) == 1


def test_a_killed_shell_raises_connection_lost_and_the_next_command_gets_a_new_shell(sshd: Sshd) -> None:
    with reached(sshd) as host:
        assert host.read("/etc/hostname")
        with pytest.raises(ConnectionLost, match="while a command was running"):
            host.connection.run(("sh", "-c", 'kill -9 "$PPID"'), (), 9.0)
        assert host.read("/etc/hostname")
    assert sessions(sshd) == 2


def test_an_idle_shell_gives_up_its_session(tmp_path: Path) -> None:
    """The session is needed for a lock, and for input that is too long for the shell."""
    with servers.running(tmp_path / "sshd", more="MaxSessions 1") as sshd, reached(sshd) as host:
        assert host.read("/etc/hostname")
        assert host.connection.run(("wc", "-c"), (b"x" * 100_000,), 9.0).out == b"100000\n"
        assert host.read("/etc/hostname")
        with host.lock(str(tmp_path / "lock"), "us"):
            assert (sshd.folder / "log").read_text().count("Accepted publickey") == 1
