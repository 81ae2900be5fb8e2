"""A Source of one release's artifacts, from upstream or a directory."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import hashlib
import posixpath
import tarfile
import threading
import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Protocol, TypeVar, runtime_checkable

from kubeboot.artifacts import api, cache, oci
from kubeboot.artifacts.api import CHUNK
from kubeboot.artifacts.bundle import COMPONENT, CONTAINERD_NAME, REFERENCE_NAME
from kubeboot.artifacts.http import Unavailable, invalid_artifact
from kubeboot.artifacts.lock import Entry, LockData
from kubeboot.artifacts.oci import Manifest
from kubeboot.artifacts.releases import Executable, ImageRef, Release
from kubeboot.base import unknown
from kubeboot.base.tar_headers import CheckedHeader

T = TypeVar("T")

_UNKNOWN = Entry("")
_CONCURRENT_LOOKUPS = 4


class Storage(Protocol):
    """The storage of a release's files: upstream with its cache, or a directory."""

    def label(self) -> str:
        """Return a description for identities."""
        ...

    def obtainable(self, release: Release) -> Release:
        """Return the release without the optional binaries that cannot be downloaded."""
        ...

    def lock_data(self, release: Release) -> LockData:
        """Return the checksums and digests of the release; a dry run leaves unknown ones out."""
        ...

    def file(self, url: str, entry: Entry) -> Path:
        """Return the local path of a file, downloaded if necessary."""
        ...

    def blob(self, name: str, blob: oci.Descriptor) -> Path:
        """Return the local path of a manifest, config or layer, downloaded if necessary."""
        ...

    def urls(self, url: str) -> tuple[str, ...]:
        """Return the URLs where other machines can download a file; none for a local directory."""
        ...

    def blob_urls(self, name: str, blob: oci.Descriptor) -> tuple[str, ...]:
        """Return the URLs where other machines can download a blob without a login."""
        ...

    def verify(self, release: Release, lock_data: LockData) -> None:
        """Download what is missing, and verify everything."""
        ...

    def close(self) -> None:
        """Close connections."""
        ...


@dataclasses.dataclass(frozen=True)
class RemoteFile:
    """A file and its public URLs, if it has any. `size` is 0 if it is unknown."""

    urls: tuple[str, ...]
    sha256: str
    size: int = 0
    problem: str = ""
    """Why the search for its URLs has failed."""


@dataclasses.dataclass(frozen=True)
class Places:
    """How a machine can download an artifact: as the concatenation of `parts`, or as their `member`."""

    parts: tuple[bytes | RemoteFile, ...]
    member: str = ""
    members: tuple[str, ...] = ()
    """All members that are used from the same archives. A later archive takes precedence."""

    @property
    def files(self) -> tuple[RemoteFile, ...]:
        return tuple(part for part in self.parts if isinstance(part, RemoteFile))


Inspect = Callable[[str, Places], Mapping[str, Entry]]
"""Asks a machine for the members of the archives with this name. The result is empty if it cannot tell."""


@runtime_checkable
class Published(Protocol):
    """A source whose artifacts other machines can download."""

    def places(self, artifact: api.Binary | api.Image) -> Places: ...
    def fetch(self, artifact: api.Binary | api.Image) -> int: ...


