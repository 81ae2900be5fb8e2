"""Binaries and images for the machines of a fleet: one source for each architecture, opened once."""

from __future__ import annotations

import dataclasses
import functools
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from types import MappingProxyType

from kubeboot.artifacts import chosen_versions, sources
from kubeboot.artifacts.api import Binary, Catalog, Image, Source
from kubeboot.artifacts.bundle import Bundle
from kubeboot.artifacts.lock import Entry
from kubeboot.artifacts.source import Places, Published, ReleaseSource
from kubeboot.base import errors, read_only, unknown
from kubeboot.cluster.machine import artifact_source
from kubeboot.config import addons
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit, Notice
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.runs.machine_downloads import PATIENCE, MachineDownloads
from kubeboot.fleet.runs.transfers import Transfers
from kubeboot.host.downloads import Download, Downloadable
from kubeboot.host.ssh.host import SshHost
from kubeboot.host.transfer import AssembledOnMachine, FileSlice
from kubeboot.steps import artifacts

NO_CATALOGS: Mapping[str, Catalog] = MappingProxyType({})


@dataclasses.dataclass(frozen=True)
class OnMachineBundle:
    """A bundle of which the machine has a copy at `path`. The machine reads and verifies the files there."""

    bundle: Bundle
    path: str

    def catalog(self) -> Catalog:
        return self.bundle.catalog()

    def binary(self, binary: Binary) -> Iterable[bytes]:
        return self._on_machine(binary, lambda: self.bundle.binary(binary))

    def image(self, image: Image) -> Iterable[bytes]:
        return self._on_machine(image, lambda: self.bundle.image(image))

    def _on_machine(
        self, artifact: Binary | Image, send: Callable[[], Iterable[bytes]]
    ) -> AssembledOnMachine:
        places = self.bundle.segments(artifact)
        parts = (place if isinstance(place, bytes) else FileSlice(self.path, *place) for place in places)
        return AssembledOnMachine(tuple(parts), send)

    def identity(self) -> str:
        return self.bundle.identity()

    def verify(self) -> None:
        self.bundle.verify()


@dataclasses.dataclass(frozen=True)
class KnownCatalog:
    """The catalog that the cluster stores. With it, nothing is downloaded for machines that are complete."""

    stored: Catalog
    open_source: Callable[[], Source]
    """Opens the source of the files."""

    def catalog(self) -> Catalog:
        return self.stored

    def binary(self, binary: Binary) -> Iterable[bytes]:
        return self.open_source().binary(binary)

    def image(self, image: Image) -> Iterable[bytes]:
        return self.open_source().image(image)

    def identity(self) -> str:
        return self.open_source().identity()

    def verify(self) -> None:
        """Do nothing: each file is verified when it is sent."""


@dataclasses.dataclass(frozen=True)
class Extended:
    """A source that is extended with images from a second source."""

    source: Source
    images: tuple[Image, ...]
    images_from: Source

    def catalog(self) -> Catalog:
        catalog = self.source.catalog()
        return dataclasses.replace(catalog, images=(*catalog.images, *self.images))

    def binary(self, binary: Binary) -> Iterable[bytes]:
        return self.source.binary(binary)

    def image(self, image: Image) -> Iterable[bytes]:
        return (self.images_from if image in self.images else self.source).image(image)

    def identity(self) -> str:
        return f"{self.source.identity()} {' '.join(image.digest for image in self.images)}"

    def verify(self) -> None:
        """Do nothing: each file is verified when it is sent."""


@dataclasses.dataclass(frozen=True)
class Delivered:
    """A source for one machine. With `downloads`, the workstation fetches only the files that it sends."""

    source: Source
    transfers: Transfers
    downloads: MachineDownloads | None

    def catalog(self) -> Catalog:
        return self.source.catalog()

    def binary(self, binary: Binary) -> Iterable[bytes]:
        return self._deliver(binary, lambda: self.source.binary(binary))

    def image(self, image: Image) -> Iterable[bytes]:
        return self._deliver(image, lambda: self.source.image(image))

    def _deliver(self, artifact: Binary | Image, read: Callable[[], Iterable[bytes]]) -> Iterable[bytes]:
        origin, downloads = _origin(self.source, artifact), self.downloads
        if downloads is None or not isinstance(origin, Published):
            return self.transfers.sending(artifact.name, read(), artifact.size)

        def send() -> Iterable[bytes]:
            size = origin.fetch(artifact)
            return self.transfers.sending(artifact.name, read(), size)

        def obtain(download: Download) -> Iterable[bytes]:
            parts = downloads.obtain(artifact.name, lambda: origin.places(artifact), download)
            return AssembledOnMachine(parts, send) if parts else send()

        return Downloadable(obtain, send)

    def identity(self) -> str:
        return self.source.identity()

    def verify(self) -> None:
        """Verify the source, unless the machine verifies each file that it downloads."""
        if self.downloads is None:
            self.source.verify()


def _origin(source: Source, artifact: Binary | Image) -> Source:
    """Return the bundle or release that has the artifact."""
    if isinstance(source, Extended):
        return _origin(source.images_from if artifact in source.images else source.source, artifact)
    return source.open_source() if isinstance(source, KnownCatalog) else source


