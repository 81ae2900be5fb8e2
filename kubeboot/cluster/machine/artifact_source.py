"""The source of this machine's binaries and images."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable

from kubeboot.artifacts import download, sources
from kubeboot.artifacts.api import Binary, Catalog, Image, Source
from kubeboot.artifacts.bundle import Bundle
from kubeboot.artifacts.source import Inspect, ReleaseSource
from kubeboot.components.runtime import containerd
from kubeboot.config.node import Role
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import DownloadProgress, Emit, Notice
from kubeboot.host.transfer import AssembledOnMachine, FileSlice


@dataclasses.dataclass(frozen=True)
class OnThisMachine:
    """A source on this machine. Its images refer to local files, so the data need not be streamed."""

    source: Bundle | ReleaseSource

    def catalog(self) -> Catalog:
        return self.source.catalog()

    def binary(self, binary: Binary) -> Iterable[bytes]:
        return self.source.binary(binary)

    def image(self, image: Image) -> Iterable[bytes]:
        parts = self.source.image_parts(image)
        places = (part if isinstance(part, bytes) else FileSlice(*part) for part in parts)
        return AssembledOnMachine(tuple(places), lambda: self.source.image(image))

    def identity(self) -> str:
        return self.source.identity()

    def verify(self) -> None:
        self.source.verify()


def select(
    spec: ClusterSpec, arch: str, emit: Emit, *, role: Role = "control_plane", dry: bool = False
) -> Source:
    """Return the source of this machine's binaries and images. Downloads are reported as notices.

    Images that a machine of this role does not run are neither resolved nor downloaded.
    """
    source = open_source(spec, arch, emit, dry=dry)
    if isinstance(source, ReleaseSource):
        source = source.with_images(lambda component: containerd.runs_image(spec, role, component))
    return OnThisMachine(source)


def progress(emit: Emit) -> download.ProgressCallbacks:
    """Return callbacks that report downloads as events."""
    return download.text_progress(
        lambda text: emit(Notice("info", text)),
        warn=lambda text: emit(Notice("warning", text)),
        progress=lambda text: emit(DownloadProgress("info", text)),
    )


def open_source(
    spec: ClusterSpec,
    arch: str,
    emit: Emit,
    *,
    dry: bool = False,
    stored: Catalog | None = None,
    inspect: Inspect | None = None,
) -> Bundle | ReleaseSource:
    """Return the source of binaries and images for any machine. `stored` is a catalog of versions to use."""
    selected = sources.select_source(
        spec, arch, progress=progress(emit), offline=dry, stored=stored, inspect=inspect
    )
    if spec.artifacts.bundle_key_file is not None and not isinstance(selected, Bundle):
        emit(Notice("warning", "a bundle key is configured but no bundle is used, so the key has no effect"))
    return selected
