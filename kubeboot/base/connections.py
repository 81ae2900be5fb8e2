"""The rules that all HTTP clients share: which address they dial, and what a closed connection looks like."""

from __future__ import annotations

import socket
import ssl
import time

TLS_CLOSED = (ssl.SSLEOFError, ssl.SSLZeroReturnError)
"""OpenSSL's errors for a closed connection. Unlike its other errors, they are temporary."""

_working: dict[tuple[str, int], tuple[str, int]] = {}
"""For each server whose first addresses are silent, the one that has accepted a connection."""


def dial(address: str, port: int, timeout: float) -> socket.socket:
    """Connect from this machine. Silent addresses cost their timeout only until another has worked."""
    server = (address, port)
    if working := _working.get(server):
        try:
            return socket.create_connection(working, timeout)
        except OSError:
            _working.pop(server, None)
    begun = time.monotonic()
    sock = socket.create_connection(server, timeout)
    if time.monotonic() - begun >= timeout:
        try:
            _working[server] = sock.getpeername()[:2]
        except OSError:  # The server has already reset the connection.
            sock.close()
            raise
    return sock
