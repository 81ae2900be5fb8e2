"""A directory with all artifacts, as `kubeboot artifacts pull --to` writes it. A web server can serve it.

lock.yaml                               checksums and digests
dl.k8s.io/release/…/kubelet             files, by the host and path of their URL
oci-layout, index.json, blobs/sha256/…  images, as an OCI image layout
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from pathlib import Path

from kubeboot.artifacts import cache, oci, source
from kubeboot.artifacts.http import invalid_artifact
from kubeboot.artifacts.lock import Entry, LockData, UserLock
from kubeboot.artifacts.mirrors import Reference
from kubeboot.artifacts.releases import ImageRef, Release
from kubeboot.artifacts.source import ReleaseSource, image_annotations, read_manifest
from kubeboot.artifacts.upstream import missing_entries
from kubeboot.base import user_files

LOCK = "lock.yaml"
_PULL_COMPLETE = "create a complete directory with `kubeboot artifacts pull --to DIRECTORY`"


class Directory:
    """Storage in a directory. `others` is additional lock data, which must not contradict its lock file."""

    def __init__(self, root: Path, others: LockData) -> None:
        self.root = root
        self._others = others

    def close(self) -> None:
        """Do nothing: a directory has no open resources."""

    def label(self) -> str:
        return f"directory {self.root.absolute()}"

    def obtainable(self, release: Release) -> Release:
        """Return the release unchanged, because nothing is downloaded."""
        return release

    def lock_data(self, release: Release) -> LockData:
        """Return the merged lock data, completed with the checksums of files inside archives."""
        lock_data = self._others.merge(UserLock(self.root / LOCK).read())
        unlocked = [
            name for name in missing_entries(release, lock_data) if not _is_locked(name, release, lock_data)
        ]
        if unlocked:
            raise invalid_artifact(
                f"{unlocked[0]} is needed from directory {self.root}, but no lock file lists it",
                _PULL_COMPLETE,
            )
        files = {url: self._with_file_members(url, release, lock_data.files[url]) for url in release.urls()}
        images = {
            n: {release.arch: self._with_layer_members(n, release, lock_data)} for n in release.image_names()
        }
        return lock_data.merge(LockData(files, images))

    def contents(self) -> LockData:
        """Return the directory's own lock data, or the additional lock data if it has no lock file."""
        own = UserLock(self.root / LOCK).read()
        return self._others if own == LockData() else own

    def without_missing(self, release: Release, components: frozenset[str]) -> Release:
        """Return the release without the images of `components` that no lock file lists."""
        lock_data = self._others.merge(UserLock(self.root / LOCK).read())
        images = (
            image
            for image in release.images
            if image.component not in components or lock_data.image(image.name, release.arch)
        )
        return dataclasses.replace(release, images=tuple(images))

    def urls(self, url: str) -> tuple[str, ...]:
        """Return no URLs, because other machines cannot download from this directory."""
        return ()

    def blob_urls(self, name: str, blob: oci.Descriptor) -> tuple[str, ...]:
        """Return no URLs, because other machines cannot download from this directory."""
        return ()

    def _with_file_members(self, url: str, release: Release, entry: Entry) -> Entry:
        if all(name in entry.members for name in release.members(url)):
            return entry
        return dataclasses.replace(
            entry, members=source.member_checksums((self._verified_file(url, entry),), release.members(url))
        )

    def _with_layer_members(self, name: str, release: Release, lock_data: LockData) -> Entry:
        entry = lock_data.images[name][release.arch]
        if all(member in entry.members for member in release.members(name)):
            return entry
        layers = tuple(self.blob(name, layer) for layer in reversed(read_manifest(self, name, entry).layers))
        return dataclasses.replace(entry, members=source.member_checksums(layers, release.members(name)))

    def _verified_file(self, url: str, entry: Entry) -> Path:
        path = self.file(url, entry)
        _read_all(cache.read_verified(path, entry.sha256))
        return path

    def file(self, url: str, entry: Entry) -> Path:
        return self._require_file(self.root / relative_path(url))

    def blob(self, name: str, blob: oci.Descriptor) -> Path:
        return self._require_file(self.root / oci.blob_name(blob.digest))

    def _require_file(self, path: Path) -> Path:
        if not path.is_file():
            raise invalid_artifact(f"{path} is missing", _PULL_COMPLETE)
        return path

    def verify(self, release: Release, lock_data: LockData) -> None:
        """Verify all files."""
        for url in release.urls():
            self._verified_file(url, lock_data.files[url])
        for name in release.image_names():
            for blob in read_manifest(self, name, lock_data.images[name][release.arch]).blobs:
                _read_all(cache.read_verified(self.blob(name, blob), blob.sha256))


def _is_locked(name: str, release: Release, lock_data: LockData) -> bool:
    return name in lock_data.files or lock_data.image(name, release.arch) is not None


def _read_all(chunks: Iterator[bytes]) -> None:
    for _ in chunks:
        pass


def relative_path(url: str) -> str:
    """Return the path of a file in the directory, which is its URL without the scheme."""
    return url.partition("://")[2]


def copy_release(root: Path, stock: ReleaseSource) -> None:
    """Copy a verified release to a directory. Files that are already identical are kept."""
    release, lock_data = stock.release, stock.lock_data
    try:
        for url in release.urls():
            entry = lock_data.files[url]
            _copy_verified(stock.storage.file(url, entry), root / relative_path(url), entry.sha256)
        for name in release.image_names():
            _copy_image(root, stock, name)
        merged = UserLock(root / LOCK).add(release_lock(release, lock_data))
        user_files.replace(root / oci.LAYOUT_NAME, oci.LAYOUT)
        user_files.replace(root / oci.INDEX_NAME, oci.index(tuple(_index_entries(root, merged))))
    except OSError as error:
        raise invalid_artifact(f"{error.filename or root} cannot be written: {error.strerror}") from None


def _copy_image(root: Path, stock: ReleaseSource, name: str) -> None:
    image_manifest = stock.manifest(name)
    for blob in (image_manifest.descriptor({}), *image_manifest.blobs):
        source, target = stock.storage.blob(name, blob), root / oci.blob_name(blob.digest)
        _copy_verified(source, target, blob.sha256)


def release_lock(release: Release, lock_data: LockData) -> LockData:
    """Return only the lock data that belongs to this release."""
    files = {url: lock_data.files[url] for url in release.urls()}
    return LockData(
        files, {name: {release.arch: lock_data.images[name][release.arch]} for name in release.image_names()}
    )


def _index_entries(root: Path, lock_data: LockData) -> Iterator[oci.Descriptor]:
    storage = Directory(root, LockData())
    for name, archs in sorted(lock_data.images.items()):
        for entry in archs.values():
            component = Reference.parse(name).repository.rpartition("/")[2]
            yield read_manifest(storage, name, entry).descriptor(image_annotations(ImageRef(component, name)))


def _copy_verified(source: Path, target: Path, sha256: str) -> None:
    if (
        target.is_file()
        and target.stat().st_size == source.stat().st_size
        and cache.file_sha256(target) == sha256
    ):
        return
    target.parent.mkdir(parents=True, exist_ok=True)
    with user_files.replacing(target) as file:
        for chunk in cache.read_verified(source, sha256):
            file.write(chunk)
