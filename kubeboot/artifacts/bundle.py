"""The bundle reader. A bundle is an uncompressed tar file with all artifacts, and also an OCI image layout.

    oci-layout                the version of the layout
    index.json                the images' manifests, and an artifact manifest that lists the binaries;
                              with Cilium, another one lists its chart and Helm
    index.json.sha256         the checksum of index.json; blobs are named by their own checksums
    blobs/sha256/<hex> …      sorted by name, without duplicates

A bundle can hold several Kubernetes versions for an upgrade; shared blobs are stored only once. Nothing is
unpacked: members are read at their offsets. The same contents always give the same bytes, so the reader can
reject a file that differs in any byte.
"""

from __future__ import annotations

import functools
import hashlib
import json
import stat
import tarfile
from collections.abc import Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import IO, Any

from kubeboot.artifacts import api, oci
from kubeboot.artifacts.api import CHUNK
from kubeboot.base import errors
from kubeboot.base.tar_headers import CheckedHeader

FORMAT = "1"
FORMAT_OF_SEVERAL = "2"
"""The format of bundles with more than one Kubernetes version."""

REFERENCE_NAME = "org.opencontainers.image.ref.name"
CONTAINERD_NAME = "io.containerd.image.name"
TITLE = "org.opencontainers.image.title"
VERSION = "org.opencontainers.image.version"
COMPONENT = "kubeboot.io/component"
INSTALL_PATH = "kubeboot.io/install-path"
MODE = "kubeboot.io/mode"
KUBERNETES_VERSION = "kubeboot.io/kubernetes-version"
ARCH = "kubeboot.io/arch"
BUNDLE_FORMAT = "kubeboot.io/bundle-format"

_UNREADABLE = (KeyError, TypeError, ValueError, AttributeError)
_VERIFIERS = 4
"""The number of members that are verified in parallel. One core hashes about a gigabyte per second."""


