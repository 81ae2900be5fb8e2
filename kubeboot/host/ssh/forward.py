"""TCP connections from a machine: forwarded by its sshd, or else relayed by a process on it."""

from __future__ import annotations

import errno
from collections.abc import Callable

import paramiko

from kubeboot.base import errors, waiting
from kubeboot.host import scripts
from kubeboot.host.api import ConnectionLost
from kubeboot.host.commands import ABSENT_STATUS
from kubeboot.host.ssh import transport as ssh_transport
from kubeboot.host.ssh.hop import ChannelRefused
from kubeboot.host.ssh.login import Login
from kubeboot.host.ssh.transport import ReconnectingTransport

_CONNECTED = b"open\n"
_PROMPT_SECONDS = 1.0
_LOST_ERRORS = (*ssh_transport.CONNECTION_ERRORS, ConnectionLost)
_CAUSES = {
    "Connection refused": errno.ECONNREFUSED,
    "No route to host": errno.EHOSTUNREACH,
    "Network is unreachable": errno.ENETUNREACH,
}
"""The texts with which sshd and bash report these errors. Only a refusal shows that a machine is there."""
_RELAY_ERROR_BYTES = 4096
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

    def dial(self, address: str, port: int, timeout: float) -> paramiko.Channel:
        """A TCP connection made from the machine; OSError if that fails."""
        destination, source = (address, port), ("127.0.0.1", 0)
        if not self._sshd_forwards:
            return self._relayed(address, port, timeout)
        transport = self._transport.open()
        try:
            with ssh_transport.close_after(transport, timeout + self._login.deadlines.answer):
                channel = transport.open_channel("direct-tcpip", destination, source, timeout=timeout)
        except ChannelRefused as err:
            if err.code == paramiko.common.OPEN_FAILED_ADMINISTRATIVELY_PROHIBITED:
                self._sshd_forwards = False
                return self._relayed(address, port, timeout)
            raise self._connect_error(address, port, err.description) from err
        except (EOFError, paramiko.SSHException) as err:
            raise self._timeout_error(address, port, err) from err
        return ssh_transport.ordered(channel)

    def dial_and_confirm(self, address: str, port: int, timeout: float) -> paramiko.Channel:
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

    def _relayed(self, address: str, port: int, timeout: float) -> paramiko.Channel:
        try:
            session = self._start(scripts.relay(address, port))
        except _LOST_ERRORS as err:
            raise self._timeout_error(address, port, err) from err
        line = self._first_line(session, address, port, timeout)
        if line == _CONNECTED:
            return session
        status = session.recv_exit_status()
        complaint = session.recv_stderr(_RELAY_ERROR_BYTES).decode(errors="replace")
        session.close()
        if status == ABSENT_STATUS:
            name = self._login.name
            message = f"{name}: sshd forbids forwarding, and bash is not installed to relay the connection"
            raise errors.Unreachable(message, hint=_FORWARDING_HINT, reason="KB_FORWARDING", host=name)
        raise self._connect_error(address, port, complaint)

    def _first_line(self, session: paramiko.Channel, address: str, port: int, timeout: float) -> bytes:
        """Return the first line that the relay prints."""
        session.settimeout(timeout)
        try:
            return session.recv(len(_CONNECTED))
        except _LOST_ERRORS as err:
            session.close()
            raise self._timeout_error(address, port, err) from err

    def _connect_error(self, address: str, port: int, report: str) -> OSError:
        """Return the error that a local connection would have raised on the machine."""
        why = next((text for text in _CAUSES if text in report), "Connect failed")
        return OSError(_CAUSES.get(why, errno.EIO), f"{address}:{port} from {self._login.name}: {why}")

    def _timeout_error(self, address: str, port: int, why: object) -> OSError:
        return TimeoutError(110, f"{address}:{port} from {self._login.name}: {why}")
