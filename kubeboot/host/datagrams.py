"""ICMP echo requests and UDP exchanges from the machine that kubeboot runs on. SSH forwards neither."""

from __future__ import annotations

import contextlib
import os
import socket
import struct
import time
from typing import Protocol, runtime_checkable

ATTEMPTS = 3
TIMEOUT = 0.5
"""Seconds to wait for each echo reply."""
_MAX_PACKET = 65535
_ICMP_HEADER = 8


@runtime_checkable
class SendsDatagrams(Protocol):
    """A view of a machine that can test the network with single packets."""

    def ping(self, address: str, size: int) -> bool:
        """Whether an echo request of `size` bytes with its headers is answered. It needs CAP_NET_RAW."""
        ...

    def exchange(self, address: str, port: int, request: bytes) -> bytes | None:
        """Return the response to a UDP request; None if there is none."""
        ...


def ping(address: str, size: int) -> bool:
    """The kernel respects a path MTU that it has learned, so only packets that vanish silently fail."""
    family, protocol, request_type, ip_header = (
        (socket.AF_INET6, socket.IPPROTO_ICMPV6, 128, 40)
        if ":" in address
        else (socket.AF_INET, socket.IPPROTO_ICMP, 8, 20)
    )
    payload = os.urandom(size - ip_header - _ICMP_HEADER)
    with socket.socket(family, socket.SOCK_RAW, protocol) as connection:
        for _ in range(ATTEMPTS):
            with contextlib.suppress(OSError):
                connection.connect((address, 0))
                connection.send(_echo_request(request_type, payload))
                end = time.monotonic() + TIMEOUT
                while (remaining := end - time.monotonic()) > 0:
                    connection.settimeout(remaining)
                    if connection.recv(_MAX_PACKET).endswith(payload):
                        return True
    return False


def _echo_request(request_type: int, payload: bytes) -> bytes:
    """Return the message with the checksum of RFC 1071, which the kernel replaces for IPv6."""
    body = os.urandom(4) + payload
    words = bytes((request_type, 0)) + body + bytes(len(body) % 2)
    return struct.pack("!BBH", request_type, 0, -int.from_bytes(words) % 0xFFFF) + body


def exchange(address: str, port: int, request: bytes) -> bytes | None:
    """Send the request once a second; a late response to an earlier attempt counts too."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as connection:
        connection.settimeout(1.0)
        connection.connect((address, port))
        for _ in range(ATTEMPTS):
            connection.send(request)
            with contextlib.suppress(TimeoutError):
                return connection.recv(_MAX_PACKET)
    return None
