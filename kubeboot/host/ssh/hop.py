"""The connection to one SSH server: a jump host, or the machine itself."""

from __future__ import annotations

import contextlib
import os
import socket
import subprocess
import tempfile
import threading
from collections.abc import Iterator
from typing import Any, BinaryIO

import paramiko

from kubeboot.base import read_only
from kubeboot.host.ssh.client_config import Settings
from kubeboot.host.ssh.host_keys import Verifier
from kubeboot.host.ssh.identities import Identities

_FAMILIES = {"inet": socket.AF_INET, "inet6": socket.AF_INET6}


class ChannelRefused(paramiko.ChannelException):
    """`description` is the server's own text, which paramiko discards. It is not trusted."""

    def __init__(self, code: int, description: str) -> None:
        super().__init__(code, paramiko.common.CONNECTION_FAILED_CODE.get(code, "(unknown code)"))
        self.description = description


class Transport(paramiko.Transport):
    """Prefers AES-GCM, which takes half the CPU of AES-CTR with a MAC. Asks for known host keys first.

    Each thread learns why its own channel was refused, whereas paramiko keeps one reason for all threads.
    """

    _preferred_ciphers = (
        "aes128-gcm@openssh.com",
        "aes256-gcm@openssh.com",
        *(name for name in paramiko.Transport._preferred_ciphers if "gcm" not in name),  # type: ignore[attr-defined]
    )
    known: tuple[str, ...] = ()

    def __init__(self, sock: Any, **options: Any) -> None:  # noqa: ANN401 - as paramiko calls it
        super().__init__(sock, **options)
        self._opening = threading.local()
        self._refusals: dict[int | None, ChannelRefused] = {}

    def open_channel(self, *arguments: Any, **options: Any) -> paramiko.Channel:  # noqa: ANN401 - paramiko's
        """Raise ChannelRefused if the server refuses the channel."""
        self._opening.number = None
        try:
            return super().open_channel(*arguments, **options)
        except paramiko.SSHException as error:
            raise self._refusals.pop(self._opening.number, error) from None

    def _next_channel(self) -> int:
        number: int = super()._next_channel()  # type: ignore[misc]
        self._opening.number = number
        return number

    def _parse_channel_open_failure(self, message: paramiko.Message) -> None:
        number, code, description = message.get_int(), message.get_int(), message.get_text()
        if number in self.channel_events:
            self._refusals[number] = ChannelRefused(code, description)
        message.rewind()
        super()._parse_channel_open_failure(message)  # type: ignore[misc]

    @property
    def preferred_keys(self) -> tuple[str, ...]:
        """The host key algorithms in the order of preference."""
        defaults = tuple(super().preferred_keys)
        return (
            *(name for name in self.known if name in defaults),
            *(name for name in defaults if name not in self.known),
        )


