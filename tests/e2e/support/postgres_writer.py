"""A PostgreSQL client on the test host, which no maintenance disturbs.

It inserts ten rows per second over one connection to a NodePort. After an error, it tries the next Node.
"""

from __future__ import annotations

import itertools
import socket
import struct
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import BinaryIO

from tests.e2e.support.harness import eventually, repeatedly

_TIMEOUT = 2.0
_STARTUP = struct.pack("!HH", 3, 0) + b"user\0app\0database\0app\0\0"
"""The first message in version 3.0 of PostgreSQL's protocol. The server must not ask for a password."""


class Writer:
    """`acknowledged` has the time at which the server confirmed each row, by the row's number."""

    def __init__(self, servers: Sequence[tuple[str, int]], first: int) -> None:
        self.acknowledged: dict[int, float] = {}
        self._servers = itertools.cycle(servers)
        self._numbers = itertools.count(first)
        self._connection: socket.socket | None = None

    @property
    def longest_gap(self) -> float:
        return max(later - earlier for earlier, later in itertools.pairwise(self.acknowledged.values()))

    def write(self) -> None:
        number = next(self._numbers)
        try:
            if self._connection is None:
                self._connection = socket.create_connection(next(self._servers), _TIMEOUT)
                _exchange(self._connection, b"", _STARTUP)
            _exchange(self._connection, b"Q", b"INSERT INTO written VALUES (%d)\0" % number)
        except OSError:
            self.close()
        else:
            self.acknowledged[number] = time.monotonic()

    def await_write(self) -> None:
        before = len(self.acknowledged)
        eventually("an acknowledged write", 120, lambda: len(self.acknowledged) > before, every=0.1)

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
        self._connection = None


@contextmanager
def writing(servers: Sequence[tuple[str, int]], first: int) -> Iterator[Writer]:
    """Write rows, numbered from `first`, from before the block until after it."""
    writer = Writer(servers, first)
    try:
        with repeatedly(writer.write, 0.1):
            writer.await_write()
            yield writer
            writer.await_write()
    finally:
        writer.close()


def _exchange(connection: socket.socket, kind: bytes, body: bytes) -> None:
    """Send a message, and read the answers until the server is ready again.

    A warning counts as an error: PostgreSQL only warns if it has stopped waiting for a synchronous replica.
    """
    connection.sendall(kind + struct.pack("!I", len(body) + 4) + body)
    with connection.makefile("rb") as answers:
        while True:
            answer, length = struct.unpack("!cI", _read(answers, 5))
            content = _read(answers, length - 4)
            if answer in (b"E", b"N"):
                raise ConnectionError(content)
            if answer == b"Z":
                return


def _read(stream: BinaryIO, size: int) -> bytes:
    data = stream.read(size)
    if len(data) < size:
        raise ConnectionError("the server has closed the connection")
    return data
