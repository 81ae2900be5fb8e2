"""A cache of verified downloads by sha256; locks keep two runs from writing the same file."""

from __future__ import annotations

import contextlib
import errno
import fcntl
import hashlib
import os
import shutil
from collections.abc import Iterator, Mapping
from pathlib import Path

from kubeboot.artifacts.api import CHUNK
from kubeboot.artifacts.http import invalid_artifact
from kubeboot.base import errors

SYSTEM_DIRECTORY = Path("/var/cache/kubeboot")
MIN_FREE_SPACE = 64 << 20
"""Bytes that must stay free on the disk."""


def default_directory(environ: Mapping[str, str], uid: int) -> Path:
    """Return the default directory of the cache."""
    if uid == 0:
        return SYSTEM_DIRECTORY
    cache_home = environ.get("XDG_CACHE_HOME") or str(Path(environ.get("HOME", "/nonexistent")) / ".cache")
    return Path(cache_home) / "kubeboot"


def read_verified(path: Path, sha256: str) -> Iterator[bytes]:
    """Stream a file; the last chunk only follows after the checksum is verified."""
    try:
        with path.open("rb") as file:
            yield from verified(iter(lambda: file.read(CHUNK), b""), sha256, str(path))
    except OSError as error:
        raise invalid_artifact(f"{path} cannot be read: {error.strerror}", "download it again") from None


def read_chunks(source: Path | bytes) -> Iterator[bytes]:
    """Yield the content of a file in pieces."""
    if isinstance(source, bytes):
        yield source
        return
    with source.open("rb") as file:
        while chunk := file.read(CHUNK):
            yield chunk


def file_sha256(path: Path) -> str:
    """Return a file's sha256 in hex."""
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def verified(data: Iterator[bytes], sha256: str, name: str) -> Iterator[bytes]:
    """Yield the chunks, but hold back the last one until the checksum is verified."""
    checksum, previous = hashlib.sha256(), b""
    for chunk in data:
        if previous:
            yield previous
        checksum.update(chunk)
        previous = chunk
    if checksum.hexdigest() != sha256:
        raise invalid_artifact(f"{name} is damaged: its sha256 is {checksum.hexdigest()} instead of {sha256}")
    yield previous


class Cache:
    """A directory with files `blobs/sha256/<hex>`."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self._blobs = root / "blobs" / "sha256"

    def path(self, sha256: str) -> Path:
        """Return the path of a blob, which may not exist yet."""
        return self._blobs / sha256

    def has(self, sha256: str) -> bool:
        return self.path(sha256).is_file()

    def put(self, data: bytes) -> Path:
        """Store a small document."""
        with self.lock(hashlib.sha256(data).hexdigest()) as part:
            if isinstance(part, Path):
                return part
            part.restart()
            part.write(data)
            return part.finish()

    @contextlib.contextmanager
    def lock(self, sha256: str) -> Iterator[PartialDownload | Path]:
        """The blob's path if it is complete, else its partial download, locked until the context ends."""
        with _disk_errors(self.root):
            self._blobs.mkdir(mode=0o755, parents=True, exist_ok=True)
            part = None if self.has(sha256) else self._lock_part(sha256)
            if part is None:
                yield self.path(sha256)
                return
            try:
                yield part
            except OSError as error:
                if error.errno in (errno.ENOSPC, errno.EDQUOT):
                    part.delete()
                raise
            finally:
                part.close()

    def _lock_part(self, sha256: str) -> PartialDownload | None:
        """Lock the partial download; None when another run has just completed the blob."""
        path = self.path(sha256).with_suffix(".private")
        path.with_suffix(".part").unlink(missing_ok=True)  # Others may be able to read it, and so to lock it.
        while True:
            descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            if self.has(sha256):
                self._discard_part(descriptor, path)
                return None
            if _is_same_file(descriptor, path):
                return PartialDownload(descriptor, path, self.path(sha256), sha256)
            os.close(descriptor)

    @staticmethod
    def _discard_part(descriptor: int, path: Path) -> None:
        """Delete the empty file that was created after the other run had finished."""
        if _is_same_file(descriptor, path):
            path.unlink(missing_ok=True)
        os.close(descriptor)

    def require_space(self, size: int) -> None:
        """Raise KB_DISK if there is not enough disk space for another `size` bytes."""
        free = shutil.disk_usage(self._blobs).free
        if size and free < size + MIN_FREE_SPACE:
            raise _disk_full(self.root, f"{size >> 20} MiB are needed, and {free >> 20} MiB are free")


def _is_same_file(descriptor: int, path: Path) -> bool:
    try:
        return os.fstat(descriptor).st_ino == path.stat().st_ino
    except FileNotFoundError:
        return False


@contextlib.contextmanager
def _disk_errors(root: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            raise _disk_full(root, "the partial download was deleted") from None
        raise errors.ConfigInvalid(
            f"the cache directory {root} cannot be used: {error.strerror or error}",
            hint="set artifacts.cacheDir in the configuration to a writable directory",
            reason="KB_CACHE",
        ) from None


def _disk_full(root: Path, why: str) -> errors.KubebootError:
    return errors.KubebootError(
        f"the disk that holds {root} is full: {why}",
        hint="free disk space, or set artifacts.cacheDir to another disk",
        reason="KB_DISK",
    )


class PartialDownload:
    """An unfinished download, its checksum so far, and the server that it came from."""

    def __init__(self, descriptor: int, path: Path, target: Path, sha256: str) -> None:
        self.path = path
        self._file = os.fdopen(descriptor, "r+b")
        self._target = target
        self._sha256 = sha256
        self._is_finished = False
        self._validator_file = path.with_suffix(".from")
        self._checksum = hashlib.sha256()
        self.size = 0
        while chunk := self._file.read(CHUNK):
            self._checksum.update(chunk)
            self.size += len(chunk)

    def write(self, data: bytes) -> None:
        """Append."""
        self._file.write(data)
        self._checksum.update(data)
        self.size += len(data)

    def restart(self) -> None:
        """Delete the content and start again."""
        self._file.seek(0)
        self._file.truncate()
        self._checksum = hashlib.sha256()
        self.size = 0
        self._validator_file.unlink(missing_ok=True)

    @property
    def is_complete(self) -> bool:
        """Whether the content is complete, by its checksum."""
        return self._checksum.hexdigest() == self._sha256

    @property
    def sha256(self) -> str:
        return self._checksum.hexdigest()

    def save_validator(self, url: str, validator: str) -> None:
        """Record the server's validator (ETag or Last-Modified) for this content."""
        self._validator_file.write_text(f"{url}\n{validator}\n", encoding="utf-8")

    def validator(self, url: str) -> str:
        """This server's validator for the content; empty when it came from another server."""
        try:
            marked_url, _, validator_text = self._validator_file.read_text(encoding="utf-8").partition("\n")
        except (OSError, ValueError):
            return ""
        return validator_text.strip() if marked_url == url else ""

    def finish(self) -> Path:
        """Move the verified file to its final name."""
        self._file.flush()
        os.fsync(self._file.fileno())
        self.path.rename(self._target)
        self._is_finished = True
        self._validator_file.unlink(missing_ok=True)
        return self._target

    def delete(self) -> None:
        """Delete the unfinished download."""
        with contextlib.suppress(OSError):
            self._validator_file.unlink(missing_ok=True)
            self.path.unlink(missing_ok=True)

    def close(self) -> None:
        """Release the lock, and only then let others open a finished file, because they could lock it."""
        with contextlib.suppress(OSError):
            self._file.close()
            if self._is_finished:
                self._target.chmod(0o644)
