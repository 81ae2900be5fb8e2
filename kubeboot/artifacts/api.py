"""Binaries and images of a cluster, and the interface of their sources."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping
from typing import Any, Protocol

CHUNK = 1 << 20
"""The number of bytes to read at a time."""


@dataclasses.dataclass(frozen=True)
class Binary:
    """A binary. `path` is where it is installed, `size` is in bytes, and `sha256` is in hex."""

    name: str
    version: str
    sha256: str
    size: int
    path: str


@dataclasses.dataclass(frozen=True)
class Image:
    """An image: the component that it runs ("etcd"), its reference, and the digest of its manifest."""

    component: str
    name: str
    digest: str
    size: int = 0


@dataclasses.dataclass(frozen=True)
class Catalog:
    """All artifacts for one Kubernetes version and architecture."""

    kubernetes_version: str
    arch: str
    binaries: tuple[Binary, ...]
    images: tuple[Image, ...]

    @classmethod
    def from_data(cls, data: Mapping[str, Any]) -> Catalog:
        """Reverse `dataclasses.asdict`. Raise KeyError or TypeError for other data."""
        return cls(
            data["kubernetes_version"],
            data["arch"],
            tuple(Binary(**binary) for binary in data["binaries"]),
            tuple(Image(**image) for image in data["images"]),
        )

    def image(self, component: str) -> Image:
        """Return a component's image. Raise KeyError if the source does not have it."""
        return {image.component: image for image in self.images}[component]

    def has_image(self, component: str) -> bool:
        """Return whether the source has an image for this component."""
        return any(image.component == component for image in self.images)

    def has_binary(self, name: str) -> bool:
        """Return whether the source has a binary with this name."""
        return any(binary.name == name for binary in self.binaries)

    def binary(self, name: str) -> Binary:
        """Return the binary with this name. Raise KeyError if the source does not have it."""
        return {binary.name: binary for binary in self.binaries}[name]


class Source(Protocol):
    """A bundle, a directory or upstream. A wrong checksum raises an error before the last chunk."""

    def catalog(self) -> Catalog: ...
    def binary(self, binary: Binary) -> Iterable[bytes]: ...
    def image(self, image: Image) -> Iterable[bytes]:
        """Stream an image as an OCI image layout in a tar, for `ctr images import -`."""
        ...

    def identity(self) -> str:
        """Return a string that changes with the content, such as a bundle's path, size and mtime."""
        ...

    def verify(self) -> None:
        """Verify all content. Raise ConfigInvalid (KB_ARTIFACT) for the first invalid file."""
        ...
