"""Downloads from upstream and its mirrors. Checksums are read once, and enforced from then on."""

from __future__ import annotations

import dataclasses
import functools
import posixpath
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar
from urllib.parse import urlsplit

from kubeboot.artifacts import chosen_versions, http, oci, provenance, source
from kubeboot.artifacts.cache import Cache, file_sha256
from kubeboot.artifacts.download import (
    Downloader,
    DownloadRequest,
    ProgressCallbacks,
    first_answer,
    unavailable,
)
from kubeboot.artifacts.http import DownloadError, HttpClient, invalid_artifact
from kubeboot.artifacts.lock import INDEX, SHA256, Entry, LockData, UserLock
from kubeboot.artifacts.mirrors import Mirrors
from kubeboot.artifacts.pinned_images import PinnedImages
from kubeboot.artifacts.registry import Credentials, Registries
from kubeboot.artifacts.releases import Release
from kubeboot.artifacts.source import Inspect, Places, RemoteFile, Storage, read_manifest
from kubeboot.base import errors
from kubeboot.config import kubernetes_yaml

_REDIRECT_SECONDS = 60.0
"""How long the signed URL of a blob is given to further machines."""


class Upstream:
    """Storage of a release: upstream with a local cache.

    `locked`: refuse artifacts that are not in a lock file. `offline`: no requests and no writes.
    """

    def __init__(self, settings: UpstreamSettings, *, locked: bool = False, offline: bool = False) -> None:
        self._settings = settings
        self._locked = locked
        self._offline = offline
        self._registries = Registries(settings.web, settings.mirrors, settings.credentials)
        self._pinned = PinnedImages(settings.pins, self._registries, settings.cache)
        self._redirects: dict[tuple[str, ...], tuple[float, tuple[str, ...]]] = {}
        self._redirect_locks: dict[tuple[str, ...], threading.Lock] = {}
        self._downloader = Downloader(
            settings.cache, lambda url, headers: settings.web.open(url, headers), settings.progress
        )

    def close(self) -> None:
        self._settings.web.close()

    def label(self) -> str:
        return f"upstream, kept in {self._settings.cache.root}"

    def obtainable(self, release: Release) -> Release:
        """Lock the release, and leave out an optional binary if it is the only download that fails.

        This applies only with mirrors or an otherwise complete lock, which may be older than the binary.
        A dry run cannot ask the mirrors. It assumes that they lack a binary if all other files are locked.
        """
        try:
            locked = self.lock_data(release).files
        except http.Unavailable as error:
            failed = error.artifact
            rest = release.without_optional(lambda executable: bool(failed) and executable.url == failed)
            known = self._settings.shipped.merge(self._settings.lock.read())
            if rest == release or (
                not self._settings.mirrors.table and missing_entries(rest, known.with_reported())
            ):
                raise
            self._settings.progress.on_message(f"skipping an optional tool: {error.message}")
            return rest
        rest = release.without_optional(lambda executable: executable.url not in locked)
        return rest if self._settings.mirrors.table and locked.keys() >= set(rest.urls()) else release

    def lock_data(self, release: Release) -> LockData:
        """Return the lock data; missing entries are read from upstream and added to the user's lock file."""
        lock_data = self._settings.shipped.merge(self._settings.lock.read())
        for name in () if self._offline else release.image_names():
            if entry := lock_data.image(name, release.arch):
                file, may_ask = self._settings.lock.path, not self._locked
                self._pinned.confirm_locked(name, release.arch, entry.digest, file, may_ask=may_ask)
        if missing_entries(release, lock_data) and not self._offline:
            self.require_locked(release, lock_data)
            updater = LockUpdater(self._settings, self._registries, self._pinned, self, self._download_files)
            lock_data = updater.over(release, lock_data)
        if self._offline or self._settings.inspect:
            lock_data = lock_data.with_reported()
        trusted = self._settings.publishers.trusted_mirrors(release, lock_data, self._settings.mirrors)
        if trusted and not self._locked:
            self._settings.progress.on_warning(provenance.warning(trusted))
        return lock_data

    def require_locked(self, release: Release, lock_data: LockData) -> None:
        """Raise ConfigInvalid if artifacts must be in a lock file, and one is not."""
        if self._locked and (unlocked := missing_entries(release, lock_data.with_reported())):
            raise unlocked_error(unlocked)

    def _download_files(self, files: Mapping[str, Entry]) -> None:
        self._downloader.fetch_all([self._download(url, entry) for url, entry in files.items()])

    def file(self, url: str, entry: Entry) -> Path:
        """Return the path of a file in the cache, downloaded if necessary."""
        return self._downloader.fetch(self._download(url, entry))

    def _download(self, url: str, entry: Entry) -> DownloadRequest:
        return DownloadRequest(url, entry.sha256, self._settings.mirrors.urls(url), entry.size)

    def blob(self, name: str, blob: oci.Descriptor) -> Path:
        """Return the path of a blob in the cache, downloaded if necessary."""
        if not (blob.size or self._offline):
            self._delete_damaged((blob.sha256,))
        if self._settings.cache.has(blob.sha256):
            return self._settings.cache.path(blob.sha256)
        if not blob.size:
            return self._settings.cache.put(self._registries.manifest(name, blob.digest).data)
        download = self._registries.blob(name, blob)
        return self._downloader.fetch(download, self._registries.open)

    def urls(self, url: str) -> tuple[str, ...]:
        """Return the URLs at upstream or its mirrors."""
        return self._settings.mirrors.urls(url)

    def blob_urls(self, name: str, blob: oci.Descriptor) -> tuple[str, ...]:
        """Return the registry's redirect target without a login, which is valid for some minutes.

        The registry's own URL comes first if it needs no token, as it may lead a machine to a nearer copy.
        """
        urls = self._registries.blob(name, blob).urls
        with self._redirect_locks.setdefault(urls, threading.Lock()):
            if urls not in self._redirects or self._redirects[urls][0] < time.monotonic():
                found = self._first_public_url(name, urls, blob.size)
                self._redirects[urls] = (time.monotonic() + _REDIRECT_SECONDS, found)
            return self._redirects[urls][1]

    def _first_public_url(self, name: str, urls: Sequence[str], size: int) -> tuple[str, ...]:
        """Return none if all registries require a login. Other failures are raised, and so not cached."""
        failures: list[tuple[str, DownloadError]] = []
        for url in urls:
            try:
                if public_url := self._registries.public_url(url, size):
                    is_another = public_url != url and self._registries.is_open(url, url)
                    return (url, public_url) if is_another else (public_url,)
            except DownloadError as failure:
                failures.append((url, failure))
        if failures:
            raise unavailable(name, failures, "located", "a layer of ")
        return ()

    def verify(self, release: Release, lock_data: LockData) -> None:
        """Download everything to the cache, and replace damaged files there."""
        files = [self._download(url, lock_data.files[url]) for url in release.urls()]
        entries = {name: lock_data.images[name][release.arch] for name in release.image_names()}
        self._delete_damaged(
            [*(download.sha256 for download in files), *(download.sha256 for download in entries.values())]
        )
        manifests = map_all(lambda name: read_manifest(self, name, entries[name]), list(entries))
        layers = {
            blob.digest: self._registries.blob(name, blob)
            for name, m in manifests.items()
            for blob in m.blobs
        }
        self._delete_damaged([download.sha256 for download in layers.values()])
        self._downloader.fetch_all(files)
        self._downloader.fetch_all(list(layers.values()), self._registries.open)
        self._record_sizes({url: lock_data.files[url] for url in release.urls()})

    def _record_sizes(self, files: Mapping[str, Entry]) -> None:
        """Add sizes to the user's lock file, so that the next run can show its progress."""
        sizes = {
            url: Entry(
                entry.sha256, self._settings.cache.path(entry.sha256).stat().st_size, mirror=entry.mirror
            )
            for url, entry in files.items()
            if not entry.size
        }
        if sizes:
            self._settings.lock.add(LockData(sizes))

    def _delete_damaged(self, checksums: Iterable[str]) -> None:
        for sha256 in checksums:
            path = self._settings.cache.path(sha256)
            if path.is_file() and file_sha256(path) != sha256:
                self._settings.progress.on_message(f"{path} is damaged and will be downloaded again")
                path.unlink(missing_ok=True)


