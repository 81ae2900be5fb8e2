"""paramiko still uses the private names and messages on which kubeboot relies.

Most of them would fail silently: an override of a renamed method is never called, and nothing is raised.
"""

from __future__ import annotations

import inspect
import socket
import struct
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from unittest import mock

import paramiko
import pytest
from paramiko.common import MSG_CHANNEL_CLOSE, MSG_CHANNEL_DATA, MSG_CHANNEL_EOF

from kubeboot.host.ssh import errors, exec, hop, identities, transport


@pytest.fixture
def unconnected() -> Iterator[hop.Transport]:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        yield hop.Transport(ours)


@pytest.fixture
def sent(unconnected: hop.Transport) -> list[int]:
    """The type of each message that reaches the wire."""
    kinds: list[int] = []
    unconnected.active = True
    unconnected.clear_to_send.set()
    unconnected.packetizer.send_message = lambda message: kinds.append(message.asbytes()[0])
    return kinds


@pytest.fixture
def channel(unconnected: hop.Transport, sent: list[int]) -> Iterator[paramiko.Channel]:
    opened = paramiko.Channel(1)
    opened._set_transport(unconnected)
    opened._set_window(1 << 20, 1 << 15)
    opened._set_remote_channel(2, 1 << 20, 1 << 15)
    yield opened
    opened.close()


class Overtaken:
    """A channel's lock. When the sender releases it, the reader thread gets the server's CLOSE."""

    def __init__(self, channel: paramiko.Channel) -> None:
        self.channel, self.lock = channel, channel.lock
        self.acquire = self.lock.acquire

    def release(self) -> None:
        self.lock.release()
        self.channel.lock = self.lock
        self.channel._handle_close(paramiko.Message())


SENDERS = pytest.mark.parametrize(
    ("send", "kind"),
    [(lambda each: each.send(b"x"), MSG_CHANNEL_DATA), (paramiko.Channel.shutdown_write, MSG_CHANNEL_EOF)],
    ids=["data", "eof"],
)
Send = Callable[[paramiko.Channel], object]


@SENDERS
def test_paramiko_alone_sends_after_the_close(
    channel: paramiko.Channel, sent: list[int], send: Send, kind: int
) -> None:
    """If this fails, the race may be gone, and `OrderedTransport` with it."""
    channel.lock = Overtaken(channel)
    send(channel)
    assert sent[-2:] == [MSG_CHANNEL_CLOSE, kind]


@SENDERS
def test_an_ordered_channel_sends_nothing_after_the_close(
    channel: paramiko.Channel, sent: list[int], send: Send, kind: int
) -> None:
    assert isinstance(transport.ordered(channel).transport, transport.OrderedTransport)
    channel.send(b"before")
    channel.lock = Overtaken(channel)
    send(channel)
    assert (sent[0], sent[-1], sent.count(MSG_CHANNEL_CLOSE)) == (MSG_CHANNEL_DATA, MSG_CHANNEL_CLOSE, 1)


@pytest.mark.parametrize("stream", ["in_buffer", "in_stderr_buffer"])
def test_either_stream_sets_the_event_of_a_channel(channel: paramiko.Channel, stream: str) -> None:
    with mock.patch.object(exec.DataEvent, "set") as wake:
        exec.DataEvent(channel)
        wake.assert_not_called()
        getattr(channel, stream).feed(b"x")
        wake.assert_called_once()


def test_the_preferred_algorithms_are_offered_first(unconnected: hop.Transport) -> None:
    offers: list[bytes] = []
    unconnected.packetizer.send_message = lambda message: offers.append(message.asbytes())
    unconnected.known = ("ecdsa-sha2-nistp384",)
    unconnected._send_kex_init()
    offer = paramiko.Message(offers[0][17:])  # after the type and the cookie: RFC 4253, 7.1
    _, host_keys, ciphers = (offer.get_list() for _ in range(3))
    assert (host_keys[0], ciphers[0]) == ("ecdsa-sha2-nistp384", "aes128-gcm@openssh.com")
    assert "ssh-ed25519" in paramiko.Transport._preferred_keys


@pytest.mark.parametrize(("limit", "rekeys"), [(1, True), (transport.REKEY_BYTES, False)])
def test_the_limit_for_a_key_exchange_is_read_from_the_packetizer(
    unconnected: hop.Transport, limit: int, rekeys: bool
) -> None:
    unconnected.packetizer.REKEY_BYTES = limit
    unconnected.packetizer.send_message(paramiko.Message(b"\x02ignored"))
    assert unconnected.packetizer.need_rekey() is rekeys


def test_an_agent_at_any_socket_is_asked_for_its_keys(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def answer() -> None:
        with server.accept()[0] as peer:
            requests.append(peer.recv(5))
            peer.sendall(struct.pack("!IBI", 5, 12, 0))  # SSH_AGENT_IDENTITIES_ANSWER without keys

    monkeypatch.chdir(tmp_path)
    requests: list[bytes] = []
    with socket.socket(socket.AF_UNIX) as server:
        server.bind("agent")
        server.listen()
        threading.Thread(target=answer, daemon=True).start()
        identities.Agent("agent").close()
    assert requests == [struct.pack("!IB", 1, 11)]  # SSH_AGENTC_REQUEST_IDENTITIES


def test_paramiko_still_has_the_messages_that_are_recognised() -> None:
    source = "".join(path.read_text() for path in Path(inspect.getfile(paramiko)).parent.glob("*.py"))
    assert [text for text in errors._MISCLASSIFIED if text not in source] == []
