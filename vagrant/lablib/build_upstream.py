"""Downloads executables from upstream releases and verifies them against the published checksums."""

from __future__ import annotations

import hashlib
import shutil
import tarfile
import tempfile
import urllib.error
import urllib.request
from collections.abc import Sequence
from pathlib import Path
from typing import IO
from urllib.parse import urlsplit

from kubeboot.base import errors
from lablib import lock

PROBE_SECONDS = 3.0
STALL_SECONDS = 60.0


class Releases:
    """The release sites used in one run. A site that was unreachable is not tried again."""

    def __init__(self) -> None:
        self._silent: set[str] = set()

    def fetch(self, upstream: lock.Upstream, names: Sequence[str], arch: str, target: Path) -> bool:
        """Download executables into `target`. Return False if the site is unreachable.

        A checksum mismatch raises an error.
        """
        by_url: dict[str, list[str]] = {}
        for name in names:
            by_url.setdefault(upstream.url.format(**_words(name, arch)), []).append(name)
        return all(self._fetch(url, upstream, found, arch, target) for url, found in by_url.items())

    def _fetch(
        self, url: str, upstream: lock.Upstream, names: Sequence[str], arch: str, target: Path
    ) -> bool:
        site = urlsplit(url).netloc
        if site in self._silent:
            return False
        try:
            sums = _get(upstream.sums.format(url=url, **_words(names[0], arch))).decode()
            with tempfile.TemporaryFile(dir=target) as file:
                _download(url, published_sum(sums, Path(urlsplit(url).path).name), file)
                for name in names:
                    _take(file, upstream.member.format(**_words(name, arch)), target / name)
        except OSError as error:
            if isinstance(error, urllib.error.HTTPError):
                error.close()
            self._silent.add(site)
            return False
        return True


def _words(name: str, arch: str) -> dict[str, str]:
    return {"arch": arch, "name": name, "plugin": name.removeprefix("cni-")}


def published_sum(text: str, file: str) -> str:
    """Return a file's checksum from a checksum file: `checksum name` lines, or a single checksum."""
    lines = [line.split() for line in text.splitlines() if line.strip()]
    for words in lines:
        if len(words) == 2 and Path(words[1].lstrip("*")).name == file:
            return words[0]
    if len(lines) == 1 and len(lines[0]) == 1:
        return lines[0][0]
    raise errors.ConfigInvalid(f"upstream publishes no checksum for {file}", reason="KB_ARTIFACT")


def _get(url: str) -> bytes:
    with urllib.request.urlopen(url, timeout=PROBE_SECONDS) as reply:  # noqa: S310 - from the lock
        body: bytes = reply.read(1 << 20)
    return body


def _download(url: str, wanted: str, file: IO[bytes]) -> None:
    sum_ = hashlib.sha256()
    with urllib.request.urlopen(url, timeout=STALL_SECONDS) as reply:  # noqa: S310 - from the lock
        while chunk := reply.read(1 << 20):
            sum_.update(chunk)
            file.write(chunk)
    if sum_.hexdigest() != wanted:
        raise errors.ConfigInvalid(f"{url} does not match its published checksum", reason="KB_ARTIFACT")


def _take(file: IO[bytes], member: str, target: Path) -> None:
    file.seek(0)
    if not member:
        with target.open("wb") as output:
            shutil.copyfileobj(file, output)
        return
    with tarfile.open(fileobj=file) as tar:
        found = next((each for each in tar if each.name == member and each.isreg()), None)
        inside = tar.extractfile(found) if found else None
        if inside is None:
            raise errors.ConfigInvalid(f"the release has no file {member}", reason="KB_ARTIFACT")
        with inside, target.open("wb") as output:
            shutil.copyfileobj(inside, output)