# New lock entries: published checksums, digests of tags, checksums of files in archives.

MAX_CHECKSUMS_SIZE = 1 << 20
MAX_INDEX_SIZE = 32 << 20
"""A chart repository's index describes every version that was ever published."""


class LockUpdater:
    """Adds missing entries to the user's lock file. `download_files` downloads several files at once."""

    def __init__(
        self,
        settings: UpstreamSettings,
        registries: Registries,
        pinned: PinnedImages,
        storage: Storage,
        download_files: Callable[[Mapping[str, Entry]], None],
    ) -> None:
        self._settings, self._registries, self._pinned = settings, registries, pinned
        self._storage, self._download_files = storage, download_files

    def over(self, release: Release, lock_data: LockData) -> LockData:
        """Add the release's missing entries; returns the complete lock data."""
        for update in (self._files, self._images, self._reports, self._file_members, self._image_members):
            added = update(release, lock_data)
            lock_data = lock_data.merge(self._settings.lock.add(added)) if added != LockData() else lock_data
        return lock_data

    def _files(self, release: Release, lock_data: LockData) -> LockData:
        """Return the published checksums of files."""
        sums = {
            executable.url: executable.checksums_url
            for executable in release.executables
            if executable.url not in lock_data.files
        }
        checksums = map_all(
            lambda url: self._published_checksum(url, sums[url]), [url for url in sums if url]
        )
        return LockData(checksums)

    def _published_checksum(self, url: str, published_url: str) -> Entry:
        urls, read = (
            self._settings.mirrors.urls(published_url),
            functools.partial(self._read_checksum, url=url),
        )
        sha256, checksum_url = first_answer(url, urls, read, "the checksum of ")
        self._settings.progress.on_message(f"{url}: sha256 {sha256} from {checksum_url}")
        return Entry(sha256, mirror=self._settings.publishers.mirror_of_checksum(published_url, checksum_url))

    def _read_checksum(self, checksum_url: str, url: str) -> str:
        if not checksum_url.startswith("https://"):
            raise DownloadError("is not https: checksums are only read over verified TLS")
        with self._settings.web.open(checksum_url) as reply:
            is_index = checksum_url.endswith("/index.yaml")
            if failure := http.status_failure(reply):
                # A missing index says nothing about a version.
                raise failure.reworded(failure.message) if is_index else failure
            if is_index:
                return chart_sum(reply.read(MAX_INDEX_SIZE), url)
            text = reply.read(MAX_CHECKSUMS_SIZE).decode(errors="replace")
        sha256 = published_sum(text, url)
        if sha256 is None:
            raise DownloadError("does not list a checksum for the file")
        return sha256

    def _images(self, release: Release, lock_data: LockData) -> LockData:
        """Return the manifests that the tags refer to now."""
        arch = release.arch
        names = [name for name in release.image_names() if lock_data.image(name, arch) is None]
        return LockData(images=map_all(lambda name: {arch: self._resolve_image(name, arch)}, names))

    def _resolve_image(self, name: str, arch: str) -> Entry:
        index = self._settings.shipped.image(name, INDEX)
        manifest, url = self._registries.resolve(name, arch, index.digest if index else "")
        mirror = self._settings.publishers.mirror_of_tag(name, url)
        if self._pinned.confirm_new(name, arch, manifest.digest, mirror):
            mirror = ""
        self._settings.cache.put(manifest.data)
        self._settings.progress.on_message(
            f"{name} for {arch}: {manifest.digest} from {mirror or 'its registry'}"
        )
        return Entry(manifest.sha256, manifest.size, mirror=mirror)

    def _reports(self, release: Release, lock_data: LockData) -> LockData:
        """Ask a machine for the members of the archives and images that are not in the cache."""
        if (inspect := self._settings.inspect) is None:
            return LockData()

        def ask(name: str) -> LockData:
            entry = lock_data.files.get(name) or lock_data.images[name][release.arch]
            files = self._remote_files(name, entry, is_image=name not in lock_data.files)
            if all(self._settings.cache.has(file.sha256) for file in files):
                return LockData()
            found = inspect(name.rpartition("/")[2], Places(files, members=release.members(name)))
            entry = dataclasses.replace(entry, reported=found)
            return (
                LockData({name: entry})
                if name in lock_data.files
                else LockData({}, {name: {release.arch: entry}})
            )

        reports = map_all(ask, missing_entries(release, lock_data.with_reported()))
        return functools.reduce(LockData.merge, reports.values(), LockData())

    def _remote_files(self, name: str, entry: Entry, *, is_image: bool) -> tuple[RemoteFile, ...]:
        if is_image:
            return source.remote_blobs(self._storage, name, read_manifest(self._storage, name, entry).layers)
        return (RemoteFile(self._storage.urls(name), entry.sha256, entry.size),)

    def _must_read(self, entry: Entry, members: Sequence[str]) -> bool:
        return _is_incomplete(entry.with_reported() if self._settings.inspect else entry, members)

    def _file_members(self, release: Release, lock_data: LockData) -> LockData:
        """Download archives and compute the checksums of the files in them."""
        incomplete = [
            url for url in release.urls() if self._must_read(lock_data.files[url], release.members(url))
        ]
        self._download_files({url: lock_data.files[url] for url in incomplete})
        return LockData({url: self._with_members(url, release, lock_data.files[url]) for url in incomplete})

    def _with_members(self, url: str, release: Release, entry: Entry) -> Entry:
        path = self._storage.file(url, entry)
        members = source.member_checksums((path,), release.members(url))
        return dataclasses.replace(entry, size=path.stat().st_size, members=members)

    def _image_members(self, release: Release, lock_data: LockData) -> LockData:
        images: dict[str, dict[str, Entry]] = {}
        for name in release.image_names():
            entry, members = lock_data.images[name][release.arch], release.members(name)
            if self._must_read(entry, members):
                layers = reversed(read_manifest(self._storage, name, entry).layers)
                paths = [self._storage.blob(name, layer) for layer in layers]
                images[name] = {
                    release.arch: dataclasses.replace(entry, members=source.member_checksums(paths, members))
                }
        return LockData(images=images)


