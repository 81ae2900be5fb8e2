"""Lock files: checksums of upstream's files and digests of its images."""

from __future__ import annotations

import contextlib
import dataclasses
import fcntl
import os
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from kubeboot.artifacts.http import invalid_artifact
from kubeboot.base import errors, user_files, waiting, yaml_text
from kubeboot.config import yaml_mistakes

FORMAT = 1
INDEX = "index"
"""In place of an architecture: the digest of the index, which lists the manifests of all architectures."""
HEADER = """\
# Written by kubeboot: the checksums and digests when these files and images were first used.
# Other content is refused. To accept a change, remove its entry.
"""
LOCK_TIMEOUT = 3.0
"""Seconds to wait for another run that writes the file."""
SHA256 = re.compile(r"^[0-9a-f]{64}\Z")
_UNREADABLE = (KeyError, TypeError, ValueError, AttributeError)


@dataclasses.dataclass(frozen=True)
class Entry:
    """The sha256 (hex) of a file or manifest. `size` 0: unknown. `members`: files that are used from it."""

    sha256: str
    size: int = 0
    members: Mapping[str, Entry] = dataclasses.field(default_factory=dict)
    mirror: str = ""
    """The mirror that supplied the checksum, unless another source confirms it."""
    reported: Mapping[str, Entry] = dataclasses.field(default_factory=dict)
    """Members as a control plane found them in the verified file. `members` replace them.

    Machines extract only from a verified file. A false report can therefore fail an installation, or keep a
    binary that a machine already has, but it cannot supply other bytes.
    """

    @property
    def digest(self) -> str:
        return f"sha256:{self.sha256}"

    def merge(self, other: Entry) -> Entry:
        """Merge two entries; ValueError when they differ."""
        if self.sha256 != other.sha256 or (self.size and other.size and self.size != other.size):
            raise ValueError(f"sha256 {self.sha256} in one file, {other.sha256} in the other")
        members = _merge_entries(self.members, other.members)
        reported = {
            name: each for name, each in {**self.reported, **other.reported}.items() if name not in members
        }
        mirror = self.mirror if other.mirror else ""
        return Entry(self.sha256, self.size or other.size, members, mirror, reported)

    def with_reported(self) -> Entry:
        """Return the entry as if the reported members were locked."""
        return dataclasses.replace(self, members={**self.reported, **self.members})


@dataclasses.dataclass(frozen=True)
class LockData:
    """Files by URL, and manifests of images by name and architecture."""

    files: Mapping[str, Entry] = dataclasses.field(default_factory=dict)
    images: Mapping[str, Mapping[str, Entry]] = dataclasses.field(default_factory=dict)

    def image(self, name: str, arch: str) -> Entry | None:
        return self.images.get(name, {}).get(arch)

    def with_reported(self) -> LockData:
        """Return the data as if the reported members were locked. It must not be written to a lock file."""
        images = {
            name: {arch: entry.with_reported() for arch, entry in archs.items()}
            for name, archs in self.images.items()
        }
        return LockData({url: entry.with_reported() for url, entry in self.files.items()}, images)

    def merge(self, other: LockData) -> LockData:
        """Merge with other lock data; ConfigInvalid (KB_ARTIFACT) when they contradict each other."""
        try:
            names = {**self.images, **other.images}
            images = {
                name: _merge_entries(self.images.get(name, {}), other.images.get(name, {}), name)
                for name in names
            }
            return LockData(_merge_entries(self.files, other.files), images)
        except ValueError as error:
            raise invalid_artifact(
                f"two lock files contradict each other: {error}",
                "compare both with upstream, then remove the wrong entry",
            ) from None


def _merge_entries(one: Mapping[str, Entry], other: Mapping[str, Entry], name: str = "") -> dict[str, Entry]:
    merged = {**other, **one}
    for key in one.keys() & other.keys():
        try:
            merged[key] = one[key].merge(other[key])
        except ValueError as error:
            raise ValueError(f"{' '.join(filter(None, (name, key)))}: {error}") from None
    return merged


def parse(data: Mapping[str, Any]) -> LockData:
    """Parse plain data; one of _UNREADABLE when it is not valid."""
    images = {
        name: {arch: _parse_entry(entry, "digest") for arch, entry in archs.items()}
        for name, archs in data.get("images", {}).items()
    }
    return LockData(
        {url: _parse_entry(entry, "sha256") for url, entry in data.get("files", {}).items()}, images
    )


