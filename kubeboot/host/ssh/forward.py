"""TCP connections from a machine: forwarded by its sshd, or else relayed by a process on it."""

from __future__ import annotations

import contextlib
import socket
import threading
from collections.abc import Callable

import paramiko

from kubeboot import errors, waiting
from kubeboot.host import scripts
from kubeboot.host.api import ConnectionLost
from kubeboot.host.commands import ABSENT_STATUS
from kubeboot.host.ssh import transport as ssh_transport
from kubeboot.host.ssh.login import Login
from kubeboot.host.ssh.transport import CONNECTION_ERRORS, ReconnectingTransport

_CONNECTED = b"open\n"
_PROMPT_SECONDS = 1.0
_LOST_ERRORS = (*ssh_transport.CONNECTION_ERRORS, ConnectionLost)
_FORWARDING_HINT = "set AllowTcpForwarding to local in the machine's sshd_config, or install bash"


class PortForwarder:
    """Connects to addresses from one machine. `start` runs a command there until its channel is closed."""

    def __init__(
        self,
        login: Login,
        transport: ReconnectingTransport,
        start: Callable[[tuple[str, ...]], paramiko.Channel],
    ) -> None:
        self._login, self._transport, self._start = login, transport, start
        self._sshd_forwards = True

    def dial(self, address: str, port: int, timeout: float) -> socket.socket:
        """A TCP connection made from the machine; OSError if that fails."""
        destination, source = (address, port), ("127.0.0.1", 0)
        if not self._sshd_forwards:
            return self._relayed(address, port, timeout)
        transport = self._transport.open()
        try:
            with ssh_transport.close_after(transport, timeout + self._login.deadlines.answer):
                channel = transport.open_channel("direct-tcpip", destination, source, timeout=timeout)
        except paramiko.ChannelException as err:
            if err.code == paramiko.common.OPEN_FAILED_ADMINISTRATIVELY_PROHIBITED:
                self._sshd_forwards = False
                return self._relayed(address, port, timeout)
            raise self._refused_error(address, port, err.text) from err
        except (EOFError, paramiko.SSHException) as err:
            raise self._timeout_error(address, port, err) from err
        return as_socket(ssh_transport.ordered(channel))

    def dial_and_confirm(self, address: str, port: int, timeout: float) -> socket.socket:
        """Like `dial`, but a timeout counts only if the machine itself answers promptly.

        Raise ConnectionLost if it does not answer at all, and dial once more if it was slow.
        """
        transport = self._transport.open()
        try:
            return self.dial(address, port, timeout)
        except TimeoutError:
            prompt = waiting.Deadline(_PROMPT_SECONDS)
            self._transport.require_answer(transport)
            if prompt.remaining:
                raise
        return self.dial(address, port, timeout)

    def _relayed(self, address: str, port: int, timeout: float) -> socket.socket:
        try:
            session = self._start(scripts.relay(address, port))
        except _LOST_ERRORS as err:
            raise self._timeout_error(address, port, err) from err
        line = self._first_line(session, address, port, timeout)
        if line == _CONNECTED:
            return as_socket(session)
        status = session.recv_exit_status()
        session.close()
        if status == ABSENT_STATUS:
            name = self._login.name
            message = f"{name}: sshd forbids forwarding, and bash is not installed to relay the connection"
            raise errors.Unreachable(message, hint=_FORWARDING_HINT, reason="KB_FORWARDING", host=name)
        raise self._refused_error(address, port, "connect failed")

    def _first_line(self, session: paramiko.Channel, address: str, port: int, timeout: float) -> bytes:
        """Return the first line that the relay prints."""
        session.settimeout(timeout)
        try:
            return session.recv(len(_CONNECTED))
        except _LOST_ERRORS as err:
            session.close()
            raise self._timeout_error(address, port, err) from err

    def _refused_error(self, address: str, port: int, why: str) -> OSError:
        return ConnectionRefusedError(111, f"{address}:{port} from {self._login.name}: {why}")

    def _timeout_error(self, address: str, port: int, why: object) -> OSError:
        return TimeoutError(110, f"{address}:{port} from {self._login.name}: {why}")


# A channel as a socket.

_CHUNK = 1 << 17


def as_socket(channel: paramiko.Channel) -> socket.socket:
    """Return a socket that is connected with the channel."""
    ours, theirs = socket.socketpair()
    channel.settimeout(None)
    threading.Thread(target=_copy_both_ways, args=(theirs, channel), daemon=True).start()
    return ours


def _copy_both_ways(socket_end: socket.socket, channel: paramiko.Channel) -> None:
    """Copy until each direction has ended, or the connection is lost; then close both."""
    sender = threading.Thread(target=_copy_from_socket, args=(socket_end, channel), daemon=True)
    sender.start()
    with contextlib.suppress(*CONNECTION_ERRORS):
        while data := channel.recv(_CHUNK):
            socket_end.sendall(data)
        socket_end.shutdown(socket.SHUT_WR)
        sender.join()
    with contextlib.closing(socket_end), contextlib.suppress(*CONNECTION_ERRORS):
        channel.close()


def _copy_from_socket(socket_end: socket.socket, channel: paramiko.Channel) -> None:
    with contextlib.suppress(*CONNECTION_ERRORS):
        while data := socket_end.recv(_CHUNK):
            channel.sendall(data)
        if _is_closed(socket_end):
            channel.close()
        else:
            channel.shutdown_write()


def _is_closed(socket_end: socket.socket) -> bool:
    """Return whether the other end is closed, and not only shut down for writing.

    Even an empty write fails if nobody can read it. poll(2) cannot tell the two states apart on macOS.
    """
    try:
        socket_end.send(b"")
    except OSError:
        return True
    return False
