"""Copying of files and directories to and from a machine, over SFTP."""

from __future__ import annotations

import contextlib
import dataclasses
import io
import os
import posixpath
import secrets
import stat
from collections.abc import Callable, Iterator
from typing import Any

import paramiko

from kubeboot.base import errors, user_files
from kubeboot.host.ssh import exec
from kubeboot.host.ssh.connection import Connection
from kubeboot.host.ssh.interactive.adapter import SessionAdapter

REASON = "KB_COPY"
_FIND_SERVER = (
    "sh",
    "-c",
    "PATH=/usr/lib/openssh:/usr/libexec/openssh:/usr/libexec/ssh:/usr/lib/ssh:/usr/libexec:$PATH;"
    " command -v sftp-server",
)
_PERMISSIONS = 0o777
"""Without setuid and setgid: the copy may belong to another user."""
_UPLOAD_UMASK = 0o022
"""On a machine, only its owner can write to a new file, whatever the local umask is."""


@dataclasses.dataclass(frozen=True)
class CopyRequest:
    """`uploads`: the sources are on this computer, and the destination is on the machine."""

    sources: tuple[str, ...]
    destination: str
    uploads: bool
    recursive: bool = False
    root: bool = False


def copy(connection: Connection, request: CopyRequest, warn: Callable[[str], None]) -> int:
    """Copy as cp does, and return the number of files. Each file appears whole or not at all."""
    with _sftp_session(connection, root=request.root) as session:
        return _Copier(session, connection.name, request, warn).copy_all()


def preview(connection: Connection, request: CopyRequest, warn: Callable[[str], None]) -> tuple[str, ...]:
    """Describe each file and directory that `copy` would create or replace."""
    with _sftp_session(connection, root=request.root) as session:
        return tuple(_Copier(session, connection.name, request, warn).describe())


@contextlib.contextmanager
def _sftp_session(connection: Connection, *, root: bool) -> Iterator[paramiko.Channel]:
    """The server runs as a command if possible: that works with sudo, and after a login shell's greeting."""
    found = io.BytesIO()
    connection.stream(_FIND_SERVER, None, found, io.BytesIO(), deadline=30.0)
    server = os.fsdecode(found.getvalue().strip())
    missing = errors.KubebootError(
        f"sftp-server is not installed on {connection.name}",
        hint="install OpenSSH's SFTP server on the machine; on Debian the package is openssh-sftp-server",
        reason=REASON,
    )
    if not server and root and connection.user != exec.ROOT:
        raise missing
    with connection.session((server,) if server else (), root=root) as session:
        if not server:
            try:
                session.invoke_subsystem("sftp")
            except paramiko.SSHException:
                raise missing from None
        session.settimeout(connection.login.deadlines.absence)
        yield session


@dataclasses.dataclass(frozen=True)
class _Side:
    """One of the two computers."""

    prefix: str
    """The prefix of its paths in messages."""
    files: Any
    """The module `os` or an SFTP client, which has the same functions."""
    resolve: Callable[[str], str]
    replace: Callable[[str, str], None]

    def mode(self, path: str) -> int:
        """Type and permissions of what the path leads to; 0 if there is nothing."""
        try:
            return int(self.files.stat(path).st_mode)
        except FileNotFoundError:
            return 0


@dataclasses.dataclass(frozen=True)
class _Entry:
    """A file or directory to copy. `mode` has the type and the permissions that the target ends up with."""

    source: str
    target: str
    mode: int
    exists: bool

    @property
    def is_directory(self) -> bool:
        return stat.S_ISDIR(self.mode)


