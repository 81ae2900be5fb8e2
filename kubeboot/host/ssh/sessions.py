"""Limits on open SSH channels and connections, and the order in which commands get one."""

from __future__ import annotations

import contextlib
import heapq
import itertools
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import AbstractContextManager
from typing import Protocol

import paramiko

from kubeboot.base import errors, timeouts, waiting
from kubeboot.host.api import PRIORITY, ConnectionLost
from kubeboot.host.ssh import exec
from kubeboot.host.ssh import transport as ssh_transport
from kubeboot.host.ssh.exec import CommandStarter, RootShell
from kubeboot.host.ssh.login import Login
from kubeboot.host.ssh.transport import ReconnectingTransport

CHANNELS = 6
"""OpenSSH allows ten sessions on a connection (MaxSessions); the user's own ssh needs some."""


class ChannelPool:
    """The channels of a machine's connection, and of an extra one when sshd allows no more on the first."""

    def __init__(self, login: Login, transport: ReconnectingTransport, starter: CommandStarter) -> None:
        self._login, self._transport, self._starter = login, transport, starter
        self._sessions = SessionTracker(login, transport)
        self._slots = PrioritySemaphore(CHANNELS)
        self._pool = Pool(1)
        self._lock = threading.Lock()
        self._extra: ChannelPool | None = None

    def use_pool(self, pool: Pool) -> None:
        """Share a limited number of connections; call it before first use."""
        self._pool = pool

    def kept_open(self) -> AbstractContextManager[None]:
        """Keep the connection open within the block, whichever others are needed."""
        return self._pool.using(self)

    def close(self) -> None:
        """Close the connections."""
        with self._lock:
            if self._extra is not None:
                self._extra.close()
        self._transport.close()

    @contextlib.contextmanager
    def session(self) -> Iterator[paramiko.Channel]:
        """A session for one command."""
        with self._slots.acquire(), self.kept_open(), contextlib.ExitStack() as extra:
            try:
                session = self._sessions.open()
            except NoSessionLeft:
                yield extra.enter_context(self._extra_pool().session())
                return
            try:
                yield session
            finally:
                self._sessions.close(session)

    @contextlib.contextmanager
    def shell(self) -> Iterator[RootShell]:
        """A root shell for one command; it is not used again after an error."""
        with self._slots.acquire(), self.kept_open(), contextlib.ExitStack() as extra:
            try:
                shell = self._sessions.take_shell() or self._new_shell()
            except NoSessionLeft:
                yield extra.enter_context(self._extra_pool().shell())
                return
            try:
                yield shell
            except BaseException:
                self._sessions.close(shell.channel)
                raise
            self._sessions.return_shell(shell)

    def add_shell(self) -> None:
        """Open one more idle root shell, if sshd allows it."""
        with self._slots.acquire(), self.kept_open(), contextlib.suppress(NoSessionLeft):
            self._sessions.return_shell(self._new_shell())

    def _new_shell(self) -> RootShell:
        session = self._sessions.open()
        try:
            self._starter.start(session, exec.ROOT_SHELL, root=True)
        except BaseException:
            self._sessions.close(session)
            raise
        return RootShell(session)

    @contextlib.contextmanager
    def running(self, argv: tuple[str, ...]) -> Iterator[paramiko.Channel]:
        """A command that runs as root within the block."""
        with self.session() as session:
            self._sessions.mark_permanent(session)
            self._starter.start(session, argv, root=True)
            yield session

    def start(self, argv: tuple[str, ...]) -> paramiko.Channel:
        """Start a command as root that runs until its channel is closed."""
        try:
            session = self._sessions.open()
        except NoSessionLeft:
            return self._extra_pool().start(argv)
        self._sessions.mark_permanent(session)
        try:
            self._starter.start(session, argv, root=True)
        except BaseException:
            session.close()
            raise
        return session

    def _extra_pool(self) -> ChannelPool:
        with self._lock:
            if self._extra is None:
                self._extra = ChannelPool(self._login, ReconnectingTransport(self._login), self._starter)
            return self._extra


# The sessions of one connection: sshd allows a few, and counts an ended one for a moment longer.

_MAX_SESSIONS_HINT = "raise MaxSessions in the machine's sshd_config"


class NoSessionLeft(Exception):
    """sshd allows no session besides those that stay open for locks and relayed connections."""


