"""The relay that is used if sshd forbids forwarding, tested with real bash and real loopback sockets."""

from __future__ import annotations

import socket
import subprocess
from collections.abc import Iterator

import pytest

from kubeboot.host import scripts
from tests.every import every

pytestmark = pytest.mark.needs("linux")

WITHIN = 60.0


@pytest.fixture
def listener() -> Iterator[socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(WITHIN)
        yield server


def started(listener: socket.socket) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        scripts.relay("127.0.0.1", listener.getsockname()[1]),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )


@every("turn", range(40))
def test_the_relay_exits_when_the_server_sends_data_and_disconnects(
    listener: socket.socket, turn: int
) -> None:
    """The test runs 40 times to catch a race: bash may see the exit before it starts to wait for it."""
    with started(listener) as relay:
        server, _ = listener.accept()
        with server:
            server.sendall(b"bye")
        assert relay.stdout is not None
        assert relay.stdout.read() == b"open\nbye"
        relay.wait(WITHIN)


def test_the_relay_exits_when_its_client_disconnects(listener: socket.socket) -> None:
    with started(listener) as relay:
        server, _ = listener.accept()
        server.settimeout(WITHIN)
        with server:
            relay.communicate(b"word", timeout=WITHIN)
            assert server.recv(16) == b"word"
            assert server.recv(16) == b""


def test_a_port_without_a_listener_is_not_reported_as_open() -> None:
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        asked = subprocess.run(
            scripts.relay("127.0.0.1", bound.getsockname()[1]),
            capture_output=True,
            timeout=WITHIN,
        )
    assert (asked.returncode, asked.stdout) == (1, b"")
    assert b"refused" in asked.stderr