class Hop:
    """One SSH connection, which can be opened again after it was closed. `gateway` is the hop before it."""

    def __init__(
        self,
        settings: Settings,
        identities: Identities,
        verifier: Verifier,
        gateway: Hop | None = None,
        **timeouts: float,
    ) -> None:
        self.settings, self.gateway = settings, gateway
        self.host, self.port, self.user = settings.host, settings.port, settings.user
        self.identities, self.verifier = identities, verifier
        self.client = paramiko.SSHClient()
        self.client.set_missing_host_key_policy(verifier)
        self._timeouts: dict[str, Any] = dict(timeouts)
        self._proxy: Proxy | None = None
        self._earlier_complaint = ""
        self.transport: paramiko.Transport | None = None  # of the last login; it may have been lost

    @property
    def is_connected(self) -> bool:
        """Whether it is connected, as far as is known."""
        return self.transport is not None and self.transport.is_active()

    @property
    def shared_route(self) -> str:
        """The jump host or the ProxyCommand that other hops may share; empty for a direct connection."""
        if self.gateway is not None:
            return f"{self.gateway.user}@{self.gateway.host}:{self.gateway.port}"
        return self.settings.get("proxycommand")

    @property
    def complaint(self) -> str:
        """The last line that its ProxyCommand printed on stderr since the last successful login.

        Earlier attempts count, because the deadline may end the last one before it has printed anything.
        """
        return (self._proxy.complaint if self._proxy else "") or self._earlier_complaint

    def open(self) -> paramiko.Transport:
        """Connect and log in, through the gateways, unless it is open."""
        if self.transport is not None and self.transport.is_active():
            return self.transport
        self.client.connect(
            self.host,
            self.port,
            username=self.user,
            sock=self._dial(),
            compress=read_only.is_active(),  # It shortens TCP's slow start, but would slow down uploads.
            transport_factory=self._transport,
            auth_strategy=self.identities,  # type: ignore[arg-type]
            **self._timeouts,
        )
        transport = self.client.get_transport()
        if transport is None:
            raise EOFError("it was closed during the login")
        self.transport, self._earlier_complaint = transport, ""
        return transport

    def close(self) -> None:
        """Close the connection, even while it is being opened."""
        self.client.close()
        if self._proxy is not None:
            self._proxy.close()

    def _transport(self, sock: Any, **options: Any) -> Transport:  # noqa: ANN401 - as paramiko calls it
        transport = Transport(sock, **options)
        transport.known = self.verifier.algorithms()
        return transport

    def _dial(self) -> Any:  # noqa: ANN401 - a socket, or a channel that is like one
        if self.gateway is not None:
            transport = self.gateway.open()
            return transport.open_channel("direct-tcpip", (self.host, self.port), ("", 0))
        if command := self.settings.get("proxycommand"):
            if self._proxy is not None:
                self._proxy.close()
                self._earlier_complaint = self.complaint
            self._proxy = Proxy(self.settings.expand_command(command))
            return self._proxy.socket
        return self._direct()

    def _direct(self) -> socket.socket:
        """Connect to the first address that answers; the error has the failure of each."""
        family = _FAMILIES.get(self.settings.get("addressfamily"), socket.AF_UNSPEC)
        source_address, failures = self.settings.get("bindaddress"), dict[Any, Exception]()
        for kind, _, _, _, address in socket.getaddrinfo(self.host, self.port, family, socket.SOCK_STREAM):
            sock = socket.socket(kind, socket.SOCK_STREAM)
            try:
                sock.settimeout(self._timeouts.get("timeout"))
                # Otherwise, the second of two small messages waits a round trip, already during the login.
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                if source_address:
                    sock.bind((source_address, 0))
                sock.connect(address)
                return sock
            except OSError as err:
                sock.close()
                failures[address] = err
        if len(failures) == 1:
            raise next(iter(failures.values()))
        raise paramiko.ssh_exception.NoValidConnectionsError(failures)


class Proxy:
    """A running ProxyCommand, started by the user's shell as ssh does, with a socket for both directions."""

    def __init__(self, command: str) -> None:
        shell = os.environ.get("SHELL") or "/bin/sh"
        self._stderr: BinaryIO = tempfile.TemporaryFile()  # noqa: SIM115 - closed with the command
        self.socket, child_socket = socket.socketpair()
        with child_socket:
            argv = (shell, "-c", f"exec {command}")
            fd = child_socket.fileno()
            self._process = subprocess.Popen(argv, stdin=fd, stdout=fd, stderr=self._stderr)
        self.complaint = ""
        self._closing = threading.Lock()

    def close(self) -> None:
        """Stop the command, and keep its last line on stderr."""
        with self._closing:
            self._end()

    def _end(self) -> None:
        self.socket.close()
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(0.2)
        if self._process.poll() is None:
            self._process.kill()
            self._process.wait()
        if not self._stderr.closed:
            self._stderr.seek(0)
            lines = self._stderr.read().decode(errors="replace").strip().splitlines()
            self.complaint = lines[-1].strip() if lines else ""
            self._stderr.close()


def hops(last: Hop) -> Iterator[Hop]:
    """Return the hop and the gateways before it."""
    hop: Hop | None = last
    while hop is not None:
        yield hop
        hop = hop.gateway
