"""The bundle writer. The same contents always give the same bytes, and the file is replaced atomically."""

from __future__ import annotations

import contextlib
import dataclasses
import hashlib
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import IO

from kubeboot.artifacts import api, bundle, oci
from kubeboot.artifacts.cache import read_chunks
from kubeboot.artifacts.source import ReleaseSource
from kubeboot.base import errors, user_files


@dataclasses.dataclass(frozen=True)
class Blob:
    """Content with its digest ("sha256:…"), in memory or in a file."""

    digest: str
    size: int
    source: Path | bytes = dataclasses.field(repr=False)

    @classmethod
    def of(cls, source: Path | bytes) -> Blob:
        """Create a blob from bytes or a file, and compute its digest."""
        if isinstance(source, bytes):
            return cls(oci.digest(source), len(source), source)
        with source.open("rb") as file:
            return cls(
                "sha256:" + hashlib.file_digest(file, "sha256").hexdigest(), source.stat().st_size, source
            )

    def chunks(self) -> Iterator[bytes]:
        """Stream the content. Raise ConfigInvalid at the end if it no longer matches the digest."""
        checksum = hashlib.sha256()
        for chunk in read_chunks(self.source):
            checksum.update(chunk)
            yield chunk
        if f"sha256:{checksum.hexdigest()}" != self.digest:
            raise errors.ConfigInvalid(f"{self.source!r} changed while it was read", reason="KB_ARTIFACT")

    def descriptor(self, media_type: str, annotations: Mapping[str, str] | None = None) -> oci.Descriptor:
        return oci.Descriptor(media_type, self.digest, self.size, annotations or {})


@dataclasses.dataclass(frozen=True)
class Image:
    """An image to pack: component, full name, config and layers.

    Without a `manifest`, which describes them, the layers must be uncompressed.
    """

    component: str
    name: str
    config: Blob
    layers: tuple[Blob, ...]
    manifest: Blob | None = None
    media_type: str = oci.MANIFEST


@dataclasses.dataclass(frozen=True)
class Binary:
    """A binary to pack, and the path where it is installed. One without a path is a tool: see tools.py."""

    name: str
    version: str
    path: str
    content: Blob
    mode: int = 0o755


@dataclasses.dataclass(frozen=True)
class Contents:
    """The contents of a bundle."""

    kubernetes_version: str
    arch: str
    images: tuple[Image, ...]
    binaries: tuple[Binary, ...]


@contextlib.contextmanager
def collect(stock: ReleaseSource) -> Iterator[Contents]:
    """Collect a bundle's contents from a verified release. The files exist until the context exits."""
    catalog = stock.catalog()
    with tempfile.TemporaryDirectory(prefix="kubeboot-") as directory:
        binaries = tuple(_save_binary(stock, binary, Path(directory)) for binary in catalog.binaries)
        images = tuple(_collect_image(stock, image) for image in catalog.images)
        yield Contents(catalog.kubernetes_version, catalog.arch, images, binaries)


def _save_binary(stock: ReleaseSource, binary: api.Binary, directory: Path) -> Binary:
    path = directory / binary.name
    with path.open("wb") as file:
        for chunk in stock.binary(binary):
            file.write(chunk)
    return Binary(binary.name, binary.version, binary.path, Blob.of(path))


def _collect_image(stock: ReleaseSource, image: api.Image) -> Image:
    manifest = stock.manifest(image.name)
    config, *layers = (
        Blob(descriptor.digest, descriptor.size, stock.storage.blob(image.name, descriptor))
        for descriptor in (manifest.config, *manifest.layers)
    )
    manifest_blob = Blob.of(manifest.data)
    return Image(image.component, image.name, config, tuple(layers), manifest_blob, manifest.media_type)


def write(path: Path, *contents: Contents) -> str:
    """Write a bundle and return its SHA-256 in hex. An existing file is replaced atomically.

    A bundle with the contents of several Kubernetes versions can be used for each of them.
    """
    path.parent.mkdir(parents=True, exist_ok=True)
    with user_files.replacing(path) as file:
        return _write_members(file, contents)


def _write_members(file: IO[bytes], contents: Sequence[Contents]) -> str:
    checksum = hashlib.sha256()
    for chunk in _bundle_chunks(contents):
        checksum.update(chunk)
        file.write(chunk)
    return checksum.hexdigest()


