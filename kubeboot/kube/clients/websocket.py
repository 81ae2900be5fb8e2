"""WebSockets (RFC 6455) with the protocol v4.channel.k8s.io, whose messages begin with a channel number."""

from __future__ import annotations

import base64
import os
from collections.abc import Callable, Iterator

from kubeboot.base import errors

CHUNK = 1 << 16
_NORMAL_CLOSURE = 1000
_MAX_MESSAGE = 16 << 20
"""Bytes. Kubelets send 32 KiB at a time."""


def headers() -> dict[str, str]:
    """Return the headers of a request that opens a WebSocket."""
    return {
        "Accept": "*/*",
        "Connection": "Upgrade",
        "Upgrade": "websocket",
        "Sec-WebSocket-Key": base64.b64encode(os.urandom(16)).decode(),
        "Sec-WebSocket-Protocol": "v4.channel.k8s.io",
        "Sec-WebSocket-Version": "13",
    }


class Connection:
    """The client's end of an open WebSocket. It writes its frames with `write`, and answers pings."""

    def __init__(self, write: Callable[[bytes], None]) -> None:
        from wsproto import connection, events  # imported late, because most commands open no WebSocket

        self._write, self._events = write, events
        self._protocol = connection.Connection(connection.CLIENT)
        self._message = b""
        self.is_closed = False

    def send(self, content: bytes) -> None:
        """Send a binary message."""
        self._write(self._protocol.send(self._events.BytesMessage(content)))

    def close(self) -> None:
        """Tell the server that no more messages follow."""
        self._write(self._protocol.send(self._events.CloseConnection(_NORMAL_CLOSURE)))

    def receive(self, data: bytes) -> Iterator[bytes]:
        """Yield each message that these bytes complete. No bytes, or an invalid frame, end the connection."""
        self._protocol.receive_data(data or None)
        for event in self._protocol.events():
            if isinstance(event, self._events.CloseConnection):
                self.is_closed = True
                return
            if isinstance(event, self._events.Ping):
                self._write(self._protocol.send(event.response()))
            elif isinstance(event, self._events.BytesMessage):
                self._message += event.data
                if len(self._message) > _MAX_MESSAGE:
                    raise errors.Unreachable("the API server sent a message that is too large")
                if event.message_finished and self._message:
                    message, self._message = self._message, b""
                    yield message