class ReleaseSource(contextlib.AbstractContextManager["ReleaseSource"]):
    """One release in a storage. Unknown checksums are empty, and match nothing."""

    def __init__(self, release: Release, depot: Storage) -> None:
        self._wanted = release
        self.storage = depot
        self._fetched: set[str] = set()
        self._fetch_locks: dict[str, threading.Lock] = {}
        self._sizes_lock = threading.Lock()

    def __exit__(self, *_: object) -> None:
        self.storage.close()

    @functools.cached_property
    def release(self) -> Release:
        """The artifacts that this source provides."""
        return self.storage.obtainable(self._wanted)

    @functools.cached_property
    def lock_data(self) -> LockData:
        """The checksums and digests of the release."""
        return self.storage.lock_data(self.release)

    def only(self, components: frozenset[str]) -> ReleaseSource:
        """Return a source with only the images of these components."""
        images = tuple(image for image in self._wanted.images if image.component in components)
        return ReleaseSource(dataclasses.replace(self._wanted, executables=(), images=images), self.storage)

    def with_images(self, is_wanted: Callable[[str], bool]) -> ReleaseSource:
        """Return all binaries, and the images of the components that are wanted."""
        images = tuple(image for image in self._wanted.images if is_wanted(image.component))
        return ReleaseSource(dataclasses.replace(self._wanted, images=images), self.storage)

    def with_tools(self, tools: tuple[Executable, ...]) -> ReleaseSource:
        """Return a source that also has these files, which no machine gets."""
        executables = (*self._wanted.executables, *tools)
        return ReleaseSource(dataclasses.replace(self._wanted, executables=executables), self.storage)

    def catalog(self) -> api.Catalog:
        """Return the catalog, from the lock data."""
        release = self.release
        images = tuple(
            api.Image(picture.component, picture.name, entry.digest if entry.sha256 else "", entry.size)
            for picture, entry in ((image, self._image(image.name)) for image in release.images)
        )
        return api.Catalog(
            release.kubernetes_version, release.arch, tuple(map(self._binary, release.executables)), images
        )

    def _image(self, name: str) -> Entry:
        return self.lock_data.image(name, self.release.arch) or _UNKNOWN

    def _binary(self, executable: Executable) -> api.Binary:
        entry = locked_executable(executable, self.release.arch, self.lock_data) or _UNKNOWN
        return api.Binary(executable.name, executable.version, entry.sha256, entry.size, executable.path)

    def binary(self, binary: api.Binary) -> Iterator[bytes]:
        """Return the content of one binary."""
        executable = self._executable(binary)
        if executable.image:
            data = extract(self._layers(executable.image), executable.member)
            return cache.verified(data, binary.sha256, f"{executable.member} in {executable.image}")
        path = self.storage.file(executable.url, self.lock_data.files[executable.url])
        if executable.member:
            data = extract((path,), executable.member)
            return cache.verified(data, binary.sha256, f"{executable.member} in {path}")
        return cache.read_verified(path, binary.sha256)

    def _executable(self, binary: api.Binary) -> Executable:
        for executable in self.release.executables:
            if executable.name == binary.name:
                return executable
        raise invalid_artifact(
            f"the cluster uses {binary.name} {binary.version}, but the source of binaries does not have it",
            "add it to your mirror, directory or lock file; `kubeboot artifacts pull` downloads it",
        )

    def _layers(self, name: str) -> tuple[Path, ...]:
        """Return the paths of an image's layers, the last one first."""
        manifest = self.manifest(name)
        return tuple(self.storage.blob(name, layer) for layer in reversed(manifest.layers))

    def manifest(self, name: str) -> Manifest:
        """Return an image's manifest, verified by the lock data."""
        return read_manifest(self.storage, name, self._image(name))

    def image(self, image: api.Image) -> Iterator[bytes]:
        """Return one image as an OCI image layout in a tar."""
        return self._layout(image, lambda blob, path: cache.read_verified(path, blob.sha256))

    def image_parts(self, image: api.Image) -> tuple[bytes | oci.FilePart, ...]:
        """Return the stream of `image`, as bytes and as files."""
        return tuple(self._layout(image, lambda blob, path: iter(((str(path.absolute()), 0, blob.size),))))

    def _layout(
        self, image: api.Image, read: Callable[[oci.Descriptor, Path], Iterator[T]]
    ) -> Iterator[bytes | T]:
        image_manifest = self.manifest(image.name)
        entry = image_manifest.descriptor(image_annotations(ImageRef(image.component, image.name)))
        blobs = {descriptor.digest: descriptor for descriptor in (entry, *image_manifest.blobs)}
        return oci.layout(
            entry,
            [(descriptor.digest, descriptor.size) for descriptor in blobs.values()],
            lambda digest: read(blobs[digest], self.storage.blob(image.name, blobs[digest])),
        )

    def places(self, artifact: api.Binary | api.Image) -> Places:
        """Return the stream of `binary` or `image` as downloads, without downloading it."""
        if isinstance(artifact, api.Image):
            return self._image_places(artifact)
        executable = self._executable(artifact)
        if executable.image:
            files = remote_blobs(self.storage, executable.image, self.manifest(executable.image).layers)
        else:
            entry = self.lock_data.files[executable.url]
            files = (RemoteFile(self.storage.urls(executable.url), entry.sha256, entry.size),)
        return Places(files, executable.member, self.release.members(executable.image or executable.url))

    def _image_places(self, image: api.Image) -> Places:
        manifest = self.manifest(image.name)
        entry = manifest.descriptor(image_annotations(ImageRef(image.component, image.name)))
        content: dict[str, bytes | RemoteFile] = {entry.digest: manifest.data}
        content |= {
            f"sha256:{file.sha256}": file for file in remote_blobs(self.storage, image.name, manifest.blobs)
        }
        sizes = [(blob.digest, blob.size) for blob in (entry, *manifest.blobs)]
        return Places(tuple(oci.layout(entry, sizes, lambda digest: iter((content[digest],)))))

    def fetch(self, artifact: api.Binary | api.Image) -> int:
        """Download and verify only this artifact, once for all machines. Return its size."""
        if isinstance(artifact, api.Image):
            self._fetch_once(artifact.name, (), (ImageRef(artifact.component, artifact.name),))
            return self.manifest(artifact.name).size
        executable = self._executable(artifact)
        self._fetch_once(executable.image or executable.url, (executable,), ())
        if not self._binary(executable).size:  # the download has added it to the lock file
            with self._sizes_lock:
                self.lock_data = self.storage.lock_data(self.release)
        return self._binary(executable).size

    def _fetch_once(
        self, key: str, executables: tuple[Executable, ...], images: tuple[ImageRef, ...]
    ) -> None:
        with self._fetch_locks.setdefault(key, threading.Lock()):
            if key not in self._fetched:
                part = dataclasses.replace(self.release, executables=executables, images=images)
                self.storage.verify(part, self.lock_data)
                self._fetched.add(key)

    def identity(self) -> str:
        """Return a string that changes whenever the storage, a checksum or a digest changes."""
        catalog = self.catalog()
        checksums = [binary.sha256 for binary in catalog.binaries] + [
            image.digest for image in catalog.images
        ]
        return f"{self.storage.label()}:{hashlib.sha256(' '.join(checksums).encode()).hexdigest()}"

    def verify(self) -> None:
        """Download all artifacts and verify them."""
        self.storage.verify(self.release, self.lock_data)


