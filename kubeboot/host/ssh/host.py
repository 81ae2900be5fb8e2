"""A machine over SSH: the reads and writes that `local` has, by the same table of commands."""

from __future__ import annotations

import contextlib
import dataclasses
import hashlib
import secrets
import socket
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, TypeVar

import paramiko

from kubeboot.base import read_only, timeouts
from kubeboot.host import (
    commands,
    containerd,
    downloads,
    files,
    locks,
    packages,
    repeats,
    scripts,
    transfer,
)
from kubeboot.host.api import CommandFailed, ConnectionLost, HostView
from kubeboot.host.base import CommandTarget, CommandView
from kubeboot.host.command import Command, Query, Result, command_error, timeout_error
from kubeboot.host.model import Facts, Listener, Process, Stat, Unit
from kubeboot.host.ssh import directories, many
from kubeboot.host.ssh.connection import Connection
from kubeboot.host.ssh.directories import Directories
from kubeboot.host.ssh.exec import RemoteProcess
from kubeboot.host.ssh.transport import CONNECTION_ERRORS
from kubeboot.host.transfer import AssembledOnMachine, DownloadedFile, partial_name

T = TypeVar("T")


class SshView(CommandView):
    """A remote machine, read-only."""

    def __init__(self, connection: Connection) -> None:
        super().__init__(connection.name, connection.run)
        self.connection = self._identity = connection

    def _run_query(self, query: Query[T]) -> Result:
        return self._copied(query.argv) or super()._run_query(query)

    def _copied(self, argv: tuple[str, ...]) -> Result | None:
        scope = read_only.Scope.current
        copy: Directories | None = scope.find((self.connection, Directories)) if scope else None
        return copy.answer(argv) if copy else None

    def facts(self) -> Facts:
        """Return the facts. A read-only command reads them once, and lets their clock run on."""
        scope = read_only.Scope.current
        if scope is None or read_only.is_afresh():
            return super().facts()
        facts, read_at = read_only.once(
            (self.connection, Facts), lambda: (self._copy_with_facts(scope), time.monotonic())
        )
        return dataclasses.replace(facts, clock=facts.clock and facts.clock + time.monotonic() - read_at)

    def _copy_with_facts(self, scope: read_only.Scope) -> Facts:
        """Copy the cluster's directories in the round trip that reads the facts."""
        probe, paths = commands.probe(), directories.wanted(is_thorough=scope.is_thorough)
        batch = [
            *directories.commands(paths, with_keys=scope.is_thorough),
            commands.sh("facts", probe.stdin.decode()),
        ]
        listing, contents, facts = repeats.read(
            self.connection, lambda: many.run_each(self.connection, batch, probe.deadline)
        )
        read_only.once((self.connection, Directories), lambda: directories.parse(paths, listing, contents))
        return super().facts() if facts.status else probe.parse_result(facts, self.name)

    def read(self, path: str) -> bytes | None:
        """A file's bytes."""
        return self._query(scripts.read(path))

    def read_end(self, path: str, max_bytes: int) -> bytes | None:
        """A file's last bytes."""
        return self._query(scripts.read_end(path, max_bytes))

    def read_part(self, path: str, offset: int, max_bytes: int) -> bytes | None:
        """A file's bytes from an offset."""
        return self._query(scripts.read_part(path, offset, max_bytes))

    def stat(self, path: str) -> Stat | None:
        """One directory entry, links not followed."""
        return self._query(scripts.stat(path))

    def stats(self, paths: tuple[str, ...]) -> Mapping[str, Stat | None]:
        """`stat` of several paths, by one command."""
        return self._query(scripts.stats(paths))

    def listdir(self, path: str) -> tuple[str, ...]:
        """The sorted names in a directory."""
        return self._query(scripts.listdir(path))

    def sha256(self, path: str) -> str | None:
        """A file's SHA-256 in hex."""
        return self._query(scripts.sha256(path))

    def _read_unit(self, name: str) -> Unit:
        return self._query(scripts.unit(name))

    def has_module(self, name: str) -> bool:
        """Whether the kernel module is loaded or built in."""
        return self._query(scripts.has_module(name))

    def listeners(self) -> tuple[Listener, ...]:
        """Listening sockets and their processes."""
        return self._query(scripts.listeners())

    def processes(self) -> tuple[Process, ...]:
        """Running processes."""
        return self._query(scripts.processes())

    def free_bytes(self, path: str) -> int:
        """The space that a user without privileges may use on the file system of `path`."""
        return self._query(scripts.free_bytes(path))

    def dial(self, address: str, port: int, timeout: float = 5.0) -> socket.socket:
        """A TCP connection made from the machine; OSError if that fails."""
        return self.connection.dial(address, port, timeout)


