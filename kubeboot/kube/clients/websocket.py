"""WebSockets (RFC 6455) with the protocol v4.channel.k8s.io, whose messages begin with a channel number."""

from __future__ import annotations

import base64
import os
import struct
from collections.abc import Iterator

from kubeboot import errors

BINARY, CLOSE, PING, PONG = 2, 8, 9, 10
CHUNK = 1 << 16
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


def message(kind: int, content: bytes) -> bytes:
    """Return a client's message in one frame. Clients mask theirs, so that no proxy takes them for HTTP."""
    size = len(content)
    if size < 126:
        head = struct.pack("!BB", 0x80 | kind, 0x80 | size)
    elif size < 1 << 16:
        head = struct.pack("!BBH", 0x80 | kind, 0x80 | 126, size)
    else:
        head = struct.pack("!BBQ", 0x80 | kind, 0x80 | 127, size)
    mask = os.urandom(4)
    whole = int.from_bytes(mask * (size // 4 + 1), "big") >> 8 * (4 - size % 4)
    return head + mask + (int.from_bytes(content, "big") ^ whole).to_bytes(size, "big")


class Messages:
    """The messages in a server's bytes, which come in pieces. A message can have several frames."""

    def __init__(self) -> None:
        self._received = b""
        self._begun: tuple[int, bytes] = (0, b"")

    def feed(self, data: bytes) -> Iterator[tuple[int, bytes]]:
        """Return each message that is complete now: its kind, and its content."""
        self._received += data
        while len(self._received) >= 2:
            first, size = self._received[0], self._received[1] & 0x7F
            start = {126: 4, 127: 10}.get(size, 2)
            if start > 2 and len(self._received) >= start:
                size = int.from_bytes(self._received[2:start], "big")
            if size > _MAX_MESSAGE:
                raise errors.Unreachable("the API server sent a message that is too large")
            if len(self._received) < start + size:
                return
            content, self._received = self._received[start : start + size], self._received[start + size :]
            kind = first & 0x0F
            if kind >= CLOSE:
                yield kind, content
                continue
            self._begun = (kind or self._begun[0], self._begun[1] + content)
            if first & 0x80:
                whole, self._begun = self._begun, (0, b"")
                yield whole
