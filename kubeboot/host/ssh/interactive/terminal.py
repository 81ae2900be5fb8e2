"""A shell or a command in a remote pseudo-terminal that behaves like the local one."""

from __future__ import annotations

import contextlib
import functools
import os
import select
import shlex
import termios
import time
import tty
from collections.abc import Iterator
from typing import BinaryIO

import fabric

from kubeboot.host.local import SEARCH_PATH
from kubeboot.host.ssh import exec
from kubeboot.host.ssh.connection import Connection
from kubeboot.host.ssh.interactive.adapter import SessionAdapter
from kubeboot.host.ssh.transport import CONNECTION_ERRORS

LOGIN_SHELL = ("sh", "-c", 'cd; exec "${SHELL:-sh}" -l')
_BYTES = "latin-1"
"""fabric decodes each chunk by itself. With this encoding every byte passes unchanged."""
_STARTED = b"kubeboot-begins;"
_ANNOUNCE_START = ("sh", "-c", """printf 'kubeboot-%s;' begins; exec "$@" """, "sh")
_POLL_SECONDS = 0.05


def run(
    connection: Connection, argv: tuple[str, ...], stdin: BinaryIO, stdout: BinaryIO, *, root: bool
) -> int:
    """Run the command, or else the login shell, and return its exit status."""
    uses_sudo = root and connection.user != exec.ROOT
    password = connection.login.sudo_password if uses_sudo else None
    if uses_sudo:
        argv = _with_sudo(connection, argv or LOGIN_SHELL)
    command = exec.quote_for_login_shell(f"exec {shlex.join(argv)}") if argv else ""
    with connection.session() as session, _raw_mode(stdin):
        # fabric would ask for a vt100
        session.get_pty = functools.partial(session.get_pty, os.environ.get("TERM") or "vt100")  # type: ignore[method-assign]
        runner = _Terminal(SessionAdapter(session), connection, password)
        runner.run(command, pty=True, warn=True, encoding=_BYTES, in_stream=_Input(stdin), out_stream=stdout)
        if not session.get_transport().is_active() and session.exit_status < 0:
            raise EOFError
        return session.exit_status & 0xFF  # as with ssh, 255 if a signal has ended the command


def _with_sudo(connection: Connection, argv: tuple[str, ...]) -> tuple[str, ...]:
    """Where kubeboot has no password and sudo needs one, sudo asks the user."""
    login = connection.login
    if login.become_method != "sudo":
        raise exec.unsupported_become_error(login.become_method, login.name, connection.user)
    start = ("--",) if login.sudo_password is None else ("-p", exec.SUDO_PROMPT, "--", *_ANNOUNCE_START)
    return (login.become_exe or "sudo", "-H", *start, "env", f"PATH={SEARCH_PATH}", *argv)


@contextlib.contextmanager
def _raw_mode(file: BinaryIO) -> Iterator[None]:
    """Every key goes to the machine, also Ctrl-C and Ctrl-Z."""
    if not file.isatty():
        yield
        return
    settings = termios.tcgetattr(file)
    tty.setraw(file.fileno(), termios.TCSADRAIN)
    try:
        yield
    finally:
        with contextlib.suppress(termios.error):  # the terminal may be gone
            termios.tcsetattr(file, termios.TCSADRAIN, settings)


class _Input:
    """The user's input. fabric does not take it for a terminal, and so leaves its mode alone."""

    def __init__(self, file: BinaryIO) -> None:
        self._open = [file.fileno()]

    def read(self) -> bytes:
        """Return what has been typed; Ctrl-D once at the end of the input."""
        if not select.select(self._open, [], [], _POLL_SECONDS)[0]:
            return b""
        with contextlib.suppress(OSError):
            if data := os.read(self._open[0], 1 << 16):
                return data
        self._open.clear()
        return b"\x04"


class _Terminal(fabric.Remote):  # type: ignore[misc]
    """fabric's runner, which requests the terminal, follows the window's size and copies both streams."""

    read_chunk_size = 1 << 16

    def __init__(self, adapter: SessionAdapter, connection: Connection, password: str | None) -> None:
        super().__init__(adapter)
        self._connection, self._password = connection, password

    def send_start_message(self, command: str) -> None:
        self.channel.settimeout(None)
        if not command:
            self.channel.invoke_shell()
            return
        self.channel.exec_command(command)
        if self._password is not None:
            self.channel.settimeout(exec.START_TIMEOUT)
            self._answer_sudo()
            self.channel.settimeout(None)

    def _answer_sudo(self) -> None:
        """Send the password once, and only before the command starts: its output could imitate the prompt."""
        output, is_sent = b"", False
        while not output.endswith(_STARTED):
            data = self.channel.recv(1)
            output += data
            asks = output.endswith(exec.SUDO_PROMPT.encode())
            if not data or (asks and is_sent):
                text, connection = output.decode(errors="replace"), self._connection
                raise exec.sudo_error(text, connection.name, connection.user, password_sent=is_sent)
            if asks:
                self.channel.sendall(f"{self._password}\n".encode())
                output, is_sent = b"", True

    def wait(self) -> None:
        """Notice a dead connection: in raw mode no key could end the wait."""
        checked = time.monotonic()
        while not (self.channel.status_event.wait(_POLL_SECONDS) or self.has_dead_threads):
            if time.monotonic() - checked > self._connection.login.deadlines.idle:
                self._connection.check_alive(self.channel)
                checked = time.monotonic()

    def read_our_stdin(self, input_: _Input) -> str | None:
        return None if self.program_finished.is_set() else input_.read().decode(_BYTES) or None

    def write_proc_stdin(self, data: str) -> None:
        with contextlib.suppress(*CONNECTION_ERRORS):  # the command has ended, or `wait` reports the loss
            super().write_proc_stdin(data)

    def write_our_output(self, stream: BinaryIO, string: str) -> None:
        try:
            stream.write(string.encode(_BYTES))
            stream.flush()
        except OSError:
            self.kill()

    def respond(self, buffer_: list[str]) -> None:
        """Keep no copy of the output: a session may last for days."""
        buffer_.clear()
