"""Commands over SSH: on a session each or in a persistent root shell, as root through sudo."""

from __future__ import annotations

import base64
import contextlib
import dataclasses
import itertools
import re
import secrets
import select
import shlex
import signal
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from typing import BinaryIO

import paramiko

from kubeboot.base import errors
from kubeboot.base.answer_limits import TooLarge
from kubeboot.base.quoting import arg
from kubeboot.host.command import Result, output_error, timeout_error
from kubeboot.host.commands import sh
from kubeboot.host.local import SEARCH_PATH
from kubeboot.host.shell import run
from kubeboot.host.ssh import errors as ssh_errors
from kubeboot.host.ssh.login import Login
from kubeboot.host.ssh.transport import CONNECTION_ERRORS, ReconnectingTransport, close_after, close_channel

MAX_OUTPUT = 256 << 20
"""Bytes that a command with a deadline may print. The largest files that are read are programs."""
_CHUNK = 1 << 17
_FITS_WINDOW = 1 << 16
"""Input of this size always fits into a channel's first window, so that no thread is needed to send it."""


class DataEvent:
    """Set when a channel receives something or ends. With it a channel needs no file descriptors."""

    def __init__(self, channel: paramiko.Channel) -> None:
        self._event = threading.Event()
        for buffer in (channel.in_buffer, channel.in_stderr_buffer):
            buffer.set_event(self)  # type: ignore[arg-type]

    def set(self) -> None:
        """Called by both streams."""
        self._event.set()

    def clear(self) -> None:
        """Called when one stream is empty, which says nothing about the other."""

    def reset(self) -> None:
        """Call it before reading: what arrives afterwards sets it again."""
        self._event.clear()

    def wait(self, seconds: float) -> None:
        """Wait until it is set."""
        self._event.wait(min(seconds, threading.TIMEOUT_MAX))


