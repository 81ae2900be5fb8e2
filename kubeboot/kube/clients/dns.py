"""A DNS query over TCP (RFC 1035). It needs nothing but Python, so that tests can run it on any machine."""

from __future__ import annotations

import ipaddress
import socket
import struct

_A, _AAAA, _IN = 1, 28, 1
_RECURSION_DESIRED = 0x0100
_RESPONSE = 0x8000
_HEADER = 12
_SERVER_FAILURE = 2
_CODES = {1: "format error", 2: "server failure", 3: "no such name", 4: "not implemented", 5: "refused"}


class BadAnswer(Exception):
    """The response is an error, or does not belong to the query."""


def query_dns(
    connection: socket.socket, name: str, number: int = 1, *, ipv6: bool = False
) -> tuple[str, ...]:
    """The IPv4 or the IPv6 addresses of a name. Raises BadAnswer for an error, and the socket's OSErrors."""
    query = encode_question(name, number, ipv6=ipv6)
    connection.sendall(struct.pack("!H", len(query)) + query)
    (length,) = struct.unpack("!H", _receive(connection, 2))
    return decode_addresses(_receive(connection, length), number)


def encode_question(name: str, number: int, *, ipv6: bool = False) -> bytes:
    """Return a query for a name's A records, or for its AAAA records."""
    labels = [label.encode("ascii") for label in name.rstrip(".").split(".")]
    encoded = b"".join(struct.pack("!B", len(label)) + label for label in labels) + b"\0"
    header = struct.pack("!6H", number, _RECURSION_DESIRED, 1, 0, 0, 0)
    return header + encoded + struct.pack("!2H", _AAAA if ipv6 else _A, _IN)


def is_answer(message: bytes) -> bool:
    """Whether it is any response but SERVFAIL, which a server sends when it reaches no upstream server."""
    return len(message) >= _HEADER and message[3] & 0xF != _SERVER_FAILURE


def decode_addresses(message: bytes, number: int) -> tuple[str, ...]:
    """Return the addresses in the response to query `number`."""
    try:
        return _addresses(message, number)
    except (struct.error, IndexError) as error:
        raise BadAnswer("the response is incomplete") from error


def _addresses(message: bytes, number: int) -> tuple[str, ...]:
    response_number, flags, questions, answers = struct.unpack_from("!4H", message)
    if response_number != number or not flags & _RESPONSE:
        raise BadAnswer("the response belongs to a different query")
    if code := flags & 0xF:
        raise BadAnswer(_CODES.get(code, f"error {code}"))
    offset, records = _HEADER, []
    for _ in range(questions):
        offset = _skip_name(message, offset) + 4
    for _ in range(answers):
        offset = _skip_name(message, offset)
        record_type, _, _, size = struct.unpack_from("!2HIH", message, offset)
        data = message[offset + 10 : offset + 10 + size]
        offset += 10 + size
        if (record_type, size) in ((_A, 4), (_AAAA, 16)):
            records.append(str(ipaddress.ip_address(data)))
    return tuple(records)


def _skip_name(message: bytes, offset: int) -> int:
    """Return the offset after a name, which ends with a zero byte or with a pointer to an earlier name."""
    while length := message[offset]:
        if length & 0xC0:
            return offset + 2
        offset += length + 1
    return offset + 1


def _receive(connection: socket.socket, count: int) -> bytes:
    data = b""
    while len(data) < count:
        chunk = connection.recv(count - len(data))
        if not chunk:
            raise BadAnswer("the connection was closed")
        data += chunk
    return data
