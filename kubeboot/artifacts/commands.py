"""The functions behind `kubeboot artifacts` and `kubeboot bundle`."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Sequence
from pathlib import Path

from kubeboot.artifacts import api, bundle_writer, directory, push, signatures, sources, tools
from kubeboot.artifacts.bundle import Bundle
from kubeboot.artifacts.download import ProgressCallbacks
from kubeboot.artifacts.http import invalid_artifact
from kubeboot.artifacts.lock import LockData
from kubeboot.artifacts.mirrors import Mirrors
from kubeboot.artifacts.registry import Registries
from kubeboot.artifacts.source import ReleaseSource
from kubeboot.base import system
from kubeboot.config import versions
from kubeboot.config.spec import ClusterSpec


def this_arch() -> str:
    """Return this machine's architecture, by the name that Go and registries use."""
    system.require_linux(
        "--arch has a default only on Linux",
        "add the architecture of the cluster's machines: --arch amd64 or --arch arm64",
    )
    return tools.computer_arch()


@dataclasses.dataclass(frozen=True)
class Listing:
    """A catalog, and the origins of its binaries (name → URL or image)."""

    catalog: api.Catalog
    origins: dict[str, str]


def list_artifacts(spec: ClusterSpec, arch: str) -> Listing:
    """List a cluster's artifacts without sending requests or writing files."""
    source = sources.select_source(spec, arch, offline=True)
    if isinstance(source, ReleaseSource):
        source = source.with_tools(tools.needed(spec, arch))
        executables = source.release.executables
        places = {
            executable.name: executable.url or f"image {executable.image}" for executable in executables
        }
        return Listing(source.catalog(), places)
    return Listing(_with_tools(source.catalog(), source), {})


def _with_tools(catalog: api.Catalog, bundle: Bundle) -> api.Catalog:
    return dataclasses.replace(catalog, binaries=(*catalog.binaries, *bundle.tools()))


@dataclasses.dataclass(frozen=True)
class LockSummary:
    """The user's lock file, and how many files and images of the releases are locked."""

    path: Path
    files: int
    images: int


def lock(spec: ClusterSpec, archs: Sequence[str], progress: ProgressCallbacks) -> LockSummary:
    """Get all checksums and digests from upstream, and write them to the user's lock file."""
    files: set[str] = set()
    images: set[tuple[str, str]] = set()
    for arch in archs:
        with _upstream(spec, arch, progress) as stock:
            lock_data: LockData = stock.lock_data
        if not spec.artifacts.locked:  # the file also gets the checksums that kubeboot ships
            sources.user_lock(spec.artifacts).add(directory.release_lock(stock.release, lock_data))
        files |= set(stock.release.urls()) & set(lock_data.files)
        images |= {(name, arch) for name in stock.release.image_names() if lock_data.image(name, arch)}
    return LockSummary(sources.user_lock(spec.artifacts).path, len(files), len(images))


def pull(spec: ClusterSpec, archs: Sequence[str], to: Path | None, progress: ProgressCallbacks) -> Path:
    """Download all artifacts to the cache, and copy them to `to` if it is given. Return the directory."""
    for arch in archs:
        with _upstream(spec, arch, progress) as stock:
            stock.verify()
            if to is not None:
                directory.copy_release(to, stock)
    return to or sources.cache_directory(spec.artifacts)


def specs_to_bundle(spec: ClusterSpec, others: Sequence[str], origin: Path | None) -> tuple[ClusterSpec, ...]:
    """Return one spec for each Kubernetes version of a bundle, with `origin` or upstream as the source."""
    first = with_origin(spec, origin)
    found = (sources.available_patch(first.artifacts, v) if versions.is_minor(v) else v for v in others)
    return (first, *(first.model_copy(update={"kubernetes_version": versions.normalize(v)}) for v in found))


def create_bundle(specs: Sequence[ClusterSpec], arch: str, to: Path, progress: ProgressCallbacks) -> str:
    """Create a bundle from the result of `specs_to_bundle`, and return its SHA-256."""
    with contextlib.ExitStack() as stack:
        stocks = [stack.enter_context(open_stock(each, arch, progress)) for each in specs]
        for stock in stocks:
            stock.verify()
        progress.on_message(f"writing {to}")
        contents = [stack.enter_context(bundle_writer.collect(stock)) for stock in stocks]
        try:
            return bundle_writer.write(to, *contents)
        except OSError as error:
            raise invalid_artifact(f"{to} cannot be written: {error.strerror}") from None


def _upstream(spec: ClusterSpec, arch: str, progress: ProgressCallbacks) -> ReleaseSource:
    return open_stock(with_origin(spec, None), arch, progress)


def open_stock(
    spec: ClusterSpec, arch: str, progress: ProgressCallbacks | None = None, *, offline: bool = False
) -> ReleaseSource:
    """Return all that an offline site needs: the artifacts of its machines, and the tools."""
    release = sources.release_source(spec, arch, progress=progress, offline=offline)
    return release.with_tools(tools.needed(spec, arch))


def with_origin(spec: ClusterSpec, origin: Path | None) -> ClusterSpec:
    """Return the spec with upstream or a directory as its source, even if a bundle is configured."""
    overrides = {"bundle": None, "bundle_key_file": None, "directory": str(origin) if origin else None}
    return sources.with_available_patch(
        spec.model_copy(update={"artifacts": spec.artifacts.model_copy(update=overrides)})
    )


def from_upstream(spec: ClusterSpec) -> ClusterSpec:
    """Return a spec that reads missing checksums from their publishers, for a site that cannot reach them."""
    overrides = {"mirrors": dict(sources.publishers(spec).originals.table), "locked": False}
    return spec.model_copy(update={"artifacts": spec.artifacts.model_copy(update=overrides)})


def verify_signature(spec: ClusterSpec, path: Path) -> str | None:
    """Verify a bundle's signature and return the signer's fingerprint, or None if no key is configured."""
    key_file = sources.bundle_key(spec.artifacts)
    return None if key_file is None else signatures.verify(path, key_file).fingerprint


def verify_bundle(path: Path) -> tuple[api.Catalog, ...]:
    """Verify a bundle's checksums and return its contents."""
    Bundle(path).verify()
    return bundle_contents(path)


def bundle_contents(path: Path) -> tuple[api.Catalog, ...]:
    """Return a catalog for each Kubernetes version in a bundle, according to its index, with the tools."""
    return tuple(_with_tools(catalog, Bundle(path)) for catalog in sources.catalogs(path))


def push_bundle(
    spec: ClusterSpec, path: Path, prefix: str, progress: ProgressCallbacks, *, dry_run: bool = False
) -> push.Pushed:
    """Verify a bundle and push it to a registry."""
    bundle = sources.open_trusted(path, spec.artifacts)
    bundle.verify()
    settings = sources.upstream_settings(spec.artifacts, progress)
    registries = Registries(settings.web, Mirrors(), settings.credentials)
    with contextlib.closing(settings.web):
        return push.Pusher(registries, prefix, progress, dry_run=dry_run).push(bundle)