class ArtifactSources:
    """The sources for all machines of a run. Safe to use from several threads.

    With `dry_run`, no server is contacted. `stored_catalogs` are the cluster's catalogs by architecture. A
    configured bundle or directory takes precedence over them, unless `prefers_stored` is set.
    `control_plane` reports the contents of archives; a worker is not trusted with that.
    """

    def __init__(
        self,
        spec: ClusterSpec,
        emit: Emit,
        *,
        dry_run: bool,
        stored_catalogs: Mapping[str, Catalog] = NO_CATALOGS,
        prefers_stored: bool = False,
        control_plane: ConnectedMachine | None = None,
    ) -> None:
        self._control_plane = control_plane
        self._spec = chosen_versions.without(spec) if prefers_stored else spec
        self._emit = emit
        self._dry_run = dry_run
        self._stored_catalogs = {} if spec.artifacts.is_offline and not prefers_stored else stored_catalogs
        self._lock = threading.Lock()
        self._sources: dict[str, Source] = {}
        self._machines_download = spec.artifacts.delivery in PATIENCE and not spec.artifacts.is_offline
        self._downloads: dict[str, MachineDownloads] = {}

    def source(self, arch: str) -> Source:
        """Return the source for an architecture. It is complete before the first machine uses it."""
        with self._lock:
            if arch not in self._sources:
                self._sources[arch] = self._find_source(arch)
            return self._sources[arch]

    def catalogs(self) -> dict[str, Catalog]:
        """Return the catalog of each architecture in this run."""
        with self._lock:
            return {arch: source.catalog() for arch, source in self._sources.items()}

    def bundle_to_send(self, arch: str) -> Bundle | None:
        """Return the bundle to send whole to each machine, if `artifacts.delivery` is `bundle`."""
        source = self.source(arch) if self._spec.artifacts.delivery == "bundle" else None
        return source if isinstance(source, Bundle) else None

    def source_for(self, machine: ConnectedMachine) -> Source:
        """Return the source for one machine, which uses its own bundle copy or downloads where possible."""
        source, path = self.source(machine.facts.arch), machine.entry.bundle or self._spec.artifacts.bundle
        if self._spec.artifacts.delivery == "bundle" and isinstance(source, Bundle):
            return OnMachineBundle(source, artifacts.bundle_path(source))
        if self._dry_run:
            return source
        if path is not None and isinstance(source, Bundle):
            copy = machine.host.stat(path)
            if copy is not None and copy.size == source.path.stat().st_size:
                return OnMachineBundle(source, path)
        downloads = self._downloads_of(machine) if self._machines_download else None
        return Delivered(source, self._transfers(machine), downloads)

    def _transfers(self, machine: ConnectedMachine) -> Transfers:
        return Transfers(machine.name, self._emit, time.monotonic)

    def _downloads_of(self, machine: ConnectedMachine) -> MachineDownloads:
        return self._downloads.setdefault(
            machine.name, MachineDownloads(self._spec, self._transfers(machine))
        )

    def _inspect(self, name: str, places: Places) -> Mapping[str, Entry]:
        machine = self._control_plane
        if machine is None or not isinstance(machine.host, SshHost):
            return {}
        inspect = functools.partial(self._downloads_of(machine).inspect, name, places, machine.host.download)
        found = unknown.attempt(inspect, errors.Unreachable)
        # The workstation then reads the archive, and the machine's own task reconnects or reports the error.
        return {} if isinstance(found, unknown.Unknown) else found

    def _find_source(self, arch: str) -> Source:
        catalog = self._stored_catalogs.get(arch)
        if catalog is not None and self._is_complete(catalog):
            if chosen_versions.differing(catalog, chosen_versions.of(self._spec)):
                return self._open_source(arch, catalog)
            known = KnownCatalog(catalog, read_only.cached(lambda: self._open_source(arch, catalog)))
            return self._with_later_images(known, arch)
        return self._open_source(arch)

    def _with_later_images(self, known: KnownCatalog, arch: str) -> Source:
        """Extend the source with the images of components that the stored catalog does not list yet.

        These images are optional: if they cannot be obtained, the cluster stays as it is.
        """
        missing = sources.missing_images(self._spec, known.stored)
        if not missing:
            return known

        def extend() -> Source:
            more = artifact_source.open_source(self._spec, arch, self._emit, dry=self._dry_run)
            if isinstance(more, ReleaseSource):
                more = more.only(missing)
            images = tuple(image for image in more.catalog().images if image.component in missing)
            if not (self._dry_run or self._machines_download):
                more.verify()
            return Extended(known, images, more)

        extended = unknown.attempt(extend)
        if isinstance(extended, unknown.Unknown):
            self._emit(Notice("warning", f"{', '.join(sorted(missing))} is not installed: {extended.why}"))
            return known
        return extended

    def _is_complete(self, catalog: Catalog) -> bool:
        """Return whether a stored catalog has this version and the images of all enabled addons."""
        is_current = catalog.kubernetes_version == self._spec.kubernetes_version
        return is_current and all(map(catalog.has_image, addons.images(self._spec)))

    def _open_source(self, arch: str, stored: Catalog | None = None) -> Source:
        inspect = self._inspect if self._spec.artifacts.delivery == "auto" else None
        source = artifact_source.open_source(
            self._spec, arch, self._emit, dry=self._dry_run, stored=stored, inspect=inspect
        )
        if self._dry_run or isinstance(source, Bundle):
            return source
        if self._machines_download:
            source.catalog()  # decides every checksum
        else:
            source.verify()
        return source