def _parse_entry(data: Mapping[str, Any], key: str) -> Entry:
    sha256, size = data[key].removeprefix("sha256:"), data.get("size", 0)
    if not SHA256.match(sha256) or not isinstance(size, int) or size < 0:
        raise ValueError(f"{data} has no valid {key} and size")
    members, reported = (
        {name: _parse_entry(member, "sha256") for name, member in data.get(section, {}).items()}
        for section in ("members", "reported")
    )
    return Entry(sha256, size, members, str(data.get("mirror") or ""), reported)


def to_dict(lock_data: LockData) -> dict[str, Any]:
    """Convert to plain data, sorted."""
    images = {
        name: {arch: _entry_to_dict(entry, digest=True) for arch, entry in sorted(archs.items())}
        for name, archs in sorted(lock_data.images.items())
    }
    return {
        "files": {url: _entry_to_dict(entry) for url, entry in sorted(lock_data.files.items())},
        "images": images,
    }


def _entry_to_dict(entry: Entry, *, digest: bool = False) -> dict[str, Any]:
    data: dict[str, Any] = {"digest": entry.digest} if digest else {"sha256": entry.sha256}
    data |= {"size": entry.size} if entry.size else {}
    data |= {"mirror": entry.mirror} if entry.mirror else {}
    for section, members in (("members", entry.members), ("reported", entry.reported)):
        if members:
            data[section] = {name: _entry_to_dict(member) for name, member in sorted(members.items())}
    return data


_CREATE_LOCK = (
    "create a lock file with `kubeboot artifacts lock --lock FILE`, or a directory that contains one with "
    "`kubeboot artifacts pull`"
)


@dataclasses.dataclass(frozen=True)
class UserLock:
    """The user's lock file. Changes hold a lock and replace the file atomically."""

    path: Path

    def read(self) -> LockData:
        """Its content, empty when the file does not exist; ConfigInvalid when it is not valid."""
        text = ""
        try:
            text = user_files.read_text(self.path, yaml_text.MAX_BYTES)
            data = yaml_text.load_untrusted(text)
        except FileNotFoundError:
            return LockData()
        except OSError as error:
            raise invalid_artifact(
                f"lock file {self.path} cannot be read: {error.strerror}", _CREATE_LOCK
            ) from None
        except ValueError as error:
            raise self._invalid(_explain(error, text)) from None
        try:
            if data["format"] != FORMAT:
                raise ValueError(f"format {data['format']} is from another version of kubeboot")
            return parse(data)
        except _UNREADABLE as error:
            raise self._invalid(_explain(error, text)) from None

    def add(self, lock_data: LockData) -> LockData:
        """Add entries and return the new content; ConfigInvalid when they contradict existing ones."""
        try:
            self.path.parent.mkdir(parents=True, exist_ok=True)
            with _directory_lock(self.path.parent):
                existing = self.read()
                merged = existing.merge(lock_data)
                if merged != existing:
                    write(self.path, merged)
        except OSError as error:
            raise errors.ConfigInvalid(
                f"lock file {self.path} cannot be written: {error.strerror}",
                hint="set artifacts.lockFile in the configuration to a writable path",
                reason="KB_ARTIFACT",
            ) from None
        return merged

    def _invalid(self, why: str) -> errors.ConfigInvalid:
        return invalid_artifact(f"lock file {self.path} is not valid: {why}", "repair or remove the file")


@contextlib.contextmanager
def _directory_lock(directory: Path) -> Iterator[None]:
    """Lock a directory, which needs no extra file.

    Everyone who can list it can also lock it. Another run needs only a moment, so a longer holder is ignored.
    """
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)

    def take() -> waiting.NotYet | None:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return waiting.NotYet("another process has locked it")
        return None

    try:
        waiting.poll(take, f"the directory {directory}", LOCK_TIMEOUT, interval=0.01)
        yield
    finally:
        os.close(descriptor)


def write(path: Path, lock_data: LockData) -> None:
    """Write a lock file, which replaces an old one atomically."""
    text = HEADER + yaml_text.dump({"format": FORMAT, **to_dict(lock_data)})
    user_files.replace(path, text.encode())


def _explain(error: Exception, text: str) -> str:
    problem = yaml_mistakes.find(text, "")
    return yaml_mistakes.without_source(problem) if problem else str(error)
