"""Finds out which machines try to connect to unused TCP ports of the machine that kubeboot runs on."""

from __future__ import annotations

import contextlib
import selectors
import socket
import struct
import time
from collections.abc import Iterable

_RESET = struct.pack("ii", 1, 0)
"""With this SO_LINGER, the caller sees a reset as from a closed port, and the port is free at once."""


def listen(address: str, ports: Iterable[int], seconds: float) -> tuple[str, ...]:
    """Return the addresses that connect within this time. A port that cannot be opened is left out."""
    found: list[str] = []
    family, end = socket.AF_INET6 if ":" in address else socket.AF_INET, time.monotonic() + seconds
    with selectors.DefaultSelector() as selector, contextlib.ExitStack() as servers:
        for port in ports:
            with contextlib.suppress(OSError):
                server = servers.enter_context(socket.create_server((address, port), family=family))
                server.setblocking(False)
                selector.register(server, selectors.EVENT_READ, server)
        while selector.get_map() and (remaining := end - time.monotonic()) > 0:
            for key, _ in selector.select(remaining):
                with contextlib.suppress(OSError):
                    connection, (caller, *_) = key.data.accept()
                    found.append(caller)
                    with connection:
                        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
    return tuple(dict.fromkeys(found))