@dataclasses.dataclass
class RemoteProcess:
    """A command that runs on a channel: sends its input, passes its output on, detects a dead connection.

    `finished` returns the exit status once the output is complete, on a channel that stays open afterwards.
    `failure` is an error of the input's source or of an output's receiver, not of the connection.
    """

    channel: paramiko.Channel
    out: Callable[[bytes], object]
    err: Callable[[bytes], object]
    check_alive: Callable[[], None]
    idle: float
    finished: Callable[[], int | None] | None = None
    last_activity: float = 0.0
    failure: BaseException | None = None
    received: int = 0

    def run(self, stdin: Iterable[bytes], argv: tuple[str, ...], deadline: float | None, host: str) -> int:
        """Return the exit status of a command that was started. `deadline` None: no limits."""
        self.channel.settimeout(self.idle)
        self.last_activity = time.monotonic()
        end = self.last_activity + deadline if deadline is not None else float("inf")
        data_event = DataEvent(self.channel)
        with self._sending(stdin), _naming_excess(argv, host):
            while not self._read_available(data_event):
                if deadline is not None and self.received > MAX_OUTPUT:
                    raise TooLarge(MAX_OUTPUT)
                if self.finished is not None and (status := self.finished()) is not None:
                    return status
                if time.monotonic() > end:
                    raise timeout_error(argv, deadline or 0.0, host)
                self._wait_for_data(data_event, end)
            if self.failure is not None:
                raise self.failure
            if not self.channel.eof_received:  # sshd may send the status before the rest of the output
                raise EOFError("it was closed before the command's output was complete")
            return self._status(argv, end, deadline or 0.0, host)

    def _read_available(self, data_event: DataEvent) -> bool:
        """Pass on what has arrived; True if nothing more will come."""
        data_event.reset()
        ended = bool(self.channel.eof_received or self.channel.closed)
        received = self._forward(self.channel.recv_ready, self.channel.recv, self.out)
        received |= self._forward(self.channel.recv_stderr_ready, self.channel.recv_stderr, self.err)
        if received:
            self.last_activity = time.monotonic()
        if ended or self.channel.recv_ready() or self.channel.recv_stderr_ready():
            data_event.set()  # nothing else may set it any more
        return ended and not received

    def _forward(
        self, ready: Callable[[], bool], receive: Callable[[int], bytes], deliver: Callable[[bytes], object]
    ) -> bool:
        """Pass on only one chunk, so that an endless output cannot keep the caller from its limits."""
        if not ready():
            return False
        data = receive(_CHUNK)
        self.received += len(data)
        with self._recording_failure():
            deliver(data)
        return True

    def _wait_for_data(self, data_event: DataEvent, end: float) -> None:
        idle_until = min(self.last_activity + self.idle, end)
        data_event.wait(max(0.0, idle_until - time.monotonic()))
        if time.monotonic() >= self.last_activity + self.idle:
            self.check_alive()
            self.last_activity = time.monotonic()

    def _status(self, argv: tuple[str, ...], end: float, deadline: float, host: str) -> int:
        """The exit status follows the output, unless the command was killed or the connection lost."""
        while not self.channel.status_event.wait(min(self.idle, max(0.0, end - time.monotonic()))):
            if time.monotonic() > end:
                raise timeout_error(argv, deadline, host)
            self.check_alive()
        status = int(self.channel.exit_status)
        if status < 0:
            raise EOFError("it was closed while a command was running")
        return status

    @contextlib.contextmanager
    def _sending(self, stdin: Iterable[bytes]) -> Iterator[None]:
        if isinstance(stdin, tuple) and sum(map(len, stdin)) <= _FITS_WINDOW:
            with close_after(self.channel.get_transport(), 2 * self.idle):
                self._send(stdin)
            yield
            return
        thread = threading.Thread(target=self._send, args=(stdin,), daemon=True)
        thread.start()
        try:
            yield
        finally:
            close_channel(self.channel, self.idle)
            thread.join()

    def _send(self, chunks: Iterable[bytes]) -> None:
        """Send the input.

        An input that fails must not look complete: an extra byte spoils its checksum. The command is not
        killed, so that it can clean up.
        """
        source = iter(chunks)
        with contextlib.suppress(
            *CONNECTION_ERRORS
        ):  # the command or the connection ended: the reader knows which
            while (chunk := self._next_chunk(source)) is not None:
                for start in range(0, len(chunk), _CHUNK):  # paramiko copies the remainder after every packet
                    self.channel.sendall(chunk[start : start + _CHUNK])
                    self.last_activity = time.monotonic()
            if self.failure is not None:
                self.channel.sendall(b"\0")
            if self.finished is None:
                self.channel.shutdown_write()

    def _next_chunk(self, source: Iterator[bytes]) -> bytes | None:
        try:
            return next(source, None)
        except BaseException as err:
            self.failure = err
            return None

    @contextlib.contextmanager
    def _recording_failure(self) -> Iterator[None]:
        try:
            yield
        except BaseException as err:
            self.failure = err
            raise


@contextlib.contextmanager
def _naming_excess(argv: tuple[str, ...], host: str) -> Iterator[None]:
    try:
        yield
    except TooLarge as error:
        raise output_error(argv, error, host) from None


def from_file(file: BinaryIO, channel: paramiko.Channel) -> Iterator[bytes]:
    """Return the data of a file (a pipe, a terminal), until it or the channel ends."""
    while not channel.closed:
        ready, _, _ = select.select([file], [], [], 0.1)
        if ready:
            data = file.raw.read(_CHUNK) if hasattr(file, "raw") else file.read(_CHUNK)
            if not data:
                return
            yield data


# How a command starts on a session: by the user's login shell, whichever that is, and as root by sudo.
#
# The login shell's files may print a greeting, and sudo a warning or its lecture. A mark on both streams ends
# that: the command's own output follows it, and without a mark the command was not started.