_ASSEMBLY_TIMEOUT = 3600.0
"""Seconds for a command whose input the machine assembles."""


class SshHost(SshView, CommandTarget):
    """A remote machine, with the writes. Locks that were lost with a connection are taken again first."""

    def __init__(self, connection: Connection) -> None:
        super().__init__(connection)
        self._locks: dict[str, RemoteLock] = {}
        self._mark = secrets.token_hex(8)
        self._file_fallback = FileFallback()

    def close(self) -> None:
        """Close the connection."""
        self.connection.close()

    def _execute(self, command: Command, chunks: Iterable[bytes] = ()) -> None:
        if isinstance(chunks, AssembledOnMachine):
            argv = scripts.with_concatenated_input(chunks.parts, command.argv)
            keeps_input = not any(isinstance(part, DownloadedFile) for part in chunks.parts)
            command = dataclasses.replace(
                command,
                argv=argv,
                deadline=max(command.deadline, _ASSEMBLY_TIMEOUT),
                repeatable=command.repeatable and keeps_input,
            )
            chunks = ()
        repeatable = command.repeatable and isinstance(chunks, tuple)

        def run() -> None:
            self._keep_locks()
            result = self.connection.run(command.argv, chunks, command.deadline, self._require_locks)
            command.verify(result, self.name)

        repeats.write(self.connection, run, is_repeatable=repeatable)

    def download(
        self, request: downloads.Request, on_progress: downloads.OnProgress
    ) -> downloads.Failure | downloads.Members:
        """Download files, on a session of its own, whose output can be read while the command runs."""
        connection, deadlines = self.connection, self.connection.login.deadlines
        command, output, err = downloads.command(request), downloads.Output(request, on_progress), bytearray()
        self._keep_locks()
        with connection.session(command.argv, root=True) as session:
            process = RemoteProcess(
                session, output.feed, err.extend, lambda: connection.check_alive(session), deadlines.idle
            )
            stdin = (packages.proxy_input(request.proxy),)
            status = process.run(stdin, command.argv, command.deadline * deadlines.scale, self.name)
        command.verify(Result(status, b"", bytes(err)), self.name)
        return output.failure or output.members

    def _keep_locks(self) -> None:
        for held in tuple(self._locks.values()):
            held.ensure()

    def _require_locks(self) -> None:
        """Opening a session may have replaced a lost connection, and the new one holds no locks yet."""
        if not all(lock.is_held for lock in tuple(self._locks.values())):
            raise self.connection.lost_before_sending()

    def write(self, path: str, data: bytes, mode: int = 0o644, owner: str = "root:root") -> None:
        """Replace a file's bytes, mode and owner atomically."""
        self._execute(scripts.replace(path, hashlib.sha256(data).hexdigest(), mode, owner), (data,))

    def append(self, path: str, data: bytes, mode: int = 0o600) -> None:
        """Append durably, all or nothing, and only once: after a lost connection it checks the file first."""
        self._execute_once(
            scripts.append(path, data, mode), (data,), lambda: (self.read(path) or b"").endswith(data)
        )

    def restart(self, unit: str) -> None:
        """Stop and start a unit. After a lost connection, a new process shows that this has happened."""
        before = self._read_unit(unit).pid
        self._execute_once(commands.restart(unit), (), lambda: self._read_unit(unit).pid not in (0, before))

    def _execute_once(self, command: Command, chunks: tuple[bytes, ...], is_done: Callable[[], bool]) -> None:
        """Run a command that is not repeatable. After a lost connection, repeat it unless it `is_done`."""
        was_sent = False

        def run() -> None:
            nonlocal was_sent
            if not (was_sent and is_done()):
                was_sent = True
                self._execute(command, chunks)

        repeats.write(self.connection, run, is_repeatable=True)

    def put(self, path: str, chunks: Iterable[bytes], sha256: str, mode: int = 0o755) -> None:
        """Upload a file, which appears only if its SHA-256 matches. Resumes an interrupted upload.

        The checksum is that of the bytes as they are sent; SSH and the file system protect them from there
        on.
        """
        chunks = downloads.resolve(chunks, self.download)
        if isinstance(chunks, AssembledOnMachine):
            return self._execute(scripts.replace(path, sha256, mode, "", transfer.CHECKSUMS_PATH), chunks)
        folder, _, name = path.rpartition("/")
        partial = f"{folder}/{partial_name(name, sha256)}"

        def finish(upload: Upload) -> Command:
            if upload.sha256 != sha256:
                raise CommandFailed(f"{path}: the bytes to send do not have the sha256 {sha256}")
            return scripts.commit(path, sha256, mode, partial, upload.size, read=upload.offset > 0)

        self._send(path, partial, chunks, finish)
        return None

    def _send(
        self, path: str, partial: str, chunks: Iterable[bytes], finish: Callable[[Upload], Command]
    ) -> None:
        """Upload to a partial file, resuming an earlier upload; `finish` makes the command for the whole."""
        upload = Upload(chunks, self._query(scripts.part_size(partial)))
        try:
            self._execute(scripts.receive(path, partial, upload.offset), upload)
            self._execute(finish(upload))
        except ConnectionLost:
            raise
        except BaseException as err:
            self.remove(partial)
            if not (upload.offset and isinstance(err, CommandFailed)):
                raise
            raise ConnectionLost(
                f"{err.message}, together with the bytes of an earlier upload", host=self.name
            ) from err

    def import_images(self, chunks: Iterable[bytes], names: tuple[str, ...], pinned: bool = False) -> None:
        """Stream images into containerd; after a lost connection as a file, which can be resumed."""
        chunks = downloads.resolve(chunks, self.download)
        command = containerd.import_images(pinned)
        if not isinstance(chunks, AssembledOnMachine) and self._file_fallback.has(self, names):
            path, partial = upload_paths(names)
            return self._send(path, partial, chunks, lambda upload: scripts.consume(partial, command))
        try:
            return self._execute(command, chunks)
        except ConnectionLost:
            self._file_fallback.add(names)
            raise

    def mkdir(self, path: str, mode: int = 0o755) -> None:
        """Create a directory with this mode."""
        self._execute(scripts.mkdir(path, mode))

    def symlink(self, path: str, target: str) -> None:
        """Create a symbolic link."""
        self._execute(scripts.symlink(path, target))

    def chmod(self, path: str, mode: int, owner: str = "root:root") -> None:
        """Set mode and owner of a file or directory."""
        self._execute(scripts.chmod(path, mode, owner))

    def remove(self, path: str) -> None:
        """Remove a file, a link or an empty directory."""
        self._execute(scripts.remove(path))

    def remove_tree(self, path: str) -> tuple[str, ...]:
        """Remove everything at and below a path but mounts; returns the mount points that remain."""
        entry = self.stat(path)
        real_path = path if entry is None or entry.kind == "link" else self._query(scripts.real_path(path))
        mount_points = files.mount_points_below(real_path, (mount.point for mount in self.mounts()))
        self._execute(scripts.remove_tree(real_path, mount_points))
        return mount_points

    def remove_cgroup(self, path: str) -> None:
        """Remove a control group and those below it."""
        self._execute(scripts.remove_cgroup(path))

    def set_sysctl(self, key: str, value: str) -> None:
        """Change a kernel setting until the next boot."""
        self._execute(scripts.set_sysctl(key, value))

    def kill(self, pid: int, signal: int) -> None:
        """Send a signal to a process, if it still exists."""
        self._execute(scripts.kill(pid, signal))

    @contextlib.contextmanager
    def lock(self, path: str, holder: str) -> Iterator[None]:
        """Hold an exclusive lock, also against runs on the machine, as long as the connection lives."""
        # The machine may still hold an earlier lock of this host, if its connection was lost before the end.
        mark = secrets.token_hex(8) if path in self._locks else self._mark
        with RemoteLock(self.connection, path, holder, mark) as held:
            self._locks[path] = held
            try:
                yield
            finally:
                del self._locks[path]

    def describe_lock_holder(self, path: str, details: str) -> None:
        """Add details to the description of the lock's holder."""
        if held := self._locks.get(path):
            held.say(details)


