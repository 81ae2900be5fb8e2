"""Concurrent requests on one connection, each sent without waiting for earlier responses (RFC 9112, 9.3.2).

Any number of them takes one round trip, whereas each further connection would take two to open. They must be
safe to repeat: after any trouble, the pipeline hands all requests back to their senders.
"""

from __future__ import annotations

import contextlib
import http.client
import io
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterable
from typing import Any, TypeVar

from kubeboot.answer_limits import AnswerLimits

T = TypeVar("T")
Answer = tuple[int, list[tuple[bytes, bytes]], bytes]
"""The status, the headers and the body."""

PATIENCE = 2.0
"""Seconds that a request waits behind others, which a slow webhook or a hanging etcd may hold up."""
_SECONDS_PER_REQUEST = 0.05
"""Added for each request in the queue, because the server handles them in turn."""
_CHUNK = 1 << 16


class NotAnswered(Exception):
    """The request must be sent on an ordinary connection, which also explains a failure."""


def encode(method: str, target: str, headers: Iterable[tuple[str, str]], body: bytes | None) -> bytes:
    """Return a request as it is sent."""
    length = () if body is None else (("Content-Length", str(len(body))),)
    lines = [f"{method} {target} HTTP/1.1", *(f"{name}: {value}" for name, value in (*headers, *length))]
    if " " in target or not all(line.isascii() and line.isprintable() for line in lines):
        raise NotAnswered
    return "\r\n".join((*lines, "", "")).encode() + (body or b"")


class Stream(io.RawIOBase):
    """A connection on which one thread may send while another receives."""

    limits: AnswerLimits
    """Those of the response that is being received."""

    def __init__(self, sock: socket.socket) -> None:
        self._socket = sock

    def start(self, seconds: float) -> None:
        self._socket.settimeout(seconds)
        if self._socket.family in (socket.AF_INET, socket.AF_INET6):
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def send(self, data: bytes) -> None:
        self._socket.sendall(data)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:  # noqa: ANN401 - any writable buffer
        data = self.limits.receive(lambda seconds: self._receive(len(buffer), seconds))
        buffer[: len(data)] = data
        return len(data)

    def _receive(self, size: int, seconds: float) -> bytes:
        self._socket.settimeout(seconds)
        return self._socket.recv(size)

    def close(self) -> None:
        self._socket.close()


class TlsStream(Stream):
    """The same with TLS. Two threads must not use an SSLSocket at once, so it encrypts in memory."""

    def __init__(self, sock: socket.socket, context: ssl.SSLContext, server_name: str) -> None:
        super().__init__(sock)
        self._lock, self._incoming, self._outgoing = threading.Lock(), ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=server_name)

    def start(self, seconds: float) -> None:
        super().start(seconds)
        end = time.monotonic() + seconds
        while True:
            with contextlib.suppress(ssl.SSLWantReadError):
                return self._tls.do_handshake()
            super().send(self._outgoing.read())
            self._receive_records(end)

    def send(self, data: bytes) -> None:
        with self._lock:
            self._tls.write(data)
            records = self._outgoing.read()
        super().send(records)

    def _receive(self, size: int, seconds: float) -> bytes:
        end = time.monotonic() + seconds
        while True:
            with self._lock, contextlib.suppress(ssl.SSLWantReadError):
                return self._tls.read(size)
            self._receive_records(end)

    def _receive_records(self, end: float) -> None:
        if (seconds := end - time.monotonic()) <= 0:
            raise TimeoutError
        if not (records := super()._receive(_CHUNK, seconds)):
            raise ConnectionResetError
        with self._lock:
            self._incoming.write(records)


class _Responses(io.BufferedReader):
    """The socket and the file of each HTTPResponse. It stays open, with the start of the next response."""

    def makefile(self, _mode: str) -> _Responses:
        return self

    def close(self) -> None:
        pass


class Pipeline:
    """One connection, which the first request opens. Thread-safe."""

    def __init__(self, connect: Callable[[], Stream], connect_timeout: float) -> None:
        self._connect, self._connect_timeout = connect, connect_timeout
        self._sending = threading.Lock()
        self._stream: Stream | None = None
        self._queue: list[threading.Event] = []
        self._is_abandoned = False

    def exchange(self, request: bytes, limits: AnswerLimits) -> Answer:
        """Return the response. Raise NotAnswered, or an error that is not worth a second wait."""
        finished = threading.Event()
        try:
            with self._sending:
                stream = self._guarded(self._open)
                before = [each for each in self._queue if not each.is_set()]
                self._queue = [*before, finished]
                self._guarded(lambda: _or_hand_back(lambda: stream.send(request)))
            if before and not before[-1].wait(PATIENCE + len(before) * _SECONDS_PER_REQUEST):
                self._is_abandoned = True
            return self._guarded(lambda: _or_hand_back(lambda: self._receive(stream, limits)))
        finally:
            finished.set()

    def close(self) -> None:
        self._is_abandoned = True
        if self._stream is not None:
            self._stream.close()

    def _guarded(self, action: Callable[[], T]) -> T:
        """After any failure, it is unknown which request the next bytes would answer."""
        if self._is_abandoned:
            raise NotAnswered
        try:
            return action()
        except BaseException:
            self.close()
            raise

    def _open(self) -> Stream:
        if self._stream is None:
            stream = self._stream = self._connect()
            self._responses: Any = _Responses(stream, _CHUNK)
            _or_hand_back(lambda: stream.start(self._connect_timeout))
        return self._stream

    def _receive(self, stream: Stream, limits: AnswerLimits) -> Answer:
        stream.limits = limits
        with http.client.HTTPResponse(self._responses) as response:
            response.begin()
            body = b"".join(iter(lambda: response.read(_CHUNK), b""))
        if response.length or response.status < 200:
            raise NotAnswered
        if response.will_close:
            self.close()
        headers = [(name.encode("latin-1"), value.encode("latin-1")) for name, value in response.getheaders()]
        return response.status, headers, body


def _or_hand_back(action: Callable[[], T]) -> T:
    try:
        return action()
    except TimeoutError:
        raise
    except (OSError, ValueError, http.client.HTTPException):
        raise NotAnswered from None