class SessionTracker:
    """Open sessions, those that stay open, and idle root shells. Thread-safe."""

    def __init__(self, login: Login, transport: ReconnectingTransport) -> None:
        self._login, self._transport = login, transport
        self._open: set[paramiko.Channel] = set()
        self._permanent: set[paramiko.Channel] = set()
        self._idle_shells: list[RootShell] = []
        self._opened = 0

    def open(self) -> paramiko.Channel:
        """Open a session; waits until sshd has noticed that others have ended. Raises NoSessionLeft."""
        answer, opened = self._login.deadlines.answer, self._opened
        deadline = waiting.Deadline(answer, is_exact=True)

        def attempt() -> paramiko.Channel | waiting.NotYet:
            nonlocal opened
            transport = self._transport.open()
            try:
                with ssh_transport.close_after(transport, 2 * answer):
                    return ssh_transport.ordered(transport.open_session(timeout=answer))
            except ssh_transport.CONNECTION_ERRORS as err:
                if not isinstance(err, paramiko.ChannelException):
                    raise self._lost_unsent(transport, err) from err
                self._forget_closed()
                if self._close_idle_shell() or self._open or opened != self._opened:  # others make progress
                    deadline.seconds, opened = deadline.elapsed + answer, self._opened
                elif self._permanent:
                    raise NoSessionLeft from err
                return waiting.NotYet(str(err))

        # Ctrl-C lets the running steps finish, and they need sessions for that.
        session = waiting.poll(
            attempt, "a session", deadline, report=waiting.silently, stop=threading.Event()
        )
        if isinstance(session, waiting.Expired):
            message = f"{self._login.name}: sshd refuses another session: {session.state}"
            raise errors.Unreachable(message, hint=_MAX_SESSIONS_HINT, host=self._login.name)
        self._open.add(session)
        self._opened += 1
        return session

    def mark_permanent(self, session: paramiko.Channel) -> None:
        """Mark a session that does not end soon."""
        self._permanent.add(session)
        self._open.discard(session)

    def close(self, session: paramiko.Channel) -> None:
        """Close a session."""
        self._open.discard(session)
        ssh_transport.close_channel(session, self._login.deadlines.answer)

    def take_shell(self) -> RootShell | None:
        """Return an idle root shell, if there is one."""
        with contextlib.suppress(IndexError):  # other threads take them as well
            while True:
                shell = self._idle_shells.pop()
                if shell.usable:
                    self._open.add(shell.channel)
                    return shell
        return None

    def return_shell(self, shell: RootShell) -> None:
        """Keep a root shell for the next command; it is closed when its session is needed."""
        self._open.discard(shell.channel)
        self._idle_shells.append(shell)

    def _close_idle_shell(self) -> bool:
        shell = self.take_shell()
        if shell is not None:
            self.close(shell.channel)
        return shell is not None

    def _forget_closed(self) -> None:
        self._permanent = {session for session in tuple(self._permanent) if not session.closed}

    def _lost_unsent(self, transport: paramiko.Transport, err: Exception) -> ConnectionLost:
        silent = transport.is_active()
        ssh_transport.hang_up(transport)
        answer = self._login.deadlines.answer
        error = self._transport.lost(TimeoutError(f"no response for {answer:g} s") if silent else err)
        error.command_sent = False
        return error


# A limit on open connections: an idle one is closed for one that is needed.
#
# The most recently used goes first: a run that visits all machines again comes to the oldest first.

MAX_CONNECTIONS = 240
"""Less than 256, because a server may count a closed connection for a moment longer."""

ROOM_TIMEOUT = 900.0
"""Seconds to wait for a connection while none of the others finishes its work."""


class Closable(Protocol):
    """A connection that a pool may close; it opens again on its next use."""

    def close(self) -> None: ...


class Pool:
    """A limited number of open connections. Thread-safe."""

    def __init__(self, size: int = MAX_CONNECTIONS) -> None:
        self._size = size
        self._changed = threading.Condition()
        self._busy: Counter[Closable] = Counter()
        self._idle: dict[Closable, None] = {}
        self._closing: set[Closable] = set()

    def reserve(self) -> None:
        """Give up a slot for a connection outside of the pool. The last slot always remains."""
        with self._changed:
            self._size = max(self._size - 1, 1)

    @contextlib.contextmanager
    def using(self, member: Closable) -> Iterator[None]:
        """Within the block the member may be open.

        Wait for a free slot; raise TimedOut if none becomes free.
        """
        self.keep(member)
        try:
            yield
        finally:
            with self._changed:
                self._busy[member] -= 1
                if not self._busy[member]:
                    del self._busy[member]
                    self._idle[member] = None
                    self._changed.notify_all()

    def keep(self, member: Closable) -> None:
        """Wait for a slot, and keep it for the member."""
        while (victim := self._take(member)) is not None:
            victim.close()
            with self._changed:
                self._closing.remove(victim)
                self._changed.notify_all()

    def _take(self, member: Closable) -> Closable | None:
        """Take a slot for the member and return None, or return the member that must be closed first."""
        with self._changed:
            while not self._may_open(member):
                if self._idle and member not in self._closing:
                    victim, _ = self._idle.popitem()
                    self._closing.add(victim)
                    return victim
                if not self._changed.wait(timeouts.scaled(ROOM_TIMEOUT)):
                    raise _no_room_error(self._size)
            self._idle.pop(member, None)
            self._busy[member] += 1
            return None

    def _may_open(self, member: Closable) -> bool:
        """A member that is being closed would lose its first command."""
        if member in self._closing:
            return False
        open_now = len(self._busy) + len(self._idle) + len(self._closing)
        return member in self._busy or member in self._idle or open_now < self._size


def _no_room_error(size: int) -> errors.TimedOut:
    return errors.TimedOut(
        f"all {size} SSH connections were in use for {timeouts.scaled(ROOM_TIMEOUT):g} s",
        hint="run the same command again; completed steps are not repeated",
        reason="KB_FLEET_SIZE",
    )


class PrioritySemaphore:
    """A semaphore: the most urgent of the waiting threads is next, or else the one that waits longest."""

    def __init__(self, size: int) -> None:
        self._free = size
        self._lock = threading.Lock()
        self._number = itertools.count()
        self._waiting: list[tuple[float, int, threading.Event]] = []

    @contextlib.contextmanager
    def acquire(self) -> Iterator[None]:
        """Hold a slot within the block."""
        self._take()
        try:
            yield
        finally:
            self._give()

    def _take(self) -> None:
        with self._lock:
            if self._free:
                self._free -= 1
                return
            ready = threading.Event()
            heapq.heappush(self._waiting, (-PRIORITY.get(), next(self._number), ready))
        ready.wait()

    def _give(self) -> None:
        """Hand the slot to the next thread, or back."""
        with self._lock:
            if self._waiting:
                heapq.heappop(self._waiting)[2].set()
            else:
                self._free += 1
