"""Decides for one machine which files it downloads itself, and which ones the workstation sends."""

from __future__ import annotations

import hashlib
import logging
import math
import threading
from collections import Counter
from collections.abc import Callable

from kubeboot.artifacts import http
from kubeboot.artifacts.lock import Entry
from kubeboot.artifacts.source import Places, RemoteFile
from kubeboot.base import errors, retries, timeouts
from kubeboot.config import derived
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Notice
from kubeboot.fleet.runs.transfers import Transfers
from kubeboot.host import downloads
from kubeboot.host.api import CommandFailed
from kubeboot.host.downloads import Download, Failure, Members, Patience
from kubeboot.host.transfer import DownloadedFile, Part

PATIENCE = {"auto": Patience(5, 250_000), "fetch": Patience(60, 60_000)}
"""By the values of `artifacts.delivery` with which machines download. `fetch` has no alternative."""
_MAX_FAILURES = 2
"""A site is no longer asked after so many quick failures, or after it was silent once."""
_MAX_SILENT_SITES = 2
"""A machine stops downloading after so many, because a firewall probably drops the packets to all sites."""

_log = logging.getLogger(__name__)


class MachineDownloads:
    """The downloads of one machine during a run. Safe to use from several threads."""

    def __init__(self, spec: ClusterSpec, transfers: Transfers) -> None:
        patience = PATIENCE[spec.artifacts.delivery]
        self._patience = Patience(math.ceil(timeouts.extended(patience.seconds)), patience.size)
        self._falls_back = spec.artifacts.delivery == "auto"
        self._proxy = dict(derived.proxy_variables(spec)) if self._falls_back else {}
        self._transfers = transfers
        self._lock = threading.Lock()
        self._folder_locks: dict[str, threading.Lock] = {}
        self._unpacked: dict[str, set[str]] = {}
        self._failed_folders: set[str] = set()
        self._failure_counts: Counter[str] = Counter()
        self._abandoned_sites: dict[str, Failure] = {}
        self._silent_sites: set[str] = set()
        self._has_stopped = self._has_explained = False

    def obtain(self, name: str, locate: Callable[[], Places], download: Download) -> tuple[Part, ...]:
        """Make the machine download an artifact. Return its parts, or none if it must be sent."""
        if self._has_stopped:
            return ()
        places = locate()
        if not all(file.urls for file in places.files):
            problem = next((file.problem for file in places.files if file.problem), "")
            self._explain(
                problem or f"the registry gave no URL for {name} that works without a login or token"
            )
            return ()
        identity = " ".join((*(places.members or (name,)), *(file.sha256 for file in places.files)))
        folder = hashlib.sha256(identity.encode()).hexdigest()[:16]
        with self._folder_locks.setdefault(folder, threading.Lock()):
            if folder in self._failed_folders:
                return ()
            if places.member not in self._unpacked.get(folder, ()):
                if isinstance(failure := self._download(name, folder, places, download), Failure):
                    self._fall_back(name, failure)
                    self._failed_folders.add(folder)
                    return ()
                self._unpacked[folder] = set(places.members)
            self._unpacked[folder].discard(places.member)
        if places.member:
            return (DownloadedFile(downloads.path(folder, places.member)),)
        return tuple(
            part if isinstance(part, bytes) else DownloadedFile(downloads.path(folder, part.sha256))
            for part in places.parts
        )

    def inspect(self, name: str, places: Places, download: Download) -> dict[str, Entry]:
        """Return the members that the machine finds in verified archives, or none if it cannot get them."""
        if self._has_stopped or not all(file.urls for file in places.files):
            return {}
        found = self._download(name, "", places, download)
        if isinstance(found, Failure):
            self._fall_back(name, found)
            return {}
        return {member: Entry(*found[member]) for member in places.members if member in found}

    def _download(self, name: str, folder: str, places: Places, download: Download) -> Failure | Members:
        """Download the files. If the workstation cannot step in, a temporary failure is repeated."""
        if self._falls_back:
            return self._try_urls(name, folder, places, download)
        key = (self._transfers.host, name)
        retries.record_response(key)  # A stalled download lasts longer than the period for an unknown server.

        def attempt() -> Members:
            result = self._try_urls(name, folder, places, download)
            if isinstance(result, Failure):
                hint = "set artifacts.delivery to `auto`, so that the workstation sends such files"
                error = CommandFailed(_problem(name, result), hint=hint, host=self._transfers.host)
                error.is_temporary = result.is_temporary
                raise error
            return result

        return retries.call(attempt, key, is_optional=True)

    def _try_urls(self, name: str, folder: str, places: Places, download: Download) -> Failure | Members:
        """Try the URLs of each file in order. Return the last failure of a file that has none left."""
        failed: dict[str, Failure] = {}
        while True:
            files = []
            for file in places.files:
                if isinstance(choice := self._choose_url(file, failed), Failure):
                    return choice
                files.append(downloads.File(choice, file.sha256, file.size))
            request = downloads.Request(folder, tuple(files), places.members, self._patience, self._proxy)
            try:
                with self._transfers.track(name, "site") as on_progress:
                    result = download(request, on_progress)
            except errors.TimedOut as error:
                _log.debug("%s: %s", self._transfers.host, error.message)
                result = Failure("silent", "the download took too long", files[0].url)
            except CommandFailed as error:  # an inspection precedes the preflight checks for tools
                if not self._falls_back:
                    raise
                result = Failure("machine", (error.output or error.message).splitlines()[-1])
            if not (isinstance(result, Failure) and result.url):
                return result
            failed[result.url] = result
            self._count(result)

    def _choose_url(self, file: RemoteFile, failed: dict[str, Failure]) -> str | Failure:
        """Prefer a site that has not failed repeatedly, because each failure starts the folder again."""
        choices = [failed.get(url) or self._abandoned_sites.get(http.origin(url)) or url for url in file.urls]
        urls = [choice for choice in choices if isinstance(choice, str)]
        working = (url for url in urls if self._failure_counts[http.origin(url)] < _MAX_FAILURES)
        return next(working, urls[0]) if urls else choices[-1]

    def _count(self, failure: Failure) -> None:
        site = http.origin(failure.url)
        _log.debug("%s: %s: %s", self._transfers.host, site, failure.why)
        with self._lock:
            self._failure_counts[site] += _MAX_FAILURES if failure.cause == "silent" else 1
            if failure.cause == "silent":
                self._silent_sites.add(site)
            if self._falls_back and self._failure_counts[site] >= _MAX_FAILURES:
                self._abandoned_sites[site] = failure

    def _fall_back(self, name: str, failure: Failure) -> None:
        with self._lock:
            is_cut_off = failure.cause == "silent" and len(self._silent_sites) >= _MAX_SILENT_SITES
            self._has_stopped |= failure.cause == "no-client" or is_cut_off
        self._explain(f"it {_problem(name, failure)}", is_suspicious=failure.cause == "content")

    def _explain(self, why: str, *, is_suspicious: bool = False) -> None:
        """Print the first reason, and only log the others."""
        with self._lock:
            is_first, self._has_explained = not self._has_explained, True
        host, message = self._transfers.host, f"gets files from the workstation, because {why}"
        if is_first:
            self._transfers.emit(Notice("warning" if is_suspicious else "info", message, host))
        else:
            _log.debug("%s: %s", host, message)


def _problem(name: str, failure: Failure) -> str:
    site = f" from {http.origin(failure.url)}" if failure.url else ""
    return f"cannot download {name}{site}: {failure.why}"