class _Copier:
    def __init__(
        self, session: paramiko.Channel, machine: str, request: CopyRequest, warn: Callable[[str], None]
    ) -> None:
        self._session, self._fabric = session, SessionAdapter(session)
        self._request, self._warn = request, warn
        sftp = self._fabric.sftp()
        local = _Side("", os, os.path.realpath, os.replace)
        remote = _Side(f"{machine}:", sftp, sftp.normalize, sftp.posix_rename)
        self._from, self._to = (local, remote) if request.uploads else (remote, local)
        self._umask = _UPLOAD_UMASK if request.uploads else _local_umask()

    def copy_all(self) -> int:
        entries = self._plan()
        for entry in entries:
            with self._explained(entry.source, entry.target):
                if not entry.is_directory:
                    self._copy_file(entry.source, entry.target, entry.mode, exists=entry.exists)
                elif not entry.exists:
                    self._to.files.mkdir(entry.target, entry.mode & _PERMISSIONS | stat.S_IRWXU)
        return sum(not entry.is_directory for entry in entries)

    def describe(self) -> Iterator[str]:
        for entry in self._plan():
            source, target = self._from.prefix + entry.source, self._to.prefix + entry.target
            if not entry.is_directory:
                yield f"replace {target} with {source}" if entry.exists else f"copy {source} to {target}"
            elif not entry.exists:
                yield f"create the directory {target}"

    def _plan(self) -> tuple[_Entry, ...]:
        """List and check everything before anything is copied. Only directories can share a target."""
        by_target: dict[str, _Entry] = {}
        for source in self._request.sources:
            for entry in self._walk(source, self._find_target(source)):
                with self._explained(entry.source, entry.target):
                    target = self._to.resolve(entry.target) if entry.exists else entry.target
                    self._require_no_clash(by_target.setdefault(posixpath.normpath(target), entry), entry)
        return tuple(by_target.values())

    def _require_no_clash(self, first: _Entry, second: _Entry) -> None:
        if first == second or (first.is_directory and second.is_directory):
            return
        if self._from.resolve(first.source) != self._from.resolve(second.source):
            sources = " and ".join(self._from.prefix + entry.source for entry in (first, second))
            raise _error(
                f"{sources} would both be copied to {self._to.prefix}{second.target}; nothing was copied",
                "copy them with separate commands, to different destinations",
            )

    def _find_target(self, source: str) -> str:
        destination, shown = self._request.destination, self._from.prefix + source
        with self._explained(source, destination):
            mode = self._from.mode(source)
            if not mode:
                raise _error(
                    f"{shown} does not exist", "check the path; wildcards are not expanded in remote paths"
                )
            if stat.S_ISDIR(mode) and not self._request.recursive:
                raise _error(f"{shown} is a directory", "add --recursive to copy it with its content")
            if not (stat.S_ISDIR(mode) or stat.S_ISREG(mode)):
                raise _error(f"{shown} is not a regular file", "use a pipe with `kubeboot ssh` instead")
            if stat.S_ISDIR(self._to.mode(destination)):
                name = posixpath.basename(source.rstrip("/"))
                return destination if name == ".." else posixpath.join(destination, name)
            is_single = len(self._request.sources) == 1 and (stat.S_ISDIR(mode) or destination[-1] != "/")
            directory = (posixpath.dirname(destination.rstrip("/")) or ".") if is_single else destination
            if not stat.S_ISDIR(self._to.mode(directory)):
                raise _error(f"the directory {self._to.prefix}{directory} does not exist", "create it first")
            return destination

    def _walk(self, source: str, target: str) -> Iterator[_Entry]:
        with self._explained(source, target):
            mode, existing = self._from.mode(source), self._to.mode(target)
            is_directory = stat.S_ISDIR(mode) and (
                source in self._request.sources or stat.S_ISDIR(self._from.files.lstat(source).st_mode)
            )
            if not (is_directory or stat.S_ISREG(mode)):
                self._warn(f"{self._from.prefix}{source} was skipped: it is neither a file nor a directory")
                return
            if existing and stat.S_IFMT(existing) != stat.S_IFMT(mode):
                kind = "directory" if is_directory else "regular file"
                raise _error(f"{self._to.prefix}{target} is not a {kind}", "choose another destination")
            names = self._from.files.listdir(source) if is_directory else ()
            if not (self._request.uploads or is_directory or mode & 0o044):  # It may be a key.
                user_files.check_owner(target)
                existing &= ~0o077
        yield _Entry(source, target, existing or mode & ~self._umask, bool(existing))
        # A name with a slash could lead out of the destination; only a malicious server sends one.
        for name in sorted(name for name in names if name and "/" not in name):
            yield from self._walk(posixpath.join(source, name), posixpath.join(target, name))

    def _copy_file(self, source: str, target: str, mode: int, *, exists: bool) -> None:
        """The partial file begins with a dot, so that a kubelet does not take it for a manifest."""
        files, target = self._to.files, self._to.resolve(target) if exists else target
        partial = posixpath.join(posixpath.dirname(target), f".kubeboot-copy-{secrets.token_hex(6)}")
        try:
            self._transfer(source, partial)
            if exists:
                old = files.stat(target)
                with contextlib.suppress(PermissionError):  # only root can give a file away
                    files.chown(partial, old.st_uid, old.st_gid)
            files.chmod(partial, mode & _PERMISSIONS)
            self._to.replace(partial, target)
        except BaseException:
            self._session.settimeout(5.0)
            with contextlib.suppress(OSError, EOFError, paramiko.SSHException, paramiko.SFTPError):
                files.remove(partial)
            raise

    def _transfer(self, source: str, partial: str) -> None:
        """Nobody else can read the partial file: it may be a key."""
        if self._request.uploads:
            with self._fabric.sftp().open(partial, "wx") as created:
                created.chmod(0o600)
            self._fabric.put(os.path.realpath(source), partial, preserve_mode=False)
        else:
            with os.fdopen(os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
                self._fabric.get(source, file)

    @contextlib.contextmanager
    def _explained(self, source: str, target: str) -> Iterator[None]:
        what = f"cannot copy {self._from.prefix}{source} to {self._to.prefix}{target}"
        try:
            yield
        except UnicodeError as error:
            raise _error(f"{what}: a file name is not UTF-8", "use tar with `kubeboot ssh`") from error
        except OSError as error:
            if self._session.closed or isinstance(error, TimeoutError):
                raise
            is_remote = error.filename is None
            hint = "check the paths, their permissions and the free space"
            if isinstance(error, PermissionError) and is_remote and not self._request.root:
                hint = "add --sudo to read and write as root on the machine"
            raise _error(f"{what}: {error.strerror or error}", hint) from error


def _local_umask() -> int:
    """The umask can only be read by setting it."""
    umask = os.umask(0o077)
    os.umask(umask)
    return umask


def _error(message: str, hint: str) -> errors.KubebootError:
    return errors.KubebootError(message, hint=hint, reason=REASON)
