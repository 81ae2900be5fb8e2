"""SSH failures: each produces its own clear error within a time limit and leaves nothing half done."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import io
import socket
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from kubeboot.base import errors
from kubeboot.host.api import ConnectionLost
from kubeboot.host.command import Result
from kubeboot.host.ssh.connection import Connection
from kubeboot.host.ssh.errors import EncryptedKey
from kubeboot.host.ssh.host import SshHost
from kubeboot.host.ssh.login import Deadlines, Login
from tests.fakes import ports
from tests.fakes import sshd as servers
from tests.fakes.ssh_machine import PATIENT, QUICK, failing, in_thread, reached, until
from tests.fakes.sshd import Sshd

pytestmark = [pytest.mark.ssh, pytest.mark.slow]

HASTY = Deadlines(banner=0.5, handshake=0.6)


def test_a_refused_connection_is_reported_as_unreachable(sshd: Sshd) -> None:
    sshd.stop()
    with reached(sshd) as host:
        error = failing(host)
    assert error.reason == "KB_UNREACHABLE"
    assert f":{sshd.port}: connection refused" in str(error) and "tried for 15" in str(error)


def test_a_name_that_does_not_resolve_is_reported() -> None:
    host = SshHost(Connection(Login("machine", "", host="no-such-machine.invalid", deadlines=PATIENT)))
    assert "cannot be resolved" in str(failing(host))


def test_a_rejected_login_is_an_authentication_error(sshd: Sshd) -> None:
    (sshd.folder / "authorized_keys").write_text("")
    with reached(sshd) as host:
        error = failing(host)
    assert error.reason == "KB_AUTH"


def test_an_encrypted_key_requires_its_passphrase(sshd: Sshd) -> None:
    (sshd.folder / "client_key").unlink()
    sshd.make_key("client_key", "geheim")
    (sshd.folder / "authorized_keys").write_text((sshd.folder / "client_key.pub").read_text())
    for wrong in (None, "gemein"):
        with reached(sshd, passphrase=wrong) as host:
            error = failing(host)
        assert isinstance(error, EncryptedKey)
        assert (error.reason, error.file) == ("KB_AUTH", f"{sshd.folder}/client_key")
    with reached(sshd, passphrase="geheim") as host:
        assert host.read("/etc/hostname")
        assert "geheim" not in repr(host.connection._login)


@contextlib.contextmanager
def listening(answer: Callable[[socket.socket], None]) -> Iterator[Login]:
    """Run a TCP server that is not an SSH server, and yield a login for it."""
    with socket.create_server(("127.0.0.1", 0)) as server, contextlib.ExitStack() as open_sockets:

        def serve() -> None:
            with contextlib.suppress(OSError):
                while True:
                    answer(open_sockets.enter_context(server.accept()[0]))

        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        port = server.getsockname()[1]
        yield Login("machine", "", host="127.0.0.1", port=port, deadlines=HASTY)
        server.shutdown(socket.SHUT_RDWR)
        thread.join()


@pytest.mark.parametrize(
    "answer",
    [
        lambda near: None,
        lambda near: near.close(),
        lambda near: near.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n"),
    ],
    ids=["silence", "hangs up", "speaks http"],
)
def test_a_login_to_a_non_ssh_server_fails_quickly(answer: Callable[[socket.socket], None]) -> None:
    with listening(answer) as login:
        began = time.monotonic()
        failing(SshHost(Connection(login)))
        assert time.monotonic() - began < Deadlines().banner


def test_a_read_survives_a_lost_connection(sshd: Sshd) -> None:
    with reached(sshd) as host:
        assert host.read("/etc/hostname")
        sshd.drop()
        assert host.read("/etc/hostname") == Path("/etc/hostname").read_bytes()


def _started(host: SshHost, folder: Path) -> Callable[[], object]:
    """Start a long-running command, and return a function that waits for it to finish."""
    marker = folder / "started"
    argv = ("sh", "-c", ': >"$1"; exec sleep 100', "sh", str(marker))
    ended = in_thread(lambda: host.connection.run(argv, (), 100.0))
    until(marker.exists)
    return ended


def test_a_disconnect_during_a_command_raises_connection_lost(sshd: Sshd, tmp_path: Path) -> None:
    with reached(sshd) as host:
        ended = _started(host, tmp_path)
        sshd.drop()
        with pytest.raises(ConnectionLost, match="lost the connection"):
            ended()
        assert host.read("/etc/hostname")


def test_a_stalled_machine_times_out(sshd: Sshd) -> None:
    with reached(sshd, QUICK) as host:
        assert host.read("/etc/hostname")
        sshd.freeze()
        began = time.monotonic()
        with pytest.raises(ConnectionLost, match="no response"):
            host.connection.run(("true",), (), 100.0)
        assert time.monotonic() - began < 50


def test_a_stall_during_a_command_is_detected(sshd: Sshd, tmp_path: Path) -> None:
    with reached(sshd, QUICK) as host:
        ended = _started(host, tmp_path)
        sshd.freeze()
        with pytest.raises(ConnectionLost, match="no response"):
            ended()


def test_a_silent_command_on_a_responsive_machine_is_not_an_error(sshd: Sshd) -> None:
    with reached(sshd, QUICK) as host:
        assert host.connection.run(("sh", "-c", "sleep 1.2; echo done"), (), 60.0) == Result(
            0, b"done\n", b""
        )


def test_a_command_has_a_deadline_that_is_scaled_like_all_others(sshd: Sshd) -> None:
    with reached(sshd, dataclasses.replace(PATIENT, scale=3.0)) as host:
        began = time.monotonic()
        with pytest.raises(errors.TimedOut, match=r"did not finish within 0\.3 s"):
            host.connection.run(("sleep", "100"), (), 0.1)
        assert time.monotonic() - began < 50
        assert host.read("/etc/hostname")


def test_a_command_may_exit_before_consuming_its_input(sshd: Sshd) -> None:
    endless = iter(lambda: b"x" * (1 << 16), b"")
    with reached(sshd) as host:
        assert host.connection.run(("false",), endless, 60.0).status == 1


def test_a_missing_command_has_status_127(sshd: Sshd) -> None:
    with reached(sshd) as host:
        assert host.connection.run(("no-such-command",), (), 10.0).status == 127


def test_a_late_exit_status_is_waited_for(sshd: Sshd, tmp_path: Path) -> None:
    """The command closes its output early, and its status arrives after several times the idle limit."""
    slow = "exec >&- 2>&-; sleep 1.5; exit 7"
    with reached(sshd, QUICK) as host:
        assert host.connection.run(("sh", "-c", slow), (), 60.0).status == 7
        with pytest.raises(errors.TimedOut):
            host.connection.run(("sh", "-c", "exec >&- 2>&-; sleep 9"), (), 0.6)


def test_a_command_that_is_killed_has_no_status(sshd: Sshd) -> None:
    with reached(sshd) as host, pytest.raises(ConnectionLost, match="while a command was running"):
        host.connection.run(("sh", "-c", "kill -9 $$"), (), 60.0)


def test_a_crash_is_not_taken_for_a_lost_connection(sshd: Sshd) -> None:
    with reached(sshd) as host:
        assert host.connection.run(("sh", "-c", "ulimit -c 0; kill -SEGV $$"), (), 60.0).status == 139


def test_a_port_is_dialled_again_over_a_new_connection(sshd: Sshd) -> None:
    with reached(sshd, QUICK) as host, socket.create_server(("127.0.0.1", 0)) as server:
        assert host.read("/etc/hostname")
        sshd.freeze()
        host.dial("127.0.0.1", server.getsockname()[1], 0.5).close()


def test_one_session_is_enough(tmp_path: Path) -> None:
    """A lock occupies the only session, so other commands take turns on a second connection."""
    with servers.running(tmp_path / "sshd", more="MaxSessions 1") as sshd, reached(sshd) as host:
        with host.lock(str(tmp_path / "lock"), "us"):
            ended = [in_thread(lambda: host.read("/etc/hostname")) for _ in range(8)]
            assert all(end() for end in ended)
        assert host.read("/etc/hostname")
        log = (sshd.folder / "log").read_text()
    assert log.count("Accepted publickey") == 2


def test_a_server_that_allows_no_sessions_gets_a_hint_about_maxsessions(tmp_path: Path) -> None:
    patient = dataclasses.replace(PATIENT, answer=1.5)
    with servers.running(tmp_path / "sshd", more="MaxSessions 0") as sshd, reached(sshd, patient) as host:
        assert "MaxSessions" in str(failing(host).hint)


def test_many_threads_share_one_connection(sshd: Sshd) -> None:
    """The connection survives commands that exit with unread input and more sessions than sshd allows."""
    with reached(sshd) as host:
        ended = [in_thread(lambda: [host.read("/etc/hostname") for _ in range(10)]) for _ in range(20)]
        assert {text for call in ended for text in call()} == {Path("/etc/hostname").read_bytes()}
        log = (sshd.folder / "log").read_text()
    assert log.count("Accepted publickey") == 1


@pytest.mark.parametrize("more", ["", "AllowTcpForwarding no"])
def test_an_address_is_reached_through_the_machine(
    tmp_path: Path, more: str, caplog: pytest.LogCaptureFixture
) -> None:
    """Check data transfer, closing and refused connections.

    The connection uses TCP forwarding, or a relay process on the machine if sshd forbids forwarding.
    """
    with servers.running(tmp_path / "sshd", more=more) as sshd, reached(sshd) as host:
        with socket.create_server(("127.0.0.1", 0)) as server:
            port = server.getsockname()[1]
            with host.dial("127.0.0.1", port) as near:
                far, _ = server.accept()
                near.settimeout(60.0)
                far.settimeout(60.0)
                near.sendall(b"x" * 300_000)
                assert _all_of(far, 300_000) == b"x" * 300_000
                far.sendall(b"answer")
                assert _all_of(near, 6) == b"answer"
                far.close()
                assert near.recv(1) == b""
            with host.dial("127.0.0.1", port) as near:
                far, _ = server.accept()
                far.settimeout(60.0)
            assert far.recv(1) == b""
            far.close()
        with pytest.raises(ConnectionRefusedError):
            host.dial("127.0.0.1", port)
    assert [record for record in caplog.records if record.levelname == "ERROR"] == []


@pytest.mark.parametrize("more", ["", "AllowTcpForwarding no"])
def test_only_a_refused_connection_is_reported_as_refused(tmp_path: Path, more: str) -> None:
    """Threads dial at once. The kernel rejects TCP to loopback's broadcast address as unreachable."""

    def failure(address: str) -> type[OSError]:
        with pytest.raises(OSError) as raised:
            host.dial(address, port, 60.0)
        return raised.type

    expected = {"127.0.0.1": ConnectionRefusedError, "127.255.255.255": OSError}
    with servers.running(tmp_path / "sshd", more=more) as sshd, reached(sshd) as host, ports.kept() as port:
        ended = [in_thread(functools.partial(failure, address)) for address in [*expected] * 4]
        assert [end() for end in ended] == [*expected.values()] * 4


