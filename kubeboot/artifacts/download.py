"""Downloads files in parallel, with resume, retries and cancellation."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import re
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from http import HTTPStatus
from pathlib import Path
from typing import TypeVar
from urllib.parse import urlsplit

from kubeboot.artifacts import chosen_versions, http
from kubeboot.artifacts.cache import Cache, PartialDownload
from kubeboot.artifacts.http import (
    ChecksumMismatch,
    DownloadError,
    OpenUrl,
    Response,
    TooSlow,
    invalid_artifact,
)
from kubeboot.base import errors, retries

MAX_SIZE = 8 << 30
"""Maximum bytes of a file whose size is unknown."""
_MAX_PIECES = 200
"""How often a download is resumed from one server."""
_RANGE = re.compile(r"^bytes ([0-9]{1,18})-[0-9]+/([0-9]+|\*)\Z")
_WHOLE = re.compile(r"^bytes \*/([0-9]{1,18})\Z")


@dataclasses.dataclass(frozen=True)
class DownloadRequest:
    """A file to download, by its checksum. `urls`: where to get it, first choice first. `size` 0: unknown."""

    name: str
    sha256: str
    urls: tuple[str, ...]
    size: int = 0


@dataclasses.dataclass(frozen=True)
class ProgressCallbacks:
    """Callbacks: `on_message` gets text, `on_progress` (name, bytes so far, total bytes or 0)."""

    on_message: Callable[[str], None] = lambda text: None
    on_progress: Callable[[str, int, int], None] = lambda name, done, total: None
    on_warning: Callable[[str], None] = lambda text: None


class Downloader:
    """Downloads files to a cache. Thread-safe."""

    def __init__(self, cache: Cache, opener: OpenUrl, progress: ProgressCallbacks) -> None:
        self.cache = cache
        self._open = opener
        self._progress = progress

    def fetch(self, download: DownloadRequest, opener: OpenUrl | None = None) -> Path:
        """Download a file, if it is not in the cache. The error has the reason of each server."""
        with self.cache.lock(download.sha256) as part:
            if isinstance(part, Path):
                return part
            self.cache.require_space(max(0, download.size - part.size))
            resume = functools.partial(self._advance, download, part, opener or self._open)
            failures: list[tuple[str, DownloadError]] = []
            for url in download.urls:
                try:
                    if any(ask(url, resume, is_last=url == download.urls[-1]) for _ in range(_MAX_PIECES)):
                        return part.finish()
                    failures.append((url, DownloadError("closed the connection too often")))
                except DownloadError as failure:
                    failures.append((url, failure))
            raise unavailable(download.name, failures)

    def fetch_all(self, downloads: Sequence[DownloadRequest], opener: OpenUrl | None = None) -> None:
        """Download files, four at a time. An error or Ctrl-C stops all of them; the next run resumes them."""
        stopped = threading.Event()
        stoppable = stop_when_set(stopped, opener or self._open)
        with ThreadPoolExecutor(4, thread_name_prefix="download") as pool:
            tasks = [pool.submit(self.fetch, download, stoppable) for download in downloads]
            try:
                for task in as_completed(tasks):
                    task.result()
            except BaseException:
                stopped.set()
                pool.shutdown(wait=False, cancel_futures=True)
                raise

    def _advance(self, download: DownloadRequest, part: PartialDownload, opener: OpenUrl, url: str) -> bool:
        """Return whether the file is complete. A connection that breaks after progress is no failure."""
        size_before = part.size
        try:
            self._try_once(url, download, part, opener)
        except DownloadError as failure:
            if not failure.is_temporary or part.size <= size_before or isinstance(failure, TooSlow):
                raise
            return False
        return True

    def _try_once(self, url: str, download: DownloadRequest, part: PartialDownload, opener: OpenUrl) -> None:
        may_retry = part.size > 0  # the earlier part may be of another version
        if not (part.size and part.size == download.size):
            with opener(url, _headers(url, part)) as reply:
                if _align_part(reply, part):
                    _require_plausible(reply, download, part)
                    self._receive(url, reply, download, part)
                    may_retry = may_retry or reply.length is None
        if not part.is_complete:
            actual = part.sha256
            part.restart()
            raise ChecksumMismatch(
                f"sent the wrong content: sha256 {actual} instead of {download.sha256}", retryable=may_retry
            )

    def _receive(self, url: str, reply: Response, download: DownloadRequest, part: PartialDownload) -> None:
        total = download.size or (part.size + reply.length if reply.length is not None else 0)
        if not part.size and (validator := _validator(reply)):
            part.save_validator(url, validator)
        for chunk in reply.chunks:
            part.write(chunk)
            if part.size > (download.size or MAX_SIZE):
                part.restart()
                raise DownloadError(f"sent more than the expected {download.size or MAX_SIZE} bytes")
            self._progress.on_progress(download.name, part.size, total)
        if part.size < total:
            raise DownloadError(f"stopped sending after {part.size} of {total} bytes", retryable=True)


def _headers(url: str, part: PartialDownload) -> Mapping[str, str]:
    """Return a Range request for the rest, valid only if the server still has the same version."""
    if not part.size:
        return {}
    validator = part.validator(url)
    return {"Range": f"bytes={part.size}-"} | ({"If-Range": validator} if validator else {})


def _validator(reply: Response) -> str:
    """Return a strong validator, as If-Range needs it: ETag, else Last-Modified."""
    tag = reply.headers.get("etag", "")
    return tag if tag.startswith('"') else reply.headers.get("last-modified", "") if not tag else ""


def _align_part(reply: Response, part: PartialDownload) -> bool:
    """Align the partial download with the start of the response. Return False if it is already complete."""
    if reply.status == 416:
        _handle_range_error(reply, part)
        return False
    if reply.status == 206:
        content_range = _RANGE.match(reply.headers.get("content-range", ""))
        if content_range is None or int(content_range[1]) != part.size:
            part.restart()
            raise DownloadError("resumed at a different offset than requested", retryable=True)
    elif failure := http.status_failure(reply):
        raise failure
    else:
        part.restart()
    return True


def _handle_range_error(reply: Response, part: PartialDownload) -> None:
    """After status 416 (offset at or past the end), the part is complete, or of another version."""
    complete_range = _WHOLE.match(reply.headers.get("content-range", ""))
    if not part.is_complete:
        why = f"has only {complete_range[1]} bytes" if complete_range else "rejected the requested range"
        retry = part.size > 0
        part.restart()
        raise DownloadError(why, retryable=retry)


def _require_plausible(reply: Response, download: DownloadRequest, part: PartialDownload) -> None:
    """Reject an answer that cannot be the file."""
    if reply.headers.get("content-type", "").lower().startswith("text/html"):
        hint = "this may be the login page of a proxy or a network: open the URL in a browser"
        raise DownloadError("sent a web page instead of the file", hint=hint)
    if download.size and reply.length is not None and part.size + reply.length > download.size:
        raise DownloadError(f"offers {part.size + reply.length} bytes for a file of {download.size}")


# Cancellation.


def stop_when_set(stopped: threading.Event, opener: OpenUrl) -> OpenUrl:
    """Make requests fail as soon as the event is set."""

    @contextlib.contextmanager
    def stoppable(url: str, headers: Mapping[str, str]) -> Iterator[Response]:
        _require_not_stopped(stopped)
        with opener(url, headers) as reply:
            yield dataclasses.replace(reply, chunks=_stoppable_chunks(stopped, reply.chunks))

    return stoppable


def _stoppable_chunks(stopped: threading.Event, chunks: Iterator[bytes]) -> Iterator[bytes]:
    for chunk in chunks:
        _require_not_stopped(stopped)
        yield chunk


def _require_not_stopped(stopped: threading.Event) -> None:
    if stopped.is_set():
        raise DownloadError("was cancelled")


# Retries, and the fallback from one mirror to the next.

T = TypeVar("T")


def ask(url: str, request: Callable[[str], T], *, is_last: bool = True) -> T:
    """Send a request for a URL, with retries.

    Unless the server `is_last`, it gets the long period only by a Retry-After, because another can be asked.
    """
    server = http.origin(url)

    def attempt() -> T:
        try:
            return request(url)
        except DownloadError as failure:
            retries.record_response(server)  # `may_last` alone chooses the period.
            failure.may_last = bool(failure.retry_after) or (is_last and failure.may_last)
            raise

    return retries.call(attempt, server)


def first_answer(
    artifact: str, urls: Sequence[str], request: Callable[[str], T], prefix: str
) -> tuple[T, str]:
    """Return the first answer and its URL. In the error, `prefix` precedes the artifact's name."""
    failures: list[tuple[str, DownloadError]] = []
    for url in urls:
        try:
            return ask(url, request, is_last=url == urls[-1]), url
        except DownloadError as failure:
            failures.append((url, failure))
    raise unavailable(artifact, failures, prefix=prefix)