class Bundle:
    """A bundle on this machine. All methods may raise ConfigInvalid (KB_ARTIFACT).

    `version` is the Kubernetes version that the catalog describes; the default is the bundle's first one.
    """

    def __init__(self, path: Path, version: str = "") -> None:
        self.path = path
        self._version = version
        self._reader = BundleReader(path)

    def versions(self) -> tuple[str, ...]:
        """Return the Kubernetes versions in the bundle."""
        self.catalog()  # reports an invalid file with a specific error
        return tuple(self._index["annotations"][KUBERNETES_VERSION].split())

    def contents_id(self) -> str:
        """Return an identifier of the contents, which does not depend on the selected Kubernetes version."""
        catalogs = [Bundle(self.path, version).catalog() for version in self.versions()]
        text = repr(catalogs[0] if len(catalogs) == 1 else catalogs)
        text += "".join(map(repr, self.tools()))  # they move the offsets of other blobs
        return hashlib.sha256(text.encode()).hexdigest()[:16]

    def catalog(self) -> api.Catalog:
        """Return the contents according to the verified index and manifests. Blobs are not read."""
        return self._catalog

    def tools(self) -> tuple[api.Binary, ...]:
        """Return the files that are used only where kubeboot runs. They belong to no catalog."""
        try:
            with self._reader.open() as file:
                return self._binaries(file, self._entries, oci.TOOLS)
        except _UNREADABLE as error:
            raise self._reader.error(f"an entry is unreadable: {error}") from None

    def binary(self, binary: api.Binary) -> Iterator[bytes]:
        """Stream the content of one binary."""
        with self._reader.open() as file:
            yield from self._reader.blob(file, f"sha256:{binary.sha256}")

    def image(self, image: api.Image) -> Iterator[bytes]:
        """Stream one image as a tar file in the OCI image layout."""
        entry = self._image_entry(image)
        with self._reader.open() as file:
            yield from oci.layout(
                entry, self._blob_sizes(file, entry), functools.partial(self._reader.blob, file)
            )

    def segments(self, artifact: api.Binary | api.Image) -> tuple[bytes | tuple[int, int], ...]:
        """Describe an artifact's stream as literal bytes and (offset, size) ranges of the bundle file."""
        if isinstance(artifact, api.Binary):
            return (self._reader.member(oci.blob_name(f"sha256:{artifact.sha256}")),)
        entry = self._image_entry(artifact)
        with self._reader.open() as file:
            blobs = self._blob_sizes(file, entry)
        return tuple(
            oci.layout(entry, blobs, lambda digest: iter((self._reader.member(oci.blob_name(digest)),)))
        )

    def image_parts(self, image: api.Image) -> tuple[bytes | oci.FilePart, ...]:
        """Describe an image's stream as literal bytes and ranges that include the bundle's path."""
        path = str(self.path.absolute())
        return tuple(part if isinstance(part, bytes) else (path, *part) for part in self.segments(image))

    def manifests(self) -> tuple[oci.Descriptor, ...]:
        """Return the manifests of all images, and the manifest that lists the binaries."""
        return self._entries

    def config_and_layers(self, entry: oci.Descriptor) -> tuple[oci.Descriptor, ...]:
        """Return the config and the layers of a manifest."""
        with self._reader.open() as file:
            return self._contents(file, entry)

    def blob(self, digest: str) -> Iterator[bytes]:
        """Stream the content of one blob."""
        with self._reader.open() as file:
            yield from self._reader.blob(file, digest)

    def identity(self) -> str:
        """Return the file's path, size and modification time as one string."""
        return self._reader.identity()

    def require_head(self, head: bytes) -> None:
        """Require that the index is the one in `head`, the first bytes of data with a verified signature.

        The index is read only once, and everything else is verified against its digests. So a file that is
        replaced after its signature was verified is not used.
        """
        if not head.startswith(self._index_data, _INDEX_OFFSET):
            raise self._reader.error("its index is not the one that was signed")

    def verify(self) -> None:
        """Read the whole file and verify that every byte is exactly as kubeboot writes it."""
        with self._reader.open() as file:
            digests = self._reachable(file)
            names = [oci.LAYOUT_NAME, oci.INDEX_NAME, oci.CHECKSUM_NAME, *sorted(map(oci.blob_name, digests))]
            for name in sorted(set(self._reader.members) ^ set(names)):
                raise self._reader.error(
                    f"{name} is {'unexpected' if name in self._reader.members else 'missing'}"
                )
            file.seek(self._reader.require_order(names))
            if file.read(len(oci.END) + 1) != oci.END:
                raise self._reader.error("the end of the file is damaged")
        with ThreadPoolExecutor(_VERIFIERS) as pool:
            for _ in pool.map(self._reader.verify, names):
                pass

    def _reachable(self, file: IO[bytes]) -> set[str]:
        entries = self._entries
        return {entry.digest for entry in entries}.union(
            *({blob.digest for blob in self._contents(file, entry)} for entry in entries)
        )

    @functools.cached_property
    def _index_data(self) -> bytes:
        with self._reader.open() as file:
            data, checksum_line = (
                self._reader.document(file, name) for name in (oci.INDEX_NAME, oci.CHECKSUM_NAME)
            )
        if checksum_line != sum_line(data):
            raise self._reader.error(f"{oci.INDEX_NAME} does not match its checksum")
        return data

    @functools.cached_property
    def _index(self) -> Mapping[str, Any]:
        return self._reader.parse(oci.INDEX_NAME, self._index_data)

    @functools.cached_property
    def _entries(self) -> tuple[oci.Descriptor, ...]:
        try:
            entries = tuple(oci.Descriptor.parse(manifest) for manifest in self._index["manifests"])
            if self._index["annotations"][BUNDLE_FORMAT] not in (FORMAT, FORMAT_OF_SEVERAL):
                raise ValueError("the format is from a different version of kubeboot")
        except _UNREADABLE as error:
            raise self._reader.error(f"{oci.INDEX_NAME}: {error}") from None
        return entries

    @functools.cached_property
    def _catalog(self) -> api.Catalog:
        try:
            annotations = self._index["annotations"]
            version = self._version or annotations[KUBERNETES_VERSION].split()[0]
            entries = [entry for entry in self._entries if _belongs_to(entry, version)]
            with self._reader.open() as file:
                images = (self._image(file, manifest) for manifest in entries if not manifest.artifact_type)
                binaries = self._binaries(file, entries, oci.BINARIES)
                return api.Catalog(version, annotations[ARCH], binaries, tuple(images))
        except _UNREADABLE as error:
            raise self._reader.error(f"an entry is unreadable: {error}") from None

    def _binaries(
        self, file: IO[bytes], entries: Iterable[oci.Descriptor], kind: str
    ) -> tuple[api.Binary, ...]:
        manifests = (entry for entry in entries if entry.artifact_type == kind)
        return tuple(_binary(layer) for entry in manifests for layer in self._contents(file, entry)[1:])

    def _image(self, file: IO[bytes], entry: oci.Descriptor) -> api.Image:
        size = entry.size + sum(blob.size for blob in self._contents(file, entry))
        return api.Image(entry.annotations[COMPONENT], entry.annotations[CONTAINERD_NAME], entry.digest, size)

    def _image_entry(self, image: api.Image) -> oci.Descriptor:
        for entry in self._entries:
            if entry.digest == image.digest and entry.annotations.get(CONTAINERD_NAME) == image.name:
                return entry
        raise self._reader.error(f"the image {image.name} with digest {image.digest} is missing")

    def _blob_sizes(self, file: IO[bytes], entry: oci.Descriptor) -> list[tuple[str, int]]:
        """Return the digest and size of an image's manifest, config and layers."""
        digests = {entry.digest} | {blob.digest for blob in self._contents(file, entry)}
        return [(digest, self._reader.member(oci.blob_name(digest))[1]) for digest in digests]

    def _contents(self, file: IO[bytes], entry: oci.Descriptor) -> tuple[oci.Descriptor, ...]:
        """Return the config and the layers of a manifest, after checking their sizes against the file."""
        name = oci.blob_name(entry.digest)
        data = self._reader.document(file, name)
        if oci.digest(data) != entry.digest:
            raise self._reader.error(f"{name} is damaged")
        manifest = self._reader.parse(name, data)
        try:
            descriptors = tuple(
                oci.Descriptor.parse(descriptor) for descriptor in (manifest["config"], *manifest["layers"])
            )
        except _UNREADABLE as error:
            raise self._reader.error(f"{name}: {error}") from None
        for descriptor in descriptors:
            if self._reader.member(oci.blob_name(descriptor.digest))[1] != descriptor.size:
                raise self._reader.error(f"{oci.blob_name(descriptor.digest)} has the wrong size")
        return descriptors


