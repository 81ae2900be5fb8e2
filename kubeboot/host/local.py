"""The machine that kubeboot runs on.

Files and /proc are read natively; a subprocess is used only where there is no other way.
"""

from __future__ import annotations

import contextlib
import copy
import errno
import os
import shutil
import socket
import subprocess
import threading
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import IO, cast

from kubeboot.base import connections, read_only, system, timeouts
from kubeboot.host import (
    callers,
    commands,
    containerd,
    datagrams,
    files,
    locks,
    parse,
    proc,
    selinux,
    transfer,
)
from kubeboot.host.api import CommandFailed
from kubeboot.host.base import CommandTarget, CommandView
from kubeboot.host.command import NOT_FOUND_STATUS, Result, timeout_error
from kubeboot.host.model import UMASK, FileSystemSpace, Listener, Process, Stat, Unit


class LocalView(CommandView):
    """This machine, read-only."""

    def __init__(self, name: str | None = None) -> None:
        name = name or os.uname().nodename
        super().__init__(name, run)
        self._processes, self._listeners = proc.processes, proc.listeners

    def with_cached_commands(self) -> LocalView:
        """Return a view that runs each command and each scan of /proc once. It must not outlive a change."""
        view = copy.copy(self)
        view._runner = read_only.cached(self._runner)
        view._processes = read_only.cached(self._processes)
        view._listeners = read_only.cached(self._listeners)
        return view

    def read(self, path: str) -> bytes | None:
        """Return a file's bytes."""
        with files.wrap_os_errors(path):
            return files.read(path)

    def read_end(self, path: str, max_bytes: int) -> bytes | None:
        """Return a file's last bytes."""
        with files.wrap_os_errors(path):
            return files.read_end(path, max_bytes)

    def read_part(self, path: str, offset: int, max_bytes: int) -> bytes | None:
        """Return a file's bytes from an offset."""
        with files.wrap_os_errors(path):
            return files.read_part(path, offset, max_bytes)

    def stat(self, path: str) -> Stat | None:
        """Return one directory entry, links not followed."""
        with files.wrap_os_errors(path):
            return files.lstat(path)

    def stats(self, paths: tuple[str, ...]) -> Mapping[str, Stat | None]:
        """`stat` of several paths."""
        return {path: self.stat(path) for path in paths}

    def listdir(self, path: str) -> tuple[str, ...]:
        """Return the sorted names in a directory."""
        with files.wrap_os_errors(path):
            return files.listdir(path)

    def sha256(self, path: str) -> str | None:
        """Return a file's SHA-256 in hex."""
        with files.wrap_os_errors(path):
            return transfer.noted_checksum(path, transfer.CHECKSUMS_PATH) or files.sha256(path)

    def _read_unit(self, name: str) -> Unit:
        properties = self._query(commands.unit(name))
        pid = properties.get("MainPID", "0")
        environ = b"" if pid == "0" else self._environ(pid)
        return parse.unit(name, properties, environ)

    def _environ(self, pid: str) -> bytes:
        try:
            return self.read(f"/proc/{pid}/environ") or b""
        except CommandFailed:  # the process has ended
            return b""

    def has_module(self, name: str) -> bool:
        """Return whether the kernel module is loaded or built in."""
        return proc.has_module(name)

    def listeners(self) -> tuple[Listener, ...]:
        """Listening sockets and their processes."""
        return self._listeners()

    def processes(self) -> tuple[Process, ...]:
        """Running processes."""
        return self._processes()

    def free_bytes(self, path: str) -> int:
        """Return the space that a user without privileges may use on the file system of `path`."""
        return self.space(path).free

    def space(self, path: str) -> FileSystemSpace:
        """Return the size and free space of the file system of `path`, which need not exist yet."""
        with files.wrap_os_errors(path):
            found = os.statvfs(files.nearest_existing(path))
        block = found.f_frsize
        return FileSystemSpace(found.f_blocks * block, found.f_bavail * block, found.f_files, found.f_ffree)

    def sync_seconds(self, path: str) -> float | None:
        """Return mean seconds of a small synced write."""
        return commands.local_sync_seconds(path)

    def dial(self, address: str, port: int, timeout: float = 5.0) -> socket.socket:
        """Open a TCP connection; OSError if that fails."""
        return connections.dial(address, port, timeouts.scaled(timeout))

    def callers(self, address: str, ports: tuple[int, ...], seconds: float) -> tuple[str, ...]:
        """Return the addresses that connect to these unused ports of this machine within the time."""
        return callers.listen(address, ports, seconds)

    def ping(self, address: str, size: int) -> bool:
        """Return whether an ICMP echo request of this size is answered."""
        return datagrams.ping(address, size)

    def exchange(self, address: str, port: int, request: bytes) -> bytes | None:
        """Return the response to a UDP request."""
        return datagrams.exchange(address, port, request)