ROOT = "root"
START_TIMEOUT = 90.0
"""Seconds, before scaling, for login shells and sudo to start the command."""
START_MARK = b"kubeboot-begins\n"
_PRINT_START_MARK = "printf 'kubeboot-%s\\n' begins; printf 'kubeboot-%s\\n' begins >&2"
"""Does not contain the mark itself, which a shell that prints its commands would show."""
_NOT_PORTABLE = re.compile(rb"[^ -~]|[\\'!]")


def quote_for_login_shell(text: str) -> str:
    """Return a line for sh that any login shell passes on unchanged.

    csh interprets `!` and line breaks in quotes, and fish backslashes: the line contains none of them.
    """
    data = _NOT_PORTABLE.sub(lambda match: b"\\0%03o" % match[0][0], text.encode(errors="surrogateescape"))
    return f"""sh -c 'eval "$(printf %b "$1")"' sh '{data.decode()}'"""


class CommandStarter:
    """Starts commands on a machine. A password that sudo has refused is not sent again."""

    def __init__(self, login: Login, transport: ReconnectingTransport) -> None:
        self._login, self._transport = login, transport
        self._sudo = transport.user != ROOT
        self._refused_password: ssh_errors.SudoPasswordNeeded | None = None

    def quote(self, argv: tuple[str, ...], *, root: bool = True) -> str:
        """The only place where an argument list becomes a command line. Root's sets PATH and the C locale."""
        if not root:
            return f"{_PRINT_START_MARK}\n{shlex.join(argv)}"
        script = f'{_PRINT_START_MARK}; exec "$@"'
        command = ("sh", "-c", script, "sh", "env", "LC_ALL=C", f"PATH={SEARCH_PATH}", *argv)
        if self._sudo:
            asking = self._login.sudo_password is not None
            command = sudo_command(command, asking=asking, program=self._login.become_exe or "sudo")
        return f"exec {shlex.join(command)}"

    def start(self, session: paramiko.Channel, argv: tuple[str, ...], *, root: bool) -> None:
        """Start a command. Only its own output is left to be received on the session."""
        if root and self._refused_password is not None:
            raise self._refused_password
        if root and self._sudo and self._login.become_method != "sudo":
            raise unsupported_become_error(self._login.become_method, self._login.name, self._transport.user)
        deadlines = self._login.deadlines
        session.settimeout(deadlines.idle)
        try:
            with close_after(session.get_transport(), deadlines.idle + deadlines.answer):
                session.exec_command(quote_for_login_shell(self.quote(argv, root=root)))
            self._wait_for_start(session, root=root)
        except ssh_errors.SudoPasswordNeeded as err:
            self._refused_password = err
            raise
        except CONNECTION_ERRORS as err:
            raise self._transport.lost(err) from err

    def _wait_for_start(self, session: paramiko.Channel, *, root: bool) -> None:
        """Wait for the mark on both streams. The password is sent once, when sudo asks for it."""
        end = time.monotonic() + START_TIMEOUT * self._login.deadlines.scale
        messages, password_sent = bytearray(), False
        while not messages.endswith(START_MARK):
            if messages.endswith(SUDO_PROMPT.encode()):
                if password_sent:
                    raise self._start_error(messages, password_sent=True, root=root)
                session.sendall(f"{self._login.sudo_password}\n".encode())
                messages, password_sent = bytearray(), True
            data = self._receive(session, session.recv_stderr, end)
            if not data:
                messages += self._remaining_output(session, end)
                raise self._start_error(messages, password_sent=password_sent, root=root)
            messages += data
        greeting = bytearray()
        while not greeting.endswith(START_MARK):
            data = self._receive(session, session.recv, end)
            if not data:
                raise EOFError("it was closed before the command started")
            greeting += data

    def _receive(self, session: paramiko.Channel, receive: Callable[[int], bytes], end: float) -> bytes:
        """Return one byte: what follows the mark belongs to the command."""
        while time.monotonic() < end:
            try:
                return receive(1)
            except TimeoutError:
                self._transport.check_alive(session)
        raise TimeoutError("the login shell, or sudo, did not start the command in time")

    def _remaining_output(self, session: paramiko.Channel, end: float) -> bytes:
        """The output of a login shell that ended without the command. A lost connection has no status."""
        session.status_event.wait(max(0.0, end - time.monotonic()))
        if session.exit_status < 0:
            raise EOFError("it was closed before the command started")
        return b"".join(itertools.islice(iter(lambda: session.recv(4096), b""), 256))

    def _start_error(
        self, output: bytes | bytearray, *, password_sent: bool, root: bool
    ) -> errors.Unreachable:
        """Return the error for a command that was not started, from what was printed instead."""
        text = output.decode(errors="replace")
        if root and self._sudo:
            return sudo_error(text, self._login.name, self._transport.user, password_sent=password_sent)
        lines = [line.strip() for line in text.splitlines() if line.strip()] or ["no output"]
        return errors.Unreachable(
            f"{self._login.name}: {self._transport.address} does not run commands for this user: {lines[-1]}",
            hint="log in as a user whose shell can run commands; test this with `ssh HOST COMMAND`",
            reason="KB_AUTH",
            host=self._login.name,
        )


