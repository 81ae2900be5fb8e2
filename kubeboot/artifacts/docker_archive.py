"""Turns an OCI image layout into an archive for `docker load`, which needs a manifest.json in it."""

from __future__ import annotations

import json
import tarfile
from collections.abc import Iterable, Iterator

from kubeboot.artifacts import oci


def from_layout(layout: Iterable[bytes], name: str) -> Iterator[bytes]:
    """Stream the result of `oci.layout` with a manifest.json, which comes after all blobs were verified."""
    stream, manifest_path, manifest = _Stream(layout), "", b""
    while any(header := b"".join(stream.take(oci.BLOCK))):
        member = tarfile.TarInfo.frombuf(header, "utf-8", "strict")
        yield header
        if member.name == oci.INDEX_NAME:
            index = b"".join(stream.take(member.size))
            manifest_path = oci.blob_name(json.loads(index)["manifests"][0]["digest"])
            yield index
        elif member.name == manifest_path:
            manifest = b"".join(stream.take(member.size))
            yield manifest
        else:
            yield from stream.take(member.size)
        yield from stream.take(len(oci.padding(member.size)))
    data = _docker_manifest(oci.parse_manifest(manifest), name)
    yield oci.header("manifest.json", len(data)) + data + oci.padding(len(data)) + oci.END


def _docker_manifest(manifest: oci.Manifest, name: str) -> bytes:
    config, *layers = (oci.blob_name(blob.digest) for blob in (manifest.config, *manifest.layers))
    return json.dumps([{"Config": config, "RepoTags": [name], "Layers": layers}]).encode()


class _Stream:
    """Chunks of any size, read by the number of bytes."""

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = filter(None, chunks)
        self._rest = b""

    def take(self, size: int) -> Iterator[bytes]:
        while size and (chunk := self._rest or next(self._chunks, b"")):
            part, self._rest = chunk[:size], chunk[size:]
            size -= len(part)
            yield part
