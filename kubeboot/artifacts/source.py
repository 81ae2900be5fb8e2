"""A Source of one release's artifacts, from upstream or a directory."""

from __future__ import annotations

import dataclasses
import functools
import hashlib
import posixpath
import tarfile
import zlib
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Protocol, TypeVar

from kubeboot.artifacts import api, cache, oci
from kubeboot.artifacts.api import CHUNK
from kubeboot.artifacts.bundle import COMPONENT, CONTAINERD_NAME, REFERENCE_NAME
from kubeboot.artifacts.http import invalid_artifact
from kubeboot.artifacts.lock import Entry, LockData
from kubeboot.artifacts.oci import Manifest
from kubeboot.artifacts.releases import Executable, ImageRef, Release

T = TypeVar("T")

_UNKNOWN = Entry("")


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
    """A file that machines can download. `member`: the file to extract from it, if it is a gzipped tar."""

    urls: tuple[str, ...]
    sha256: str
    member: str = ""


class ReleaseSource:
    """One release in a storage. Unknown checksums are empty, and match nothing."""

    def __init__(self, release: Release, depot: Storage) -> None:
        self._wanted = release
        self.storage = depot

    def __enter__(self) -> ReleaseSource:
        return self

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

    def download_parts(self, artifact: api.Binary | api.Image) -> tuple[bytes | RemoteFile, ...]:
        """The stream of `binary` or `image` as bytes and downloads; empty if other machines cannot get it."""
        parts = (
            self._binary_places(artifact)
            if isinstance(artifact, api.Binary)
            else self._image_places(artifact)
        )
        return parts if all(isinstance(part, bytes) or part.urls for part in parts) else ()

    def _binary_places(self, artifact: api.Binary) -> tuple[bytes | RemoteFile, ...]:
        executable = self._executable(artifact)
        if executable.image:
            return ()
        entry = self.lock_data.files[executable.url]
        return (RemoteFile(self.storage.urls(executable.url), entry.sha256, executable.member),)

    def _image_places(self, artifact: api.Image) -> tuple[bytes | RemoteFile, ...]:
        image_manifest = self.manifest(artifact.name)
        entry = image_manifest.descriptor(image_annotations(ImageRef(artifact.component, artifact.name)))
        blobs = {blob.digest: blob for blob in image_manifest.blobs}

        def read(digest: str) -> Iterator[bytes | RemoteFile]:
            if digest == entry.digest:
                yield image_manifest.data
            else:
                yield RemoteFile(self.storage.blob_urls(artifact.name, blobs[digest]), blobs[digest].sha256)

        sizes = [(blob.digest, blob.size) for blob in (entry, *blobs.values())]
        return tuple(oci.layout(entry, sizes, read))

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


def extract(paths: Sequence[Path], name: str) -> Iterator[bytes]:
    """Stream a regular file from the first archive that contains it. Archives may be compressed."""
    for path in paths:
        try:
            with tarfile.open(path) as tar:  # The stream mode of Python 3.11.2 fails on some gzip headers.
                for member in tar:
                    if member.isreg() and posixpath.normpath(member.name) == name:
                        yield from _read_member(tar, member)
                        return
        except _ARCHIVE_ERRORS as error:
            cause = str(error).partition(":\n")[0]  # The other lines list each compression that was tried.
            raise invalid_artifact(f"{path} is not a readable archive: {cause}") from None
    raise invalid_artifact(
        f"{' '.join(map(str, paths))} has no file {name}", "check that this is the expected version"
    )


def _read_member(tar: tarfile.TarFile, info: tarfile.TarInfo) -> Iterator[bytes]:
    file = tar.extractfile(info)
    while file is not None and (chunk := file.read(CHUNK)):
        yield chunk


def member_checksums(paths: Sequence[Path], names: Sequence[str]) -> dict[str, Entry]:
    """Return the lock entries of files in archives."""
    return {name: _measure(extract(paths, name)) for name in names}


def _measure(data: Iterator[bytes]) -> Entry:
    checksum, size = hashlib.sha256(), 0
    for chunk in data:
        checksum.update(chunk)
        size += len(chunk)
    return Entry(checksum.hexdigest(), size)
