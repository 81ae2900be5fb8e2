"""The httpcore2 network backend of all HTTP clients: it dials through a function and enforces AnswerLimits.

Importing httpcore2 is slow, so the clients import this module with their first request.
"""

from __future__ import annotations

import contextlib
import functools
import select
import socket
import ssl
from collections.abc import Callable, Iterable, Iterator
from typing import TypeVar

import httpcore2

from kubeboot.base import connections
from kubeboot.base.answer_limits import AnswerLimits

T = TypeVar("T")

_TLS_RECORD = 1 << 14


class Stream(httpcore2.NetworkStream):
    """One connection. A failed read raises the socket's own error."""

    def __init__(self, sock: socket.socket) -> None:
        self._socket = sock

    def read(self, max_bytes: int, timeout: float | AnswerLimits | None = None) -> bytes:
        """Receive bytes. httpcore2 passes a request's read timeout through, so it can be an AnswerLimits."""
        if not isinstance(timeout, AnswerLimits):
            return self._receive(max_bytes, timeout)
        if timeout.reader is not None:
            _wait_while_connected(self._socket, timeout.reader)
        return timeout.receive(functools.partial(self._receive, max_bytes))

    def write(self, buffer: bytes, timeout: float | None = None) -> None:
        """Send bytes. After a WriteError httpcore2 still reads the response, such as an upload's refusal."""
        self._socket.settimeout(timeout)
        rest = memoryview(buffer)
        try:
            while rest:
                rest = rest[self._send(rest) :]
        except (ConnectionError, ssl.SSLEOFError) as error:
            raise httpcore2.WriteError(str(error)) from error

    def _receive(self, max_bytes: int, timeout: float | None) -> bytes:
        self._socket.settimeout(timeout)
        return self._socket.recv(max_bytes)

    def _send(self, data: memoryview) -> int:
        return self._socket.send(data)

    def close(self) -> None:
        self._socket.close()

    def start_tls(
        self, ssl_context: ssl.SSLContext, server_hostname: str | None = None, timeout: float | None = None
    ) -> httpcore2.NetworkStream:
        self._socket.settimeout(timeout)
        try:
            with _connect_errors():
                if isinstance(self._socket, ssl.SSLSocket):
                    return _NestedTlsStream(self._socket, ssl_context, server_hostname)
                return Stream(ssl_context.wrap_socket(self._socket, server_hostname=server_hostname))
        except BaseException:
            self.close()
            raise

    def get_extra_info(self, info: str) -> object:
        """Return the socket, or `is_readable`, which shows that the server has closed an idle connection."""
        if info == "is_readable":
            return self._is_readable()
        return self._socket if info == "socket" else None

    def _is_readable(self) -> bool:
        if self._socket.fileno() < 0:
            return True
        poll = select.poll()
        poll.register(self._socket, select.POLLIN)
        return bool(poll.poll(0))


class _NestedTlsStream(Stream):
    """TLS to a server inside the TLS connection to an https proxy. An SSLSocket cannot be wrapped again."""

    def __init__(self, sock: ssl.SSLSocket, context: ssl.SSLContext, server_hostname: str | None) -> None:
        super().__init__(sock)
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=server_hostname)
        self._complete(self._tls.do_handshake)

    def _receive(self, max_bytes: int, timeout: float | None) -> bytes:
        self._socket.settimeout(timeout)
        try:
            return self._complete(lambda: self._tls.read(max_bytes))
        except ssl.SSLEOFError:  # closed without close_notify, which an SSLSocket accepts too
            return b""

    def _send(self, data: memoryview) -> int:
        return self._complete(lambda: self._tls.write(data))

    def _complete(self, operation: Callable[[], T]) -> T:
        """Run a TLS operation, and exchange its records with the proxy."""
        while True:
            try:
                result = operation()
            except ssl.SSLWantReadError:
                self._socket.sendall(self._outgoing.read())
                if data := self._socket.recv(_TLS_RECORD):
                    self._incoming.write(data)
                else:
                    self._incoming.write_eof()
            else:
                self._socket.sendall(self._outgoing.read())
                return result


def _wait_while_connected(sock: socket.socket, reader: socket.socket) -> None:
    """Wait until there is something to receive. Raise ConnectionAbortedError if the reader disconnects."""
    if isinstance(sock, ssl.SSLSocket) and sock.pending():
        return
    if sock not in select.select([sock, reader], [], [])[0] and not reader.recv(1, socket.MSG_PEEK):
        raise ConnectionAbortedError("the client that requested the response has disconnected")


@contextlib.contextmanager
def _connect_errors() -> Iterator[None]:
    """Mark errors from before the request was sent, which the clients handle differently."""
    try:
        yield
    except TimeoutError as error:
        raise httpcore2.ConnectTimeout(str(error)) from error
    except OSError as error:
        raise httpcore2.ConnectError(str(error)) from error


class Backend(httpcore2.NetworkBackend):
    """Opens connections with `dial(address, port, timeout)`; by default, directly from this machine."""

    def __init__(self, dial: Callable[[str, int, float], socket.socket] = connections.dial) -> None:
        self._dial = dial

    def connect_tcp(
        self,
        host: str,
        port: int,
        timeout: float | None = None,
        local_address: str | None = None,
        socket_options: Iterable[httpcore2.SOCKET_OPTION] | None = None,
    ) -> httpcore2.NetworkStream:
        with _connect_errors():
            sock = self._dial(host, port, timeout or 0.0)
            if sock.family in (socket.AF_INET, socket.AF_INET6):
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return Stream(sock)
