"""One SSH connection to one machine: commands with timeouts, and sockets that it forwards."""

from __future__ import annotations

import contextlib
import functools
import socket
import time
from collections.abc import Callable, Iterable, Iterator
from typing import BinaryIO

import paramiko

from kubeboot.base import timeouts, waiting
from kubeboot.host import repeats
from kubeboot.host.api import ConnectionLost
from kubeboot.host.command import Result
from kubeboot.host.ssh import exec, tunnels
from kubeboot.host.ssh.exec import CommandStarter
from kubeboot.host.ssh.forward import PortForwarder
from kubeboot.host.ssh.login import Login
from kubeboot.host.ssh.sessions import ChannelPool, Pool
from kubeboot.host.ssh.transport import CONNECTION_ERRORS, ReconnectingTransport


class Connection:
    """Connects on first use, and again after the connection was lost. Thread-safe."""

    def __init__(self, login: Login) -> None:
        self._login = login
        self._transport = ReconnectingTransport(login)
        self._starter = CommandStarter(login, self._transport)
        self._channels = ChannelPool(login, self._transport, self._starter)
        self._forwarder = PortForwarder(login, self._transport, self._channels.start)
        self._tunnels = tunnels.Tunnels(self._channels.kept_open, login.deadlines.answer)

    def use_pool(self, pool: Pool, dialling: Pool | None = None) -> None:
        """Share a limited number of connections; call it before first use. Others may close it while idle.

        `dialling` limits how many of them have tunnels.
        """
        self._channels.use_pool(pool)
        self._tunnels.use_pool(dialling or tunnels.new_pool())

    @property
    def has_jump_hosts(self) -> bool:
        """Whether it leads through jump hosts."""
        return self._transport.has_jump_hosts

    @property
    def shared_route(self) -> str:
        """The last jump host, or the ProxyCommand, that other connections may share."""
        return self._transport.shared_route

    def connect_jump_hosts(self) -> None:
        """Log in to the jump hosts only."""
        self._transport.connect_jump_hosts()

    def add_shell(self) -> None:
        """Prepare for one more concurrent command. Opening its shell takes two round trips."""
        self._channels.add_shell()

    @contextlib.contextmanager
    def keep_connected(self) -> Iterator[None]:
        """Keep the connection open within the block. In a pool, its tunnels end with the block."""
        with self._channels.kept_open(), self._tunnels.needed():
            yield

    @property
    def name(self) -> str:
        """The machine's name."""
        return self._login.name

    @property
    def address(self) -> str:
        """Its destination, as user@host:port."""
        return self._transport.address

    @property
    def user(self) -> str:
        """The user who logs in."""
        return self._transport.user

    @property
    def login(self) -> Login:
        """The settings for the login."""
        return self._login

    def host_keys(self) -> tuple[str, ...]:
        """The host keys of the machine and its jump hosts, as lines of a known-hosts file."""
        return self._transport.host_keys()

    @property
    def verified_keys(self) -> tuple[str, ...]:
        """Those of them that were compared with a known key; none before the connection is open."""
        return self._transport.verified_keys

    def __enter__(self) -> Connection:
        self._transport.open()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close it and the connections to its jump hosts."""
        self._channels.close()

    def run(
        self,
        argv: tuple[str, ...],
        stdin: Iterable[bytes],
        deadline: float,
        before_sending: Callable[[], None] = lambda: None,
    ) -> Result:
        """Run a command as root.

        `deadline` is multiplied by the login's scale. Status 127 means that the command is not installed.
        `before_sending` is called once a session is open, and may raise an error to withhold the command.
        """
        deadline *= self._login.deadlines.scale
        line = exec.shell_line(argv, stdin) if isinstance(stdin, tuple) else None
        if line is not None:
            return self._by_shell(line, argv, deadline, before_sending)
        out, err = bytearray(), bytearray()
        with self._channels.session() as session:
            before_sending()
            process = self._process(session, out.extend, err.extend)
            status = self._finish(process, argv, stdin, deadline, root=True)
        return Result(status, bytes(out), bytes(err))

    def lost_before_sending(self) -> ConnectionLost:
        """Return the error for a command that was not sent because the connection had been lost."""
        error = self._transport.lost(EOFError())
        error.command_sent = False
        return error

    def _by_shell(
        self, line: bytes, argv: tuple[str, ...], deadline: float, before_sending: Callable[[], None]
    ) -> Result:
        with self._channels.shell() as shell:
            before_sending()
            framed_line, reply = shell.begin(line)
            process = self._process(shell.channel, reply.out.extend, reply.err.extend, reply.status)
            try:
                return shell.end(reply, process.run((framed_line,), argv, deadline, self.name))
            except CONNECTION_ERRORS as err:
                raise self._transport.lost(err) from err

    def stream(
        self,
        argv: tuple[str, ...],
        stdin: BinaryIO | None,
        stdout: BinaryIO,
        stderr: BinaryIO,
        root: bool = False,
        deadline: float | None = None,
    ) -> int:
        """Run a command as the user, or root; passes its streams through and returns its exit status.

        Only the user's own command, which Ctrl-C ends, may run without a `deadline`.
        """
        deadline = deadline and deadline * self._login.deadlines.scale
        with self._channels.session() as session:
            process = self._process(session, _writer(stdout), _writer(stderr))
            chunks = exec.from_file(stdin, session) if stdin is not None else ()
            return self._finish(process, argv, chunks, deadline, root=root)

    @contextlib.contextmanager
    def session(self, argv: tuple[str, ...] = (), *, root: bool = False) -> Iterator[paramiko.Channel]:
        """A session for the caller's own protocol, on which this command has started, if there is one."""
        with self._channels.session() as session:
            if argv:
                self._starter.start(session, argv, root=root)
            try:
                yield session
            except CONNECTION_ERRORS as err:
                raise self._transport.lost(err) from err

    def check_alive(self, session: paramiko.Channel) -> None:
        """Raise ConnectionLost unless the machine answers in time."""
        self._transport.check_alive(session)

    def _process(
        self,
        session: paramiko.Channel,
        out: Callable[[bytes], object],
        err: Callable[[bytes], object],
        finished: Callable[[], int | None] | None = None,
    ) -> exec.RemoteProcess:
        idle = self._login.deadlines.idle
        return exec.RemoteProcess(
            session, out, err, lambda: self._transport.check_alive(session), idle, finished
        )

    def _finish(
        self,
        process: exec.RemoteProcess,
        argv: tuple[str, ...],
        stdin: Iterable[bytes],
        deadline: float | None,
        *,
        root: bool,
    ) -> int:
        self._starter.start(process.channel, argv, root=root)
        try:
            return process.run(stdin, argv, deadline, self.name)
        except CONNECTION_ERRORS as err:
            if err is process.failure:
                raise
            raise self._transport.lost(err) from err

    @contextlib.contextmanager
    def running(self, argv: tuple[str, ...]) -> Iterator[tuple[bytes, paramiko.Channel]]:
        """Keep a command running: its first line, or all its output if it ended, and its channel."""
        with self._channels.running(argv) as session:
            try:
                output = self._first_line(session)
            except CONNECTION_ERRORS as err:
                raise self._transport.lost(err) from err
            yield output, session

    def _first_line(self, session: paramiko.Channel) -> bytes:
        """All output if the command ends without a line. A busy machine has time, as long as it is alive."""
        output, end = b"", time.monotonic() + exec.START_TIMEOUT * self._login.deadlines.scale
        while not output.endswith(b"\n"):
            if len(output) > 1 << 20 or time.monotonic() > end:
                raise TimeoutError("the first line of a command's output does not end")
            try:
                data = session.recv(4096)
            except TimeoutError:
                self._transport.check_alive(session)
                continue
            if not data:
                break
            output += data
        return output

    def dial(self, address: str, port: int, timeout: float) -> socket.socket:
        """A TCP connection made from the machine; OSError if that fails.

        A probe or a request is repeated by its caller. For others, the failure may be a finding, so it must
        not come from the SSH connection.
        """
        timeout = timeouts.scaled(timeout)
        if waiting.is_probing():
            return self._tunnels.open(lambda: self._forwarder.dial(address, port, timeout))
        confirmed = functools.partial(self._forwarder.dial_and_confirm, address, port, timeout)
        return self._tunnels.open(lambda: repeats.read(self, confirmed))


def _writer(file: BinaryIO) -> Callable[[bytes], None]:
    def write(data: bytes) -> None:
        file.write(data)
        file.flush()

    return write