# sudo: its command line, and what its messages mean when it does not start a command.

SUDO_PROMPT = "kubeboot-asks-for-the-password:"
"""A part of sudo's prompt, to which sudo-rs adds its own text."""

_PASSWORD_NEEDED = (
    "a password is required",
    "a terminal is required",
    "no askpass",
    "interactive authentication is required",
)
_PASSWORD_REFUSED = ("try again", "incorrect password", "incorrect authentication", "authentication failed")
_HINTS = (
    (("have a tty",), "disable `requiretty` for this user in sudoers (`Defaults:{user} !requiretty`)"),
    (("no such file", "not found"), "install sudo on the machine"),
    (
        ("sudoers", "not allowed", "may not run", "i can't do that"),
        "let the user run sudo (`{user} ALL=(ALL) ALL` in sudoers)",
    ),
)
_HINT = (
    "run `sudo true` as {user} on the machine to reproduce this; if sudo asks for a password, run the same "
    "kubeboot command with --ask-sudo-password"
)


def sudo_command(argv: tuple[str, ...], *, asking: bool, program: str = "sudo") -> tuple[str, ...]:
    """Return the command as root. `asking`: sudo reads the password from standard input, if it needs one."""
    options = ("-S", "-p", SUDO_PROMPT) if asking else ("-n",)
    return ("env", "LC_ALL=C", program, *options, "--", *argv)


def strip_line_break(password: str) -> str:
    """A password without the line break at the end of a file or a YAML block; ValueError for one inside."""
    line = password.removesuffix("\n").removesuffix("\r")
    if "\n" in line or "\r" in line:
        raise ValueError("the password for sudo contains a line break, which sudo cannot read")
    return line


def unsupported_become_error(method: str, name: str, user: str) -> errors.Unreachable:
    """Return the error for an inventory with another way to become root: its password is not that of sudo."""
    return errors.Unreachable(
        f"{name}: ansible_become_method `{method}` is not supported, only sudo is",
        hint=f"set ansible_become_method to sudo and allow {user} to run sudo, or log in as root",
        reason="KB_SUDO",
        host=name,
    )


def sudo_error(output: str, name: str, user: str, *, password_sent: bool) -> errors.Unreachable:
    """The error for what was printed in place of the command. `password_sent`: sudo had the password."""
    lines = [line.strip() for line in output.splitlines() if line.strip() and SUDO_PROMPT not in line]
    reason = _reason_line(lines)
    if password_sent and (SUDO_PROMPT in output or _mention(lines, _PASSWORD_REFUSED)):
        return ssh_errors.sudo_password(name, user, reason, refused=True)
    if _mention(lines, _PASSWORD_NEEDED):
        return ssh_errors.sudo_password(name, user, reason, refused=password_sent)
    hint = next((hint for patterns, hint in _HINTS if _mention([reason], patterns)), _HINT).format(
        user=arg(user, own=True)
    )
    return errors.Unreachable(
        f"{name}: {reason}", hint=f"{hint}, or log in as root", reason="KB_SUDO", host=name
    )


