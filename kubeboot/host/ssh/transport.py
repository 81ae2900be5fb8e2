"""The SSH connection to one machine: connected on first use, and again after it was lost."""

from __future__ import annotations

import contextlib
import random
import socket
import threading
import time
from collections.abc import Iterator
from typing import Any

import paramiko

from kubeboot.base import errors, retries, timeouts, waiting
from kubeboot.host.api import ConnectionLost
from kubeboot.host.ssh import errors as ssh_errors
from kubeboot.host.ssh import host_keys
from kubeboot.host.ssh.hop import Hop, hops
from kubeboot.host.ssh.login import Login
from kubeboot.host.ssh.watchdog import Watchdog

_RETRY_HINT = "check that the machine is running, then run the same command again"


class ReconnectingTransport:
    """Connects on first use, and again after the connection was lost. Thread-safe.

    If the machine was reached before, it may take up to `absence` seconds to return, counted from when the
    loss was noticed. That wait happens only once, however many commands are repeated.
    """

    def __init__(self, login: Login) -> None:
        self._login = login
        self._hop = login.connection()
        self._lock = threading.Lock()
        self._closed = False
        self._lost_at: float | None = None
        self._last_failure: tuple[float, errors.Unreachable] | None = None  # valid until that time
        self._verified: tuple[str, ...] = ()

    @property
    def user(self) -> str:
        """The user who logs in."""
        return str(self._hop.user)

    @property
    def address(self) -> str:
        """Its destination, as user@host:port."""
        return ssh_errors.address_of(self._hop)

    def open(self) -> paramiko.Transport:
        """paramiko's transport, connected by the first thread that needs it while the others wait."""
        with self._lock:
            if not self._hop.is_connected:
                self._reconnect()
            return self._hop.open()

    @property
    def has_jump_hosts(self) -> bool:
        """Whether it leads through jump hosts that kubeboot logs in to."""
        return self._hop.gateway is not None

    @property
    def shared_route(self) -> str:
        """The last jump host, or the ProxyCommand, that other connections may share."""
        return self._hop.shared_route

    def connect_jump_hosts(self) -> None:
        """Connect as far as the last jump host: the machine behind it may be down."""
        with self._lock:
            if self._hop.gateway is not None and not self._hop.gateway.is_connected:
                connect(self._login, self._hop.gateway, self._seconds_left())

    def host_keys(self) -> tuple[str, ...]:
        """Return the host keys of the machine and its jump hosts, as lines of a known-hosts file."""
        self.open()
        return tuple(map(_known_hosts_line, hops(self._hop)))

    @property
    def verified_keys(self) -> tuple[str, ...]:
        """The host keys that were compared with a known key when the connection was last opened."""
        return self._verified

    def check_alive(self, session: paramiko.Channel) -> None:
        """Raise the error for a lost connection unless the other side sends any answer in time."""
        self.require_answer(session.get_transport(), self._login.deadlines.idle)

    def require_answer(self, transport: paramiko.Transport, silent_for: float = 0.0) -> None:
        """Like `check_alive`, for a connection that has been silent for so many seconds."""
        deadlines = self._login.deadlines
        try:
            with close_after(transport, deadlines.answer):
                transport.open_session(timeout=deadlines.answer).close()
        except CONNECTION_ERRORS as err:
            if isinstance(err, paramiko.ChannelException):
                return
            silence = TimeoutError(f"no response for {silent_for + deadlines.answer:g} s")
            cause = silence if silent_for or transport.is_active() else err
            hang_up(transport)
            raise self.lost(cause) from None

    def lost(self, err: Exception) -> ConnectionLost:
        """Return the error for a lost connection."""
        name, why = self._login.name, str(err) or "it was closed"
        return ConnectionLost(
            f"{name}: lost the connection to {self.address}: {why}", hint=_RETRY_HINT, host=name
        )

    def close(self) -> None:
        """Close it and the connections to its jump hosts; it does not count as lost."""
        with self._lock:
            close_hops(self._hop)
            self._closed = True

    def _reconnect(self) -> None:
        """While a lost machine is down, only one thread tries; the others get its error."""
        if self._last_failure is not None and time.monotonic() < self._last_failure[0]:
            raise self._last_failure[1]
        if self._lost_at is None and self._hop.transport is not None and not self._closed:
            self._lost_at = time.monotonic()
        try:
            connect(self._login, self._hop, self._seconds_left())
        except errors.Unreachable as err:
            if self._lost_at is not None:
                self._last_failure = (time.monotonic() + self._login.deadlines.connect, err)
            raise
        self._lost_at = self._last_failure = None
        self._closed = False
        self._verified = tuple(_known_hosts_line(hop) for hop in hops(self._hop) if hop.verifier.verified)

    def _seconds_left(self) -> float | None:
        """Return how long to wait for a lost machine; None if it was never reached."""
        if self._lost_at is None:
            return None
        return max(0.0, self._lost_at + self._login.deadlines.absence - time.monotonic())