class LocalHost(LocalView, CommandTarget):
    """This machine, with read and write access."""

    def __init__(self, name: str | None = None) -> None:
        super().__init__(name)
        self._locks: dict[str, locks.HeldLock] = {}

    @contextlib.contextmanager
    def _creating(self, path: str) -> Iterator[None]:
        """Where SELinux is enabled, label the path and its new parent directories."""
        if not selinux.is_enabled():
            yield
            return
        path = str(Path(path).absolute())  # commands run in another directory
        if not Path(path).parent.is_dir():
            self._execute(selinux.make_parents(path))
        yield
        self.restore_labels((path,))

    def write(self, path: str, data: bytes, mode: int = 0o644, owner: str = "root:root") -> None:
        """Replace a file's bytes, mode and owner atomically."""
        with self._creating(path):
            files.replace(path, (data,), mode, owner)

    def append(self, path: str, data: bytes, mode: int = 0o600) -> None:
        """Append to a file, durably."""
        with contextlib.nullcontext() if os.path.lexists(path) else self._creating(path):
            files.append(path, data, mode)

    def put(self, path: str, chunks: Iterable[bytes], sha256: str, mode: int = 0o755) -> None:
        """Write a file from a stream; it appears only if its SHA-256 matches."""
        with self._creating(path):
            files.replace(path, chunks, mode, None, sha256)
        with files.wrap_os_errors(path):
            transfer.note_checksum(path, sha256, transfer.CHECKSUMS_PATH)

    def import_images(self, chunks: Iterable[bytes], names: tuple[str, ...], pinned: bool = False) -> None:
        """Stream images into containerd; it pulls one whose files are on this machine."""
        if isinstance(chunks, transfer.AssembledOnMachine):
            from kubeboot.host import image_server  # few commands import images, and it takes time to import

            # If the pull fails, the import below reports the problem with the files or containerd better.
            with contextlib.suppress(CommandFailed), image_server.serve(chunks.parts) as hosts:
                return self._execute(containerd.pull_image(names[0], hosts, pinned=pinned))
        return super().import_images(chunks, names, pinned)

    def mkdir(self, path: str, mode: int = 0o755) -> None:
        """Create a directory with this mode."""
        with self._creating(path):
            files.mkdir(path, mode)

    def symlink(self, path: str, target: str) -> None:
        """Create a symbolic link."""
        with self._creating(path):
            files.symlink(path, target)

    def chmod(self, path: str, mode: int, owner: str = "root:root") -> None:
        """Set mode and owner of a file or directory."""
        files.chmod(path, mode, owner)

    def remove(self, path: str) -> None:
        """Remove a file, a link or an empty directory."""
        files.remove(path)

    def remove_tree(self, path: str) -> tuple[str, ...]:
        """Remove everything at and below a path but mounts; returns the mount points that remain."""
        return files.remove_tree(path, [mount.point for mount in self.mounts()])

    def remove_cgroup(self, path: str) -> None:
        """Remove a control group and those below it."""
        with files.wrap_os_errors(path):
            for directory, _, _ in os.walk(path, topdown=False):
                Path(directory).rmdir()

    def set_sysctl(self, key: str, value: str) -> None:
        """Change a kernel setting until the next boot."""
        path = proc.sysctl_path(key)
        with files.wrap_os_errors(f"sysctl {key}"):
            if not Path(path).exists():
                raise CommandFailed(f"there is no sysctl {key} on {self.name}", host=self.name)
            Path(path).write_text(f"{value}\n", encoding="utf-8")

    def kill(self, pid: int, signal: int) -> None:
        """Send a signal to a process, if it still exists."""
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal)

    @contextlib.contextmanager
    def lock(self, path: str, holder: str) -> Iterator[None]:
        """Hold an exclusive lock for as long as this process runs."""
        with locks.hold(path, holder, self.name) as held:
            self._locks[path] = held
            try:
                yield
            finally:
                self._locks.pop(path, None)

    def describe_lock_holder(self, path: str, details: str) -> None:
        """Add details to the description of the lock's holder."""
        if held := self._locks.get(path):
            held.say(details)