def _reason_line(lines: list[str]) -> str:
    """Return the line with the reason: sudo's last one, or else the last of all."""
    sudo_lines = [line for line in lines if "sudo" in line and "unable to resolve host" not in line]
    return (sudo_lines or lines or ["sudo exited without a message"])[-1]


def _mention(lines: list[str], patterns: tuple[str, ...]) -> bool:
    return any(pattern in line.lower() for line in lines for pattern in patterns)


# A persistent root shell on one channel, for small commands one after another.
#
# Each costs one round trip instead of a session, a login shell, and sudo with its PAM modules.

ROOT_SHELL = sh("standing", run.ROOT_SHELL)
_MAX_LINE = 60_000
"""The longest command with its input, in bytes; with what surrounds it, it is still sent without a thread."""
_KILLED = tuple(128 + each for each in (signal.SIGHUP, signal.SIGKILL, signal.SIGPIPE, signal.SIGTERM))
"""The exit statuses that the end of a session can cause. A crash has another signal."""


def shell_line(argv: tuple[str, ...], stdin: tuple[bytes, ...]) -> bytes | None:
    """Return a command line that contains its input; None if that would be too long."""
    words = shlex.join(argv).encode(errors="surrogateescape")
    data = base64.b64encode(b"".join(stdin))
    line = b"printf %s " + data + b" | base64 -d | " + words if data else b"exec " + words
    return line if len(line) < _MAX_LINE else None


@dataclasses.dataclass
class Reply:
    """The output of one command. Both streams end with the mark, which the exit status follows."""

    mark: bytes
    out: bytearray = dataclasses.field(default_factory=bytearray)
    err: bytearray = dataclasses.field(default_factory=bytearray)

    def status(self) -> int | None:
        """Return the command's exit status, once all output has arrived."""
        ends = [_status_after(stream, self.mark) for stream in (self.out, self.err)]
        return None if None in ends else int(ends[0] or b"0")

    def result(self, status: int) -> Result:
        """Return the command's result. EOFError if it was killed, which a lost connection may cause."""
        if status in _KILLED:
            raise EOFError("it was closed while a command was running")
        return Result(status, *(bytes(stream.partition(self.mark)[0]) for stream in (self.out, self.err)))


def _status_after(stream: bytearray, mark: bytes) -> bytes | None:
    """Return the text between the mark and the end of its line, or None if it has not arrived yet."""
    tail = stream[-len(mark) - 8 :]
    _, separator, status = tail.rpartition(mark)
    return bytes(status[:-1]) if separator and re.fullmatch(rb"\d*\n", status) else None


@dataclasses.dataclass
class RootShell:
    """A root shell on this channel, for one thread at a time."""

    channel: paramiko.Channel
    mark: bytes = dataclasses.field(default_factory=lambda: secrets.token_hex(16).encode())
    used: bool = False

    @property
    def usable(self) -> bool:
        """Whether it still runs, as far as is known."""
        return not (self.channel.closed or self.channel.eof_received) and self.channel.active

    def begin(self, line: bytes) -> tuple[bytes, Reply]:
        """Return what to send for a command, and the object that collects its output."""
        text = line + b" #" + self.mark
        framed = b"%d\n%s" % (len(text), text)
        return framed if self.used else self.mark + b"\n" + framed, Reply(self.mark)

    def end(self, reply: Reply, status: int) -> Result:
        """Return the command's result; EOFError if the shell ended before that was complete."""
        if reply.status() is None:
            raise EOFError("it was closed while a command was running")
        self.used = True
        return reply.result(status)