def _belongs_to(entry: oci.Descriptor, version: str) -> bool:
    """Return whether an entry belongs to this Kubernetes version. Unannotated entries belong to all."""
    return version in entry.annotations.get(KUBERNETES_VERSION, version).split()


def _binary(layer: oci.Descriptor) -> api.Binary:
    annotations = layer.annotations
    return api.Binary(
        annotations[TITLE], annotations[VERSION], layer.sha256, layer.size, annotations[INSTALL_PATH]
    )


def sum_line(index: bytes) -> bytes:
    """Return the content of index.json.sha256, in the format of sha256sum."""
    return f"{hashlib.sha256(index).hexdigest()}  {oci.INDEX_NAME}\n".encode()


# The tar file: members are read at their offsets, and their checksums verified.

MAX_DOCUMENT_SIZE = 8 << 20
_INDEX_OFFSET = 3 * oci.BLOCK
"""The index follows the header and the content of oci-layout, and its own header."""
HEAD_SIZE = _INDEX_OFFSET + MAX_DOCUMENT_SIZE
"""The number of bytes at the start of a bundle that are certain to include its index."""


class BundleReader:
    """A tar file of blobs. All methods may raise ConfigInvalid (KB_ARTIFACT)."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def identity(self) -> str:
        """Return the file's path, size and modification time as one string."""
        try:
            status = self.path.stat()
        except OSError as error:
            raise self.error(f"the file cannot be read: {error.strerror}") from None
        return f"{self.path.absolute()}:{status.st_size}:{status.st_mtime_ns}"

    def open(self) -> IO[bytes]:
        """Open the file for reading. Only a regular file is accepted, because opening a pipe may block."""
        try:
            if stat.S_ISREG(self.path.stat().st_mode):
                return self.path.open("rb")
        except (OSError, ValueError) as error:
            why = getattr(error, "strerror", None) or str(error)
            raise self.error(f"the file cannot be read: {why}") from None
        raise self.error("the path is not a regular file")

    @functools.cached_property
    def members(self) -> Mapping[str, tuple[int, int]]:
        """Return the offset and size of each member, from the tar headers."""
        try:
            with self.open() as file, tarfile.open(fileobj=file, mode="r:", tarinfo=CheckedHeader) as tar:
                return _unique(
                    (member.name, (member.offset_data, member.size)) for member in tar if member.isreg()
                )
        except (tarfile.TarError, ValueError, OSError) as error:
            raise self.error(f"the file is not a bundle: {error}") from None

    def member(self, name: str) -> tuple[int, int]:
        """Return the offset and size of one member."""
        if name not in self.members:
            raise self.error(f"{name} is missing")
        return self.members[name]

    def document(self, file: IO[bytes], name: str) -> bytes:
        """Return the content of a small member without verifying it."""
        offset, size = self.member(name)
        if size > MAX_DOCUMENT_SIZE:
            raise self.error(f"{name} is too large")
        file.seek(offset)
        return file.read(size)

    def blob(self, file: IO[bytes], digest: str) -> Iterator[bytes]:
        """Stream a blob. The last chunk is yielded only after the checksum is verified."""
        offset, remaining = self.member(oci.blob_name(digest))
        file.seek(offset)
        checksum, previous = hashlib.sha256(), b""
        while remaining and (chunk := file.read(min(CHUNK, remaining))):
            if previous:
                yield previous
            checksum.update(chunk)
            previous, remaining = chunk, remaining - len(chunk)
        if remaining or f"sha256:{checksum.hexdigest()}" != digest:
            raise self.error(f"{oci.blob_name(digest)} is damaged")
        yield previous

    def parse(self, name: str, data: bytes) -> Mapping[str, Any]:
        """Parse a member that is a JSON object."""
        try:
            body = json.loads(data)
        except ValueError as error:
            raise self.error(f"{name}: {error}") from None
        if not isinstance(body, dict):
            raise self.error(f"{name} is not a JSON object")
        return body

    def require_order(self, names: Iterable[str]) -> int:
        """Require that the members are in this order, without gaps. Return the offset after the last one."""
        end = 0
        for name in names:
            offset, size = self.member(name)
            if offset != end + oci.BLOCK:
                raise self.error(f"the header of {name} is damaged")
            end = offset + size + -size % oci.BLOCK
        return end

    def verify(self, name: str) -> None:
        """Verify that a member, with its header and padding, is exactly as kubeboot writes it."""
        offset, size = self.member(name)
        with self.open() as file:
            file.seek(offset - oci.BLOCK)
            if file.read(oci.BLOCK) != oci.header(name, size):
                raise self.error(f"the header of {name} is damaged")
            if name == oci.LAYOUT_NAME and (size != len(oci.LAYOUT) or file.read(size) != oci.LAYOUT):
                raise self.error(f"{name} is damaged")
            if name.startswith("blobs/"):  # the index and its checksum were verified when they were read
                for _ in self.blob(file, name.removeprefix("blobs/").replace("/", ":")):
                    pass
            file.seek(offset + size)
            if file.read(-size % oci.BLOCK) != oci.padding(size):
                raise self.error(f"the padding after {name} is damaged")

    def error(self, why: str) -> errors.ConfigInvalid:
        """Return the error for an invalid bundle."""
        hint = "copy or create the bundle again, and check its path"
        return errors.ConfigInvalid(f"bundle {self.path}: {why}", hint=hint, reason="KB_ARTIFACT")


def _unique(items: Iterator[tuple[str, tuple[int, int]]]) -> Mapping[str, tuple[int, int]]:
    members: dict[str, tuple[int, int]] = {}
    for name, member in items:
        if name in members:
            raise ValueError(f"{name} is listed twice")
        members[name] = member
    return members