# The error when no server has an artifact.

_CHECK_NETWORK = "check the network, the proxy in the environment, and artifacts.mirrors in the configuration"
_REFUSED = (
    "the server refuses this computer's address, as registries do for some hosting providers, or it requires"
    " a login (artifacts.credentialsFile); run `kubeboot up` from a workstation in another network, use a"
    " bundle that `kubeboot bundle create` has made there, or use a mirror (artifacts.mirrors)"
)
_ANSWERED = "the server has answered with an error; try again later, or use a bundle or artifacts.mirrors"


def unavailable(
    artifact: str, failures: Sequence[tuple[str, DownloadError]], done: str = "downloaded", prefix: str = ""
) -> errors.KubebootError:
    """Return one error with the reasons of all servers, in the order of the requests. `done`: what failed."""
    name = f"{prefix}{artifact}"
    lines = [f"{_without_query(url)} {failure.message}" for url, failure in failures]
    is_missing = all(isinstance(failure, http.NotPublished) for _, failure in failures)
    usual = chosen_versions.hint_for_missing((artifact,)) if is_missing else _hint_by_status(failures)
    hint = next((failure.hint for _, failure in failures if failure.hint), usual)
    if any(isinstance(failure, ChecksumMismatch) for _, failure in failures):
        hint = "compare the checksum with the one that upstream publishes; avoid mirrors that change files"
        return invalid_artifact(f"{name} has a wrong checksum: {'; '.join(lines)}", hint)
    error = http.Unavailable(f"{name} cannot be {done}: {'; '.join(lines)}", hint=hint)
    error.artifact = artifact
    error.is_missing = is_missing
    return error