def _bundle_chunks(contents: Sequence[Contents]) -> Iterator[bytes]:
    packed = {each.kubernetes_version: _index_and_blobs(each) for each in contents}
    blobs = {digest: blob for _, of_version in packed.values() for digest, blob in of_version.items()}
    is_single = len(packed) == 1
    annotations = {
        bundle.BUNDLE_FORMAT: bundle.FORMAT if is_single else bundle.FORMAT_OF_SEVERAL,
        bundle.KUBERNETES_VERSION: " ".join(packed),
        bundle.ARCH: contents[0].arch,
    }
    entries = _entries({version: entries for version, (entries, _) in packed.items()})
    index = oci.index(entries, annotations)
    yield from _tar_member(oci.LAYOUT_NAME, Blob.of(oci.LAYOUT))
    yield from _tar_member(oci.INDEX_NAME, Blob.of(index))
    yield from _tar_member(oci.CHECKSUM_NAME, Blob.of(bundle.sum_line(index)))
    for name, blob in sorted((oci.blob_name(blob.digest), blob) for blob in blobs.values()):
        yield from _tar_member(name, blob)
    yield oci.END


def _entries(by_version: Mapping[str, Sequence[oci.Descriptor]]) -> tuple[oci.Descriptor, ...]:
    """Return the index entries. With several Kubernetes versions, each entry lists its versions."""
    users: dict[tuple[str, str], list[str]] = {}
    all_entries: dict[tuple[str, str], oci.Descriptor] = {}
    for version, entries in by_version.items():
        for entry in entries:
            key = entry.digest, entry.annotations.get(bundle.CONTAINERD_NAME, "")
            all_entries.setdefault(key, entry)
            users.setdefault(key, []).append(version)
    if len(by_version) == 1:
        return tuple(all_entries.values())
    return tuple(
        dataclasses.replace(
            entry, annotations={**entry.annotations, bundle.KUBERNETES_VERSION: " ".join(users[key])}
        )
        for key, entry in all_entries.items()
    )


def _tar_member(name: str, blob: Blob) -> Iterator[bytes]:
    yield oci.header(name, blob.size)
    yield from blob.chunks()
    yield oci.padding(blob.size)


def _index_and_blobs(contents: Contents) -> tuple[tuple[oci.Descriptor, ...], Mapping[str, Blob]]:
    """Return the index entries, and all blobs without duplicates."""
    images = sorted(contents.images, key=lambda image: image.component)
    packed = list(map(_pack_image, images))
    if tools := tuple(each for each in contents.binaries if not each.path):
        packed.append(_pack_binaries(tools, oci.TOOLS))
    packed.append(_pack_binaries(tuple(each for each in contents.binaries if each.path), oci.BINARIES))
    blobs = {blob.digest: blob for _, image_blobs in packed for blob in image_blobs}
    return tuple(entry for entry, _ in packed), blobs


def _pack_image(image: Image) -> tuple[oci.Descriptor, tuple[Blob, ...]]:
    layers = tuple(layer.descriptor(oci.LAYER) for layer in image.layers)
    manifest = image.manifest or Blob.of(oci.manifest(image.config.descriptor(oci.CONFIG), layers))
    annotations = {
        bundle.COMPONENT: image.component,
        bundle.REFERENCE_NAME: image.name,
        bundle.CONTAINERD_NAME: image.name,
    }
    return manifest.descriptor(image.media_type, annotations), (manifest, image.config, *image.layers)


def _pack_binaries(binaries: tuple[Binary, ...], kind: str) -> tuple[oci.Descriptor, tuple[Blob, ...]]:
    by_name = sorted(binaries, key=lambda binary: binary.name)
    empty = Blob.of(b"{}")
    layers = tuple(binary.content.descriptor(oci.BINARY, _annotations(binary)) for binary in by_name)
    manifest = Blob.of(oci.manifest(empty.descriptor(oci.EMPTY), layers, kind))
    entry = dataclasses.replace(manifest.descriptor(oci.MANIFEST), artifact_type=kind)
    return entry, (manifest, empty, *(binary.content for binary in by_name))


def _annotations(binary: Binary) -> Mapping[str, str]:
    return {
        bundle.TITLE: binary.name,
        bundle.VERSION: binary.version,
        bundle.INSTALL_PATH: binary.path,
        bundle.MODE: f"{binary.mode:04o}",
    }