# Images whose upload was interrupted are uploaded as files.
#
# containerd imports from a stream, which cannot be resumed. A file can, at the cost of a copy on the disk. So
# the first attempt is a stream, and what an earlier run has left is resumed.

IMAGE_UPLOADS = "/var/lib/kubeboot/images"
"""A reset removes it with the journal's directory."""


class FileFallback:
    """The interrupted images of one machine. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._partial_files: set[str] | None = None

    def has(self, view: HostView, names: tuple[str, ...]) -> bool:
        """Whether their upload was interrupted; what earlier runs have left is read once."""
        with self._lock:
            if self._partial_files is None:
                self._partial_files = {f"{IMAGE_UPLOADS}/{name}" for name in view.listdir(IMAGE_UPLOADS)}
            return upload_paths(names)[1] in self._partial_files

    def add(self, names: tuple[str, ...]) -> None:
        """Their upload was interrupted now."""
        with self._lock:
            self._partial_files = {*(self._partial_files or ()), upload_paths(names)[1]}


def upload_paths(names: tuple[str, ...]) -> tuple[str, str]:
    """The paths of an image's file when complete and while it is partial."""
    key = hashlib.sha256(" ".join(names).encode()).hexdigest()
    return f"{IMAGE_UPLOADS}/{key[:16]}", f"{IMAGE_UPLOADS}/{partial_name(key[:16], key)}"