def missing_entries(release: Release, lock_data: LockData) -> tuple[str, ...]:
    """Return the URLs and image names of a release without a complete lock entry."""
    files = (url for url in release.urls() if _is_incomplete(lock_data.files.get(url), release.members(url)))
    images = (
        n
        for n in release.image_names()
        if _is_incomplete(lock_data.image(n, release.arch), release.members(n))
    )
    return (*files, *images)


def unlocked_error(unlocked: Sequence[str]) -> errors.KubebootError:
    """Return the error for artifacts without a lock entry while `artifacts.locked` is set."""
    return invalid_artifact(
        f"{len(unlocked)} artifacts are not in a lock file, and artifacts.locked is set: {unlocked[0]} …",
        "run `kubeboot artifacts lock` to add them from upstream, or set artifacts.locked to false",
    )


def _is_incomplete(entry: Entry | None, members: Sequence[str]) -> bool:
    return entry is None or any(name not in entry.members for name in members)


# Published checksum files, in several formats.


def published_sum(text: str, url: str) -> str | None:
    """A file's checksum: the only word of the text, or the word before the file's name; None without one."""
    name = posixpath.basename(urlsplit(url).path)
    lines = [line.split() for line in text.splitlines() if line.strip()]
    is_single_word = len(lines) == 1 and len(lines[0]) == 1
    pairs = (words for words in lines if len(words) == 2)
    matching = (words[0] for words in pairs if posixpath.basename(words[1].lstrip("*")) == name)
    checksum = lines[0][0] if is_single_word else next(matching, "")
    return checksum.lower() if SHA256.match(checksum.lower()) else None