def _all_of(end: socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size and (more := end.recv(size - len(data))):
        data += more
    return data


def test_the_rekey_limit_is_larger_than_any_bundle(sshd: Sshd) -> None:
    """paramiko's default rekeying after 512 MiB breaks a connection whose channels close meanwhile."""
    with reached(sshd) as host:
        assert host.connection._transport.open().packetizer.REKEY_BYTES >= 1 << 35  # type: ignore[attr-defined]


def test_a_user_command_passes_input_output_and_status_through(sshd: Sshd) -> None:
    out, err = io.BytesIO(), io.BytesIO()
    with reached(sshd) as host, (sshd.folder / "sshd_config").open("rb") as config:
        status = host.connection.stream(
            ("sh", "-c", 'cat; echo "$1" >&2; exit 7', "sh", "it's; $HOME"), config, out, err
        )
    assert (status, err.getvalue()) == (7, b"it's; $HOME\n")
    assert out.getvalue() == (sshd.folder / "sshd_config").read_bytes()


@pytest.mark.parametrize("script", ["cat /dev/zero", "yes >&2"])
def test_an_endless_output_is_refused(sshd: Sshd, monkeypatch: pytest.MonkeyPatch, script: str) -> None:
    monkeypatch.setattr("kubeboot.host.ssh.exec.MAX_OUTPUT", 1 << 20)
    argv = ("sh", "-c", script, "endless")
    with reached(sshd) as host:
        for call in (
            lambda: host.connection.run(argv, (), 60.0),
            lambda: host.connection.run(argv, iter(()), 60.0),
            lambda: host.connection.stream(argv, None, io.BytesIO(), io.BytesIO(), deadline=60.0),
        ):
            with pytest.raises(
                errors.KubebootError, match="`endless` was stopped, because it printed more than"
            ):
                call()
        assert host.read("/etc/hostname")


def test_a_broken_output_pipe_is_not_a_connection_error(sshd: Sshd) -> None:
    class Closed(io.BytesIO):
        def write(self, data: object) -> int:
            raise BrokenPipeError(32, "Broken pipe")

    with reached(sshd) as host:
        with pytest.raises(BrokenPipeError):
            host.connection.stream(("yes",), None, Closed(), io.BytesIO())
        assert host.read("/etc/hostname")