def _known_hosts_line(hop: Hop) -> str:
    return host_keys.known_hosts_line(hop.settings.known_hosts_name, hop.open().get_remote_server_key())


# Logging in, with retries: sshd may be busy with other logins, or the machine may be booting.

REKEY_BYTES = 1 << 36
"""64 GiB instead of paramiko's 512 MiB, as OpenSSH has it for ciphers with 128-bit blocks (RFC 4344).

During a key exchange paramiko's reader thread may have to send a channel's CLOSE. It then waits for keys that
only itself can receive, and the connection dies after 30 s.
"""
READ_TIMEOUT = 1.0
"""Seconds between two wake-ups of a reader thread. With paramiko's 0.1 s, 256 of them use most of a CPU."""
_FIRST_DELAY, _LONGEST_DELAY = 0.2, 5.0


def connect(login: Login, hop: Hop, seconds_left: float | None) -> paramiko.Transport:
    """Connect and log in; errors.Unreachable explains the last failure.

    `seconds_left`: how long a machine that was reached before may take to return; None on the first
    connection. A machine that is absent then gets the short period, once for all connections of a command.
    """
    server, start = (hop.shared_route, hop.host, hop.port), retries.CLOCK.now()
    absence = waiting.Deadline(retries.short_period_left(server), is_exact=True, clock=retries.CLOCK)
    delays, failures = _retry_delays(), list[Exception]()

    def attempt() -> paramiko.Transport | waiting.Expired | waiting.NotYet:
        result = _log_in_patiently(login, hop, seconds_left, absence.remaining, failures)
        if (
            isinstance(result, waiting.Expired)
            and seconds_left is None
            and ssh_errors.is_refusal(failures[-1])
        ):
            return waiting.NotYet(result.state, next(delays))
        return result

    transport: paramiko.Transport | waiting.Expired = waiting.poll(
        attempt, f"{login.name} to accept SSH", absence, report=waiting.silently
    )
    if not isinstance(transport, waiting.Expired):
        return transport
    last = failures[-1]
    error = ssh_errors.explain(last, login.name, hop)
    is_absent = ssh_errors.is_refusal(last) or ssh_errors.is_silence(last)
    if is_absent and seconds_left is None:
        retries.record_silence(server, start)
    was_repeated = is_absent or ssh_errors.is_temporary(last, was_reached=seconds_left is not None)
    if was_repeated and absence.elapsed >= 1.0:
        error.record_attempts(absence.elapsed)
    raise error from last


def _log_in_patiently(
    login: Login, hop: Hop, seconds_left: float | None, silence: float, failures: list[Exception]
) -> paramiko.Transport | waiting.Expired:
    """Repeat the login while sshd is busy, or for `silence` seconds while nothing answers."""
    was_reached, delays = seconds_left is not None, _retry_delays()
    deadline = waiting.Deadline(
        login.deadlines.handshake if seconds_left is None else seconds_left, is_exact=True
    )

    def attempt() -> paramiko.Transport | waiting.NotYet:
        try:
            return _log_in(login, hop)
        except Exception as err:
            close_hops(hop)
            failures.append(err)
            if not ssh_errors.is_temporary(err, was_reached=was_reached):
                deadline.seconds = 0.0
            elif not was_reached and ssh_errors.is_silence(err):
                deadline.seconds = min(deadline.seconds, silence)
            elif retries.is_brief():
                deadline.seconds = min(deadline.seconds, timeouts.extended(retries.SHORT))
            return waiting.NotYet(ssh_errors.describe(err), next(delays))

    report = None if was_reached else waiting.silently
    return waiting.poll(attempt, f"{login.name} to accept SSH again", deadline, report=report)


