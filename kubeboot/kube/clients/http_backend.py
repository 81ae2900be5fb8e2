"""httpcore2's network backend on a Dialler: TLS over sockets that are already connected."""

from __future__ import annotations

import select
import socket
import ssl
from collections.abc import Iterable

import httpcore2

from kubeboot.answer_limits import AnswerLimits, from_socket
from kubeboot.kube.clients.http import Dialler


class Stream(httpcore2.NetworkStream):
    """One connection."""

    def __init__(self, sock: socket.socket) -> None:
        self._socket = sock

    def read(self, max_bytes: int, timeout: float | AnswerLimits | None = None) -> bytes:
        """httpcore2 hands on what a request has as its timeout, which is more than a number here."""
        if isinstance(timeout, AnswerLimits):
            if timeout.reader is not None:
                _wait_while_connected(self._socket, timeout.reader)
            return timeout.receive(from_socket(self._socket, max_bytes))
        self._socket.settimeout(timeout)
        return self._socket.recv(max_bytes)

    def write(self, buffer: bytes, timeout: float | None = None) -> None:
        self._socket.settimeout(timeout)
        self._socket.sendall(buffer)

    def close(self) -> None:
        self._socket.close()

    def start_tls(
        self, ssl_context: ssl.SSLContext, server_hostname: str | None = None, timeout: float | None = None
    ) -> httpcore2.NetworkStream:
        self._socket.settimeout(timeout)
        try:
            return Stream(ssl_context.wrap_socket(self._socket, server_hostname=server_hostname))
        except (ConnectionError, ssl.SSLEOFError) as error:
            self.close()
            raise httpcore2.ConnectError(str(error)) from error
        except BaseException:
            self.close()
            raise

    def get_extra_info(self, info: str) -> object:
        """httpcore2 asks for `is_readable` to see whether the server has closed an idle connection."""
        if info == "is_readable":
            return self._is_readable()
        return self._socket if info == "socket" else None

    def _is_readable(self) -> bool:
        if self._socket.fileno() < 0:
            return True
        poll = select.poll()
        poll.register(self._socket, select.POLLIN)
        return bool(poll.poll(0))


def _wait_while_connected(sock: socket.socket, reader: socket.socket) -> None:
    """Return when there is something to receive; ConnectionAbortedError when the reader has gone."""
    if isinstance(sock, ssl.SSLSocket) and sock.pending():
        return
    if sock not in select.select([sock, reader], [], [])[0] and not reader.recv(1, socket.MSG_PEEK):
        raise ConnectionAbortedError("nobody reads the answer")


class Backend(httpcore2.NetworkBackend):
    """Connects with a Dialler."""

    def __init__(self, dialler: Dialler) -> None:
        self._dial = dialler

    def connect_tcp(
        self,
        host: str,
        port: int,
        timeout: float | None = None,
        local_address: str | None = None,
        socket_options: Iterable[httpcore2.SOCKET_OPTION] | None = None,
    ) -> httpcore2.NetworkStream:
        try:
            sock = self._dial(host, port, timeout or 0.0)
        except ConnectionError as error:
            raise httpcore2.ConnectError(str(error)) from error
        if sock.family in (socket.AF_INET, socket.AF_INET6):
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return Stream(sock)
