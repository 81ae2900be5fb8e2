"""Time and size limits for a response, so that a server that never stops sending does no harm."""

from __future__ import annotations

import socket
import time
from collections.abc import Callable, Iterable, Iterator

MIN_RATE = 16 << 10
"""The minimum average rate of a response once it has started, in bytes per second."""


class TooLarge(Exception):
    """A response exceeds its maximum size, which is given in bytes."""

    def __init__(self, size: int) -> None:
        super().__init__(f"more than {size >> 20} MiB" if size >> 20 else f"more than {size >> 10} KiB")


class TooSlow(TimeoutError):
    """A response has started, but does not finish in time."""


class AnswerLimits:
    """The time and size limits of one response.

    The first byte must arrive within `seconds`. The rest may take `seconds` more, plus a second per 16 KiB.
    """

    def __init__(self, seconds: float, size: int, clock: Callable[[], float] = time.monotonic) -> None:
        self.seconds = seconds
        self._size = size
        self._clock = clock
        self._received, self._began = 0, 0.0
        self._lifted = False
        self.reader: socket.socket | None = None
        """The client to which the response is relayed. The response may pause while it is connected."""

    def lift(self, reader: socket.socket | None = None) -> None:
        """Limit only pauses from now on: to `seconds`, or to the time for which `reader` stays connected."""
        self._lifted, self.reader = True, reader

    def receive(self, read: Callable[[float], bytes]) -> bytes:
        """Return the next bytes of the response from `read`, which is called with a timeout in seconds.

        Raise TimeoutError, TooSlow or TooLarge if a limit is exceeded.
        """
        try:
            data = read(self._seconds_left())
        except TimeoutError:
            if self._received:
                raise TooSlow(f"only {self._received} bytes arrived in time") from None
            raise
        if not self._received:
            self._began = self._clock()
        self._received += len(data)
        if self._received > self._size and not self._lifted:
            raise TooLarge(self._size)
        return data

    def _seconds_left(self) -> float:
        """Return the timeout for the next read."""
        if self._lifted or not self._received:
            return self.seconds
        left = self._began + self.seconds + self._received / MIN_RATE - self._clock()
        if left <= 0:
            raise TimeoutError
        return min(self.seconds, left)


class Lines:
    """Splits a stream into lines. A line of more than `max_size` bytes raises TooLarge."""

    def __init__(self, max_size: int) -> None:
        self._max_size = max_size
        self._rest = bytearray()

    def feed(self, data: bytes) -> list[bytes]:
        """Return the lines that these bytes complete."""
        *lines, rest = data.split(b"\n")
        if lines:
            lines[0], self._rest = bytes(self._rest) + lines[0], bytearray()
        self._rest += rest
        if len(self._rest) > self._max_size:
            raise TooLarge(self._max_size)
        return lines

    def read(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the lines of a whole stream, except for empty ones."""
        for chunk in chunks:
            yield from filter(None, self.feed(chunk))
        yield from filter(None, self.feed(b"\n"))


def from_socket(sock: socket.socket, max_bytes: int) -> Callable[[float], bytes]:
    """Return a function that receives from a socket with a timeout in seconds."""

    def read(seconds: float) -> bytes:
        sock.settimeout(seconds)
        return sock.recv(max_bytes)

    return read