# Commands as child processes.

SEARCH_PATH = system.SEARCH_PATH
"""The directories that are searched first for commands: our `ctr` goes before a distribution's."""
_NOT_EXECUTABLE = 126
"""A shell's exit status for a file that cannot be executed."""
_NO_COMMAND = (errno.ENOENT, errno.ENOTDIR, errno.EACCES, errno.ENOEXEC)


def run(argv: tuple[str, ...], stdin: Iterable[bytes], deadline: float) -> Result:
    """Run a command to completion, in the C locale; the terminal's Ctrl-C does not reach it."""
    deadline = timeouts.scaled(deadline)
    path = f"{SEARCH_PATH}:{os.environ.get('PATH', '')}"
    try:
        child = _start(argv, path)
    except OSError as error:
        if error.errno not in _NO_COMMAND:
            raise
        return _not_started(argv[0], path, error)
    with child:
        try:
            out, err = _communicate(child, stdin, deadline)
        except subprocess.TimeoutExpired:
            raise timeout_error(argv, deadline, os.uname().nodename) from None
        finally:
            child.kill()
    return Result(child.returncode, out, err)


def _not_started(command: str, path: str, error: OSError) -> Result:
    """The result that a shell would give. Commands in unreadable directories of PATH count as not found."""
    if shutil.which(command, os.F_OK, path) is None:
        return Result(NOT_FOUND_STATUS, b"", f"{command}: not found".encode())
    return Result(_NOT_EXECUTABLE, b"", f"{command}: {(error.strerror or '').lower()}".encode())


def _start(argv: tuple[str, ...], path: str) -> subprocess.Popen[bytes]:
    env = {**os.environ, "LC_ALL": "C", "PATH": path}
    pipe = subprocess.PIPE
    return subprocess.Popen(
        argv, stdin=pipe, stdout=pipe, stderr=pipe, env=env, cwd="/", process_group=0, umask=UMASK
    )


def _communicate(
    child: subprocess.Popen[bytes], stdin: Iterable[bytes], deadline: float
) -> tuple[bytes, bytes]:
    if isinstance(stdin, tuple):
        return child.communicate(b"".join(stdin), timeout=deadline)
    input_thread = _InputThread(child, stdin)
    try:
        return child.communicate(timeout=deadline)
    finally:
        input_thread.end()


class _InputThread:
    """Writes input to a child process while its output is read.

    If the input's source fails, the child must not take that for the end of its input: it is killed, and
    `end` raises the error.
    """

    def __init__(self, child: subprocess.Popen[bytes], chunks: Iterable[bytes]) -> None:
        self._child, self._chunks, self._pipe = child, chunks, cast(IO[bytes], child.stdin)
        self._error: BaseException | None = None
        child.stdin = None  # or communicate() would close it
        self._thread = threading.Thread(target=self._feed, daemon=True)
        self._thread.start()

    def _feed(self) -> None:
        try:
            with contextlib.suppress(BrokenPipeError):
                for chunk in self._chunks:
                    self._pipe.write(chunk)
        except BaseException as err:
            self._error = err
            self._child.kill()
        finally:
            with contextlib.suppress(BrokenPipeError):
                self._pipe.close()  # only after the kill, or the child could finish first

    def end(self) -> None:
        """Wait for the thread; raise the error of the input's source."""
        self._child.kill()
        self._thread.join()
        if self._error is not None:
            raise self._error
