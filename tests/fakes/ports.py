"""Port reservations that last while a test server has not started yet or is stopped."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator


@contextlib.contextmanager
def kept(address: str = "127.0.0.1") -> Iterator[int]:
    """Reserve a port by binding it without listening.

    The kernel does not assign the port to a socket that binds port 0 or to an outgoing connection. A server
    that binds it explicitly with SO_REUSEADDR, as sshd and Python's servers do, gets it. A port that is only
    looked up and then closed can soon be taken by another process.
    """
    with socket.socket() as place:
        place.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        place.bind((address, 0))
        yield int(place.getsockname()[1])
