"""The OCI image format, with one canonical form for everything that kubeboot writes."""

from __future__ import annotations

import dataclasses
import hashlib
import json
import tarfile
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, TypeVar

from kubeboot.artifacts.http import DownloadError
from kubeboot.artifacts.mirrors import DIGEST

T = TypeVar("T")

INDEX = "application/vnd.oci.image.index.v1+json"
MANIFEST = "application/vnd.oci.image.manifest.v1+json"
CONFIG = "application/vnd.oci.image.config.v1+json"
LAYER = "application/vnd.oci.image.layer.v1.tar"
EMPTY = "application/vnd.oci.empty.v1+json"
BINARIES = "application/vnd.kubeboot.binaries.v1"
TOOLS = "application/vnd.kubeboot.tools.v1"
BINARY = "application/octet-stream"

LAYOUT_NAME = "oci-layout"
INDEX_NAME = "index.json"
CHECKSUM_NAME = "index.json.sha256"
BLOCK = tarfile.BLOCKSIZE
END = bytes(2 * BLOCK)

FilePart = tuple[str, int, int]
"""Path, offset and size of a range of bytes."""


@dataclasses.dataclass(frozen=True)
class Descriptor:
    """A reference to a blob by its digest ("sha256:…")."""

    media_type: str
    digest: str
    size: int
    annotations: Mapping[str, str] = dataclasses.field(default_factory=dict)
    artifact_type: str = ""

    @property
    def sha256(self) -> str:
        """The digest in hex."""
        return self.digest.removeprefix("sha256:")

    @classmethod
    def parse(cls, data: Mapping[str, Any]) -> Descriptor:
        """Parse a descriptor's JSON; KeyError, TypeError or ValueError when it is not valid."""
        if not DIGEST.fullmatch(data["digest"]) or type(data["size"]) is not int or data["size"] < 0:
            raise ValueError(f"not a descriptor: {data}")
        annotations = data.get("annotations", {})
        return cls(data["mediaType"], data["digest"], data["size"], annotations, data.get("artifactType", ""))

    def json(self) -> dict[str, object]:
        optional = {"annotations": dict(self.annotations), "artifactType": self.artifact_type}
        fields = {"mediaType": self.media_type, "digest": self.digest, "size": self.size}
        return fields | {key: value for key, value in optional.items() if value}


def dumps(data: Mapping[str, object]) -> bytes:
    """Canonical JSON, so that digests are stable."""
    return json.dumps(data, sort_keys=True, separators=(",", ":")).encode()


LAYOUT = dumps({"imageLayoutVersion": "1.0.0"})


def digest(data: bytes) -> str:
    """ "sha256:…" of some bytes."""
    return "sha256:" + hashlib.sha256(data).hexdigest()


def blob_name(digest: str) -> str:
    """Return the path of a blob in an image layout."""
    return "blobs/" + digest.replace(":", "/")


def manifest(config: Descriptor, layers: tuple[Descriptor, ...], artifact_type: str = "") -> bytes:
    """Return a manifest of a config and layers."""
    body: dict[str, object] = {"schemaVersion": 2, "mediaType": MANIFEST}
    body |= {"artifactType": artifact_type} if artifact_type else {}
    return dumps(body | {"config": config.json(), "layers": [layer.json() for layer in layers]})


def index(manifests: tuple[Descriptor, ...], annotations: Mapping[str, str] | None = None) -> bytes:
    """Return the index.json of a layout."""
    body: dict[str, object] = {"schemaVersion": 2, "mediaType": INDEX}
    body |= {"annotations": dict(annotations)} if annotations else {}
    return dumps(body | {"manifests": [manifest.json() for manifest in manifests]})


def layout(
    entry: Descriptor, blobs: Iterable[tuple[str, int]], read: Callable[[str], Iterator[T]]
) -> Iterator[bytes | T]:
    """Return one image as a tar; `blobs` are (digest, size), including the manifest."""
    for name, data in ((LAYOUT_NAME, LAYOUT), (INDEX_NAME, index((entry,)))):
        yield header(name, len(data)) + data + padding(len(data))
    for digest, size in sorted(blobs):
        yield header(blob_name(digest), size)
        yield from read(digest)
        yield padding(size)
    yield END


def header(name: str, size: int) -> bytes:
    """Return a member's tar header. It depends on name and size alone, so that readers can compare it."""
    info = tarfile.TarInfo(name)
    info.size, info.mode, info.mtime = size, 0o644, 0
    return info.tobuf(tarfile.USTAR_FORMAT)


def padding(size: int) -> bytes:
    """Return the padding after a member of this size."""
    return bytes(-size % BLOCK)


# Manifests and indexes from registries.

DOCKER_INDEX = "application/vnd.docker.distribution.manifest.list.v2+json"
DOCKER_MANIFEST = "application/vnd.docker.distribution.manifest.v2+json"
INDEXES = (INDEX, DOCKER_INDEX)
MANIFESTS = (MANIFEST, DOCKER_MANIFEST)
UNREADABLE = (KeyError, TypeError, ValueError, AttributeError, RecursionError)
"""The exceptions of parsing an invalid document."""


@dataclasses.dataclass(frozen=True)
class Manifest:
    """The manifest of an image for one platform; `data` is its original JSON."""

    data: bytes = dataclasses.field(repr=False)
    media_type: str
    config: Descriptor
    layers: tuple[Descriptor, ...]

    @property
    def digest(self) -> str:
        return digest(self.data)

    @property
    def sha256(self) -> str:
        """The digest in hex."""
        return self.digest.removeprefix("sha256:")

    @property
    def blobs(self) -> tuple[Descriptor, ...]:
        """Config and layers, without duplicates."""
        return tuple({blob.digest: blob for blob in (self.config, *self.layers)}.values())

    @property
    def size(self) -> int:
        return len(self.data) + sum(blob.size for blob in self.blobs)

    def descriptor(self, annotations: Mapping[str, str]) -> Descriptor:
        return Descriptor(self.media_type, self.digest, len(self.data), annotations)


def parse_manifest(data: bytes, content_type: str = "") -> Manifest:
    """Parse a platform's manifest; ValueError for anything else."""
    body = parse_object(data)
    media_type = str(body.get("mediaType") or content_type.split(";")[0].strip() or MANIFEST)
    if media_type not in MANIFESTS or body.get("schemaVersion") != 2:
        raise ValueError(f"{media_type} is not an image manifest")
    try:
        config, *layers = (Descriptor.parse(each) for each in (body["config"], *body["layers"]))
    except UNREADABLE as error:
        raise ValueError(f"not an image manifest: {error}") from None
    return Manifest(data, media_type, config, tuple(layers))


def parse_object(data: bytes) -> Mapping[str, Any]:
    """Parse a JSON object; ValueError for anything else."""
    body = json.loads(data)
    if not isinstance(body, dict):
        raise ValueError("not a JSON object")
    return body


def select_platform(index: Mapping[str, Any], arch: str) -> str:
    """Return the digest of the manifest for Linux on this architecture, for the oldest variant of the CPU."""
    candidates = [
        (str(runs_on.get("variant", "")), entry)
        for entry in index["manifests"]
        if ((runs_on := entry.get("platform", {})).get("os"), runs_on.get("architecture")) == ("linux", arch)
    ]
    if not candidates:
        raise DownloadError(f"has no image for linux/{arch}")
    return Descriptor.parse(min(candidates, key=lambda candidate: candidate[0])[1]).digest
