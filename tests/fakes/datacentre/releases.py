"""The artifacts of each release: real names and versions, with a few bytes as their content."""

from __future__ import annotations

import dataclasses
import functools
import hashlib

from kubeboot.artifacts import chosen_versions, recorded, releases
from kubeboot.artifacts.api import Binary, Catalog, Image
from kubeboot.artifacts.source import Places, RemoteFile
from kubeboot.config import addons, endpoint
from kubeboot.config.spec import ClusterSpec


@dataclasses.dataclass(frozen=True)
class Source:
    listed: Catalog

    def catalog(self) -> Catalog:
        return self.listed

    def binary(self, binary: Binary) -> tuple[bytes]:
        return (f"{binary.name} {binary.version}".encode(),)

    def image(self, image: Image) -> tuple[bytes]:
        return (image.name.encode(),)

    image_parts = image

    def tools(self) -> tuple[Binary, ...]:
        return ()

    def places(self, artifact: Binary | Image) -> Places:
        (data,) = self.binary(artifact) if isinstance(artifact, Binary) else self.image(artifact)
        site = "files.example" if isinstance(artifact, Binary) else artifact.name.partition("/")[0]
        url = f"https://{site}/{data.decode()}"
        return Places((RemoteFile((url,), hashlib.sha256(data).hexdigest(), len(data)),))

    def fetch(self, artifact: Binary | Image) -> int:
        return artifact.size

    def identity(self) -> str:
        return self.listed.kubernetes_version

    def verify(self) -> None:
        pass


def select(spec: ClusterSpec, arch: str, *, stored: Catalog | None = None, **_: object) -> Source:
    release = releases.find_release(
        spec.kubernetes_version,
        arch,
        spec.artifacts.image_repository,
        endpoint.optional_images(spec),
        addons.images(spec),
        endpoint.unused_components(spec),
    )
    release = recorded.from_catalog(release, stored) if stored else release
    return _source(chosen_versions.apply(release, chosen_versions.of(spec)))


@functools.cache
def _source(release: releases.Release) -> Source:
    def digest(text: str) -> str:
        return hashlib.sha256(text.encode()).hexdigest()

    texts = {each: f"{each.name} {each.version}" for each in release.executables}
    binaries = (
        Binary(each.name, each.version, digest(text), len(text), each.path) for each, text in texts.items()
    )
    images = (
        Image(each.component, each.name, f"sha256:{digest(each.name)}", len(each.name))
        for each in release.images
    )
    return Source(Catalog(release.kubernetes_version, release.arch, tuple(binaries), tuple(images)))