# The rest of an interrupted upload, and the checksum of the whole, which is computed while sending.


@dataclasses.dataclass
class Upload:
    """The chunks after the first `offset` bytes. `size` and `sha256` are those of all chunks so far."""

    chunks: Iterable[bytes]
    offset: int
    size: int = 0
    _digest: Any = dataclasses.field(default_factory=hashlib.sha256)

    def __iter__(self) -> Iterator[bytes]:
        for chunk in self.chunks:
            self._digest.update(chunk)
            skipped = max(0, self.offset - self.size)
            self.size += len(chunk)
            if skipped < len(chunk):
                yield chunk[skipped:] if skipped else chunk

    @property
    def sha256(self) -> str:
        """The SHA-256 in hex."""
        return str(self._digest.hexdigest())


# A lock on a remote machine: a command holds it, and ends with its connection.

LOCK_TIMEOUT = 60.0
"""Seconds without a heartbeat after which the machine releases the lock."""
HEARTBEAT = LOCK_TIMEOUT / 3
"""Seconds between two heartbeats."""


class RemoteLock:
    """A lock that is acquired on entering. `ensure` acquires it again after a lost connection."""

    def __init__(self, connection: Connection, path: str, holder: str, mark: str) -> None:
        self._connection = connection
        self._argv = scripts.lock(path, holder, mark, LOCK_TIMEOUT)
        self._mutex = threading.Lock()
        self._stack = contextlib.ExitStack()
        self._channel: paramiko.Channel | None = None
        self._released = threading.Event()

    def __enter__(self) -> RemoteLock:
        repeats.write(self._connection, self.ensure, is_repeatable=True)
        threading.Thread(target=self._send_heartbeats, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._released.set()
        with self._mutex, self._stack:
            if self._channel is not None and not self._channel.closed:
                self._channel.shutdown_write()
                self._channel.status_event.wait(5.0)

    @property
    def is_held(self) -> bool:
        """Whether the session that holds the lock is still open, as far as this side knows."""
        channel = self._channel
        return channel is not None and not channel.closed and channel.get_transport().is_active()

    def ensure(self) -> None:
        """Acquire the lock unless it is held; raises Occupied if another run has it."""
        with self._mutex:
            if not self.is_held:
                self._stack.close()
                self._channel = self._acquire()

    def say(self, details: str) -> None:
        """Add details to the holder's description. The next write reports a lost connection."""
        with self._mutex, contextlib.suppress(*CONNECTION_ERRORS):
            if self._channel is not None:
                self._channel.sendall(f"{details}\n".encode())

    def _send_heartbeats(self) -> None:
        """Send an empty line now and then. The next write reports a lost connection."""
        while not self._released.wait(HEARTBEAT):
            with contextlib.suppress(*CONNECTION_ERRORS):
                if self._channel is not None:
                    self._channel.sendall(b"\n")

    def _acquire(self) -> paramiko.Channel:
        output, session = self._stack.enter_context(self._connection.running(self._argv))
        if output == b"held\n":
            return session
        host = self._connection.name
        if not session.status_event.wait(timeouts.scaled(LOCK_TIMEOUT)):
            self._stack.close()
            raise timeout_error(self._argv, timeouts.scaled(LOCK_TIMEOUT), host)
        result = Result(session.recv_exit_status(), output, session.recv_stderr(4096))
        self._stack.close()
        if result.status == scripts.LOCK_TAKEN:
            raise locks.occupied_error(output, host)
        raise command_error(self._argv, result, host)
