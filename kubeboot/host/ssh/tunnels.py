"""The open tunnels of one connection. Each is a channel that its user sees as a socket."""

from __future__ import annotations

import contextlib
import socket
import threading
from collections.abc import Callable, Iterator

import paramiko

from kubeboot.base import timeouts
from kubeboot.host.ssh.sessions import Pool
from kubeboot.host.ssh.transport import CONNECTION_ERRORS, close_channel

MAX_DIALLING = 32
"""The most connections of a pool that have tunnels. Each may have several, with two file descriptors each."""
SILENCE = 120.0
"""Seconds after which a silent tunnel gives up its slots. No HTTP client reuses a connection that late."""
_CHUNK = 1 << 17


def new_pool() -> Pool:
    """Return a limit on the connections that have tunnels at the same time."""
    return Pool(MAX_DIALLING)


class Tunnels:
    """A tunnel keeps its connection open until it is closed. Thread-safe.

    If other connections compete for the slots, it also ends with the work on its machine, or after a long
    silence, because HTTP clients keep their connections for further requests.
    """

    def __init__(
        self, kept_open: Callable[[], contextlib.AbstractContextManager[None]], answer: float
    ) -> None:
        self._kept_open, self._answer = kept_open, answer
        self._pool: Pool | None = None
        self._lock = threading.Lock()
        self._blocks = 0
        self._open: dict[socket.socket, paramiko.Channel] = {}

    def use_pool(self, pool: Pool) -> None:
        """Share a limit from `new_pool` with other connections."""
        self._pool = pool

    def open(self, dial: Callable[[], paramiko.Channel]) -> socket.socket:
        """Wait for the slots, and return a socket that is connected with the channel of `dial`."""
        with contextlib.ExitStack() as slots:
            slots.enter_context(self._kept_open())
            if self._pool is not None:
                slots.enter_context(self._pool.using(self))
            channel = dial()
            slots.callback(close_channel, channel, self._answer)
            channel.settimeout(None if self._pool is None else timeouts.extended(SILENCE))
            ours, theirs = socket.socketpair()
            slots.enter_context(theirs)
            self._open[theirs] = channel
            slots.callback(self._open.pop, theirs)
            threading.Thread(target=_copy, args=(theirs, channel, slots.pop_all()), daemon=True).start()
        return ours

    @contextlib.contextmanager
    def needed(self) -> Iterator[None]:
        """Mark the work on the machine. The end of the last such block closes the remaining tunnels."""
        with self._lock:
            self._blocks += 1
        try:
            yield
        finally:
            with self._lock:
                self._blocks -= 1
                if not self._blocks and self._pool is not None:
                    self.close()

    def close(self) -> None:
        """End all tunnels. Their threads then free the slots."""
        for socket_end, channel in self._open.copy().items():
            _shut_down(socket_end)
            close_channel(channel, self._answer)


def _copy(socket_end: socket.socket, channel: paramiko.Channel, slots: contextlib.ExitStack) -> None:
    """Copy until each direction has ended, or the connection is lost. `slots` also closes both ends."""
    with slots:
        sender = threading.Thread(target=_copy_from_socket, args=(socket_end, channel), daemon=True)
        sender.start()
        with contextlib.suppress(*CONNECTION_ERRORS):
            while data := channel.recv(_CHUNK):
                socket_end.sendall(data)
            socket_end.shutdown(socket.SHUT_WR)
            sender.join(channel.gettimeout())
        _shut_down(socket_end)


def _copy_from_socket(socket_end: socket.socket, channel: paramiko.Channel) -> None:
    with contextlib.suppress(*CONNECTION_ERRORS):
        with contextlib.suppress(ConnectionResetError):  # The user has closed the socket with unread data.
            while data := socket_end.recv(_CHUNK):
                channel.sendall(data)
        if _is_closed(socket_end):
            channel.close()
        else:
            channel.shutdown_write()


def _shut_down(socket_end: socket.socket) -> None:
    """Wake the threads that wait for the socket, which closing it would not do."""
    with contextlib.suppress(OSError):
        socket_end.shutdown(socket.SHUT_RDWR)


def _is_closed(socket_end: socket.socket) -> bool:
    """Return whether the other end is closed, and not only shut down for writing.

    Even an empty write fails if nobody can read it. poll(2) cannot tell the two states apart on macOS.
    """
    try:
        socket_end.send(b"")
    except OSError:
        return True
    return False