def close_hops(last: Hop) -> None:
    """Close a connection and those to its jump hosts, even while they are being opened."""
    for hop in hops(last):
        _wake_reader(hop.client.get_transport())
        hop.close()


def _wake_reader(transport: paramiko.Transport | None) -> None:
    """End the reader thread's wait, so that closing does not wait for it."""
    if transport is not None and isinstance(transport.sock, socket.socket):
        with contextlib.suppress(OSError):
            transport.sock.shutdown(socket.SHUT_RDWR)


def _log_in(login: Login, hop: Hop) -> paramiko.Transport:
    with close_after(hop, login.deadlines.login):
        transport = hop.open()
    transport.set_keepalive(login.deadlines.keepalive)
    transport.packetizer.REKEY_BYTES = REKEY_BYTES
    if isinstance(transport.sock, socket.socket):
        transport.sock.settimeout(READ_TIMEOUT)
    return transport


def _retry_delays() -> Iterator[float]:
    """Each about twice as long as the last, with jitter, so that refused clients do not return together."""
    delay = _FIRST_DELAY
    while True:
        yield delay * random.uniform(0.5, 1.5)  # noqa: S311 - no secret
        delay = min(2 * delay, _LONGEST_DELAY)


# Fixes for paramiko's channels: the order of messages, closing, and refused channels.

CONNECTION_ERRORS = (EOFError, OSError, paramiko.SSHException)
"""What paramiko raises when a connection is lost."""
_CLOSE = bytes([paramiko.common.MSG_CHANNEL_CLOSE])


class OrderedTransport:
    """A transport as seen by one channel, which sends nothing after the channel's CLOSE.

    paramiko builds a message under the channel's lock and sends it afterwards, so that an EOF or data can
    overtake the CLOSE of its reader thread. sshd then ends the whole connection ("referred to nonexistent
    channel").
    """

    def __init__(self, transport: paramiko.Transport) -> None:
        self._transport = transport
        self._lock = threading.Lock()
        self._closed = False

    def __getattr__(self, name: str) -> Any:  # noqa: ANN401 - the transport's
        return getattr(self._transport, name)

    def _send_user_message(self, message: paramiko.Message) -> None:
        with self._lock:
            if not self._closed:
                self._closed = message.asbytes()[:1] == _CLOSE
                self._transport._send_user_message(message)  # type: ignore[attr-defined]


def ordered(channel: paramiko.Channel) -> paramiko.Channel:
    """Return the channel, with its messages in order."""
    channel.transport = OrderedTransport(channel.get_transport())  # type: ignore[assignment]
    return channel


_WATCHDOG = Watchdog()


def close_after(
    connection: paramiko.Transport | Hop, seconds: float
) -> contextlib.AbstractContextManager[None]:
    """Close the connection if the block takes longer.

    paramiko waits without a limit for a socket that nobody reads from, with a lock that all threads need, for
    the reply to an exec request, and for some parts of a login.
    """
    return _WATCHDOG.watching(
        seconds, lambda: close_hops(connection) if isinstance(connection, Hop) else hang_up(connection)
    )


def hang_up(transport: paramiko.Transport) -> None:
    """Close the connection, whatever other threads do with it.

    A channel that another thread is just opening has no transport yet. paramiko's close fails there before it
    closes the socket, which would notify all channels.
    """
    try:
        transport.close()
    except AttributeError:
        transport.sock.close()


def close_channel(channel: paramiko.Channel, seconds: float) -> None:
    """Close a channel, and its connection if that takes too long."""
    if not channel.closed:
        with close_after(channel.get_transport(), seconds), contextlib.suppress(*CONNECTION_ERRORS):
            channel.close()
