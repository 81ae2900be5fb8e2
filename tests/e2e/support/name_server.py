"""A DNS server for a single name. Run it on a lab machine: name_server.py LISTEN NAME ADDRESS."""

import socket
import struct
import sys

_HEADER = 12
_A, _NO_ERROR, _NO_SUCH_NAME = b"\0\1", 0x8580, 0x8583


def answer(query: bytes, name: str, address: str) -> bytes:
    """Return the response to a query: the name's A record, no data for other types, or else NXDOMAIN."""
    end = query.index(0, _HEADER) + 1
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split(".")) + b"\0"
    is_known = query[_HEADER:end].lower() == labels
    has_record = is_known and query[end : end + 2] == _A
    header = query[:2] + struct.pack("!5H", _NO_ERROR if is_known else _NO_SUCH_NAME, 1, has_record, 0, 0)
    record = struct.pack("!3HIH", 0xC000 | _HEADER, 1, 1, 60, 4) + socket.inet_aton(address)
    return header + query[_HEADER : end + 4] + (record if has_record else b"")


def serve(listen: str, name: str, address: str) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind((listen, 53))
        while True:
            query, client = server.recvfrom(4096)
            if len(query) > _HEADER:
                server.sendto(answer(query, name, address), client)


if __name__ == "__main__":
    serve(*sys.argv[1:])
