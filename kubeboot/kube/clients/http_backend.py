"""The connection pool of an API or etcd session. It is separate because httpcore2 is slow to import."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable

import httpcore2

from kubeboot.base.http_backend import Backend


def new_pool(
    context: ssl.SSLContext, dial: Callable[[str, int, float], socket.socket], limit: int | None, idle: int
) -> httpcore2.ConnectionPool:
    """Return a pool of at most `limit` connections, of which `idle` are kept alive for a minute."""
    return httpcore2.ConnectionPool(
        ssl_context=context,
        max_connections=limit,
        max_keepalive_connections=idle,
        keepalive_expiry=60.0,
        network_backend=Backend(dial),
    )