def _hint_by_status(failures: Sequence[tuple[str, DownloadError]]) -> str:
    """Blame the network only if a server has not answered with a status."""
    statuses = {each.status for _, each in failures}
    if HTTPStatus.FORBIDDEN in statuses:
        return _REFUSED
    return _ANSWERED if all(statuses) else _CHECK_NETWORK


def _without_query(url: str) -> str:
    """Return a URL without its query and user, which may have a signature or a password."""
    parts = urlsplit(url)
    return f"{http.origin(url)}{parts.path}"


# Progress as text.

MESSAGE_INTERVAL = 5.0
"""Seconds between two messages about progress."""
_MIB = 1 << 20


def text_progress(
    say: Callable[[str], None],
    done: str = "downloaded",
    clock: Callable[[], float] = time.monotonic,
    *,
    warn: Callable[[str], None] | None = None,
    progress: Callable[[str], None] | None = None,
) -> ProgressCallbacks:
    """Report messages, each warning once, and progress every few seconds with the past-tense verb `done`."""
    return ProgressCallbacks(
        on_message=say,
        on_warning=functools.cache(warn or say),
        on_progress=ProgressMeter(progress or say, done, clock).update,
    )


class ProgressMeter:
    """Sums up the progress of all files. Thread-safe."""

    def __init__(self, say: Callable[[str], None], done: str, clock: Callable[[], float]) -> None:
        self._say = say
        self._done = done
        self._clock = clock
        self._lock = threading.Lock()
        self._active: dict[str, tuple[int, int]] = {}
        self._starts: dict[tuple[str, int], tuple[float, int]] = {}
        self._finished = 0
        self._last_message = clock()

    def update(self, name: str, done: int, total: int) -> None:
        """Record one file's progress."""
        with self._lock:
            self._active[name] = (done, total)
            self._starts.setdefault((name, total), (self._clock(), done))
            if total and done >= total:
                del self._active[name]
                self._finished += done
            if self._clock() - self._last_message >= MESSAGE_INTERVAL:
                self._last_message = self._clock()
                self._say(self._message())

    def _message(self) -> str:
        downloaded = self._finished + sum(done for done, _ in self._active.values())
        files = ", ".join(
            _file_progress(name, *counts) + self._time_left(name, *counts)
            for name, counts in self._active.items()
        )
        return f"{self._done} {downloaded // _MIB} MiB so far{f'; in progress: {files}' if files else ''}"

    def _time_left(self, name: str, done: int, total: int) -> str:
        began, first = self._starts[name, total]
        if not total or done <= first:
            return ""
        return f" ({(total - done) * (self._clock() - began) / (done - first):.0f}s left)"


def _file_progress(name: str, done: int, total: int) -> str:
    file_name = name.rpartition("/")[2]
    return f"{file_name} {100 * done // total}%" if total else f"{file_name} {done // _MIB} MiB"