def chart_sum(index: bytes, url: str) -> str:
    """Return a chart's checksum from its repository's index. Raise DownloadError if it has none."""
    try:
        digests = {
            f"{name}-{chart['version']}.tgz": str(chart.get("digest", "")).removeprefix("sha256:")
            for document in kubernetes_yaml.load_all(index)
            for name, charts in document["entries"].items()
            for chart in charts
        }
    except (KeyError, TypeError, ValueError, AttributeError):
        digests = {}
    if not digests:
        raise DownloadError("is not the index of a chart repository")
    if (digest := digests.get(posixpath.basename(url))) is None:
        raise http.NotPublished("does not list this version")
    if not SHA256.match(digest):
        raise DownloadError("does not list a checksum for the file")
    return digest


@dataclasses.dataclass(frozen=True)
class UpstreamSettings:
    """Connections to upstream, cache and lock files."""

    web: HttpClient
    cache: Cache
    lock: UserLock
    shipped: LockData = dataclasses.field(default_factory=LockData)
    mirrors: Mirrors = dataclasses.field(default_factory=Mirrors)
    credentials: Credentials = dataclasses.field(default_factory=Credentials)
    progress: ProgressCallbacks = dataclasses.field(default_factory=ProgressCallbacks)
    publishers: provenance.Publishers = dataclasses.field(default_factory=provenance.Publishers)
    inspect: Inspect | None = None
    """With it, a machine's report of an archive's members is accepted, which saves the download."""
    pins: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The digests that a chart gives its images, by name."""


# Parallel requests.

CONCURRENT_REQUESTS = 4
Item = TypeVar("Item")
Result = TypeVar("Result")


def map_all(ask: Callable[[Item], Result], items: Sequence[Item]) -> dict[Item, Result]:
    """Map items in parallel; errors are combined to one."""
    with ThreadPoolExecutor(CONCURRENT_REQUESTS, thread_name_prefix="resolve") as pool:
        tasks = {item: pool.submit(ask, item) for item in items}
    failures = [error for task in tasks.values() if (error := task.exception()) is not None]
    for error in failures:
        if not isinstance(error, errors.KubebootError) or len(failures) == 1:
            raise error
    if failures:
        raise _combined_error([error for error in failures if isinstance(error, errors.KubebootError)])
    return {item: task.result() for item, task in tasks.items()}


def _combined_error(failures: Sequence[errors.KubebootError]) -> errors.KubebootError:
    first = next((error for error in failures if isinstance(error, errors.ConfigInvalid)), failures[0])
    missing = [
        error.artifact for error in failures if isinstance(error, http.Unavailable) and error.is_missing
    ]
    return type(first)(
        f"{len(failures)} artifacts cannot be obtained",
        hint=chosen_versions.hint_for_missing(missing) if len(missing) == len(failures) else first.hint,
        reason=first.reason,
        output="\n".join(error.message for error in failures),
    )