def remote_blobs(storage: Storage, name: str, blobs: Sequence[oci.Descriptor]) -> tuple[RemoteFile, ...]:
    """Return where other machines can download these blobs of an image."""

    def locate(blob: oci.Descriptor) -> RemoteFile:
        urls = unknown.attempt(lambda: storage.blob_urls(name, blob), Unavailable)
        if isinstance(urls, unknown.Unknown):
            return RemoteFile((), blob.sha256, blob.size, urls.why)
        return RemoteFile(urls, blob.sha256, blob.size)

    with ThreadPoolExecutor(_CONCURRENT_LOOKUPS, thread_name_prefix="locate") as pool:
        return tuple(pool.map(locate, blobs))


def locked_executable(executable: Executable, arch: str, lock_data: LockData) -> Entry | None:
    """Return the lock entry of a binary itself, also when it is in an archive or an image."""
    entry = (
        lock_data.image(executable.image, arch) if executable.image else lock_data.files.get(executable.url)
    )
    return entry.members.get(executable.member) if entry and executable.member else entry


def read_manifest(storage: Storage, name: str, entry: Entry) -> Manifest:
    """Read an image's manifest from a storage."""
    path = storage.blob(name, oci.Descriptor(oci.MANIFEST, entry.digest, 0))
    data = b"".join(cache.read_verified(path, entry.sha256))
    try:
        return oci.parse_manifest(data)
    except ValueError as error:
        raise invalid_artifact(f"{path}, the manifest of {name}: {error}") from None


def image_annotations(picture: ImageRef) -> dict[str, str]:
    """Return an image's annotations in the index of a layout."""
    return {COMPONENT: picture.component, REFERENCE_NAME: picture.name, CONTAINERD_NAME: picture.name}


# Files in archives and image layers.

_ARCHIVE_ERRORS = (tarfile.TarError, EOFError, zlib.error, OSError)
_REPEAT = "run the same command again; if that fails too, download the file again"


def extract(paths: Sequence[Path], name: str) -> Iterator[bytes]:
    """Stream a regular file from the first archive that contains it. Archives may be compressed."""
    return (chunk for _, chunk in _extract_all(paths, (name,)))


def _extract_all(
    paths: Sequence[Path], names: Sequence[str], *, to_end: bool = False
) -> Iterator[tuple[str, bytes]]:
    """Yield the chunks of several files with their names, and decompress each archive only once.

    Only the checksum at the end of a compressed archive shows that it was read correctly. It is compared
    before a file counts as absent, and always with `to_end`.
    """
    missing = set(names)
    for path in paths:
        try:
            # The stream mode of Python 3.11.2 fails on some gzip headers.
            with tarfile.open(path, tarinfo=CheckedHeader) as tar:
                for member in tar:
                    if member.isreg() and (name := posixpath.normpath(member.name)) in missing:
                        yield from ((name, chunk) for chunk in _read_member(tar, member))
                        missing.remove(name)
                    if not missing:
                        break
                while (missing or to_end) and tar.fileobj.read(CHUNK):
                    pass
        except _ARCHIVE_ERRORS as error:
            cause = str(error).partition(":\n")[0]  # The other lines list each compression that was tried.
            raise invalid_artifact(f"{path} is not a readable archive: {cause}", _REPEAT) from None
        if not missing:
            return
    raise invalid_artifact(
        f"{' '.join(map(str, paths))} has no file {min(missing)}", "check that this is the expected version"
    )


def _read_member(tar: tarfile.TarFile, info: tarfile.TarInfo) -> Iterator[bytes]:
    file = tar.extractfile(info)
    while file is not None and (chunk := file.read(CHUNK)):
        yield chunk


def member_checksums(paths: Sequence[Path], names: Sequence[str]) -> dict[str, Entry]:
    """Return the lock entries of files in archives."""
    checksums, sizes = {name: hashlib.sha256() for name in names}, dict.fromkeys(names, 0)
    for name, chunk in _extract_all(paths, names, to_end=True):
        checksums[name].update(chunk)
        sizes[name] += len(chunk)
    return {name: Entry(checksums[name].hexdigest(), sizes[name]) for name in names}
