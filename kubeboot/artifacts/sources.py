"""Selection of the source of a cluster's artifacts: a bundle, a directory, or upstream downloads."""

from __future__ import annotations

import dataclasses
import os
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from kubeboot.artifacts import cache, chosen_versions, directory, recorded, registry, releases, signatures
from kubeboot.artifacts.api import Binary, Catalog
from kubeboot.artifacts.bundle import Bundle
from kubeboot.artifacts.download import ProgressCallbacks
from kubeboot.artifacts.http import HttpClient, invalid_artifact
from kubeboot.artifacts.lock import Entry, LockData, UserLock
from kubeboot.artifacts.mirrors import Mirrors
from kubeboot.artifacts.provenance import Publishers
from kubeboot.artifacts.registry import Credentials
from kubeboot.artifacts.source import Inspect, ReleaseSource, locked_executable
from kubeboot.artifacts.upstream import Upstream, UpstreamSettings
from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.config import addons, cilium_notes, endpoint, existing_cluster, versions
from kubeboot.config.spec import Artifacts, ClusterSpec
from kubeboot.migrations.artifacts import LATER_IMAGES

SYSTEM_LOCK = Path("/etc/kubeboot/lock.yaml")


def select_source(
    spec: ClusterSpec,
    arch: str,
    *,
    progress: ProgressCallbacks | None = None,
    offline: bool = False,
    stored: Catalog | None = None,
    inspect: Inspect | None = None,
) -> Bundle | ReleaseSource:
    """Return the artifact source for one architecture. Raise ConfigInvalid if the source is invalid.

    With `offline` (a dry run), nothing is requested or written, and unknown checksums are left empty.
    `stored` is the catalog that the cluster stores; its versions replace the pinned ones.
    """
    settings = spec.artifacts
    require_paths(settings)
    if (bundle := bundle_file(settings)) is not None:
        return open_bundle(bundle, spec.kubernetes_version, arch, settings)
    return release_source(spec, arch, progress=progress, offline=offline, stored=stored, inspect=inspect)


def bundle_file(settings: Artifacts) -> Path | None:
    """Return the path of the configured bundle, or None if it is unset or a directory."""
    is_file = settings.bundle is not None and not os.path.isdir(settings.bundle)  # noqa: PTH112 - never raises
    return Path(str(settings.bundle)) if is_file else None


def with_available_patch(spec: ClusterSpec) -> ClusterSpec:
    """Return the spec with the Kubernetes patch release in its source, unless a patch release is set."""
    if not spec.leaves_patch_open:
        return spec
    minor = versions.minor_of(spec.kubernetes_version)
    return existing_cluster.with_open_patch(spec, available_patch(spec.artifacts, minor))


def available_patch(settings: Artifacts, minor: str) -> str:
    """Return the patch release to use for a minor version: the pinned one, if the source has it.

    A bundle, directory or required lock file may have only an earlier patch release.
    """
    newest = versions.normalize(minor)
    try:
        held = _kubernetes_versions(settings)
    except errors.ConfigInvalid:  # reported later, when the source is opened
        return newest
    patches = filter(
        None, (versions.parse(each) for each in held if not versions.is_other_minor(each, newest))
    )
    return newest if newest in held else str(max(patches, default=newest))


def _kubernetes_versions(settings: Artifacts) -> frozenset[str]:
    """Return the Kubernetes versions that the source is limited to. The set is empty for upstream."""
    if (bundle := bundle_file(settings)) is not None:
        return frozenset(Bundle(bundle).versions())
    if (root := settings.directory or settings.bundle) is not None:
        return recorded.kubernetes_versions(open_directory(root, settings).contents())
    return recorded.kubernetes_versions(user_lock(settings).read()) if settings.locked else frozenset()


def open_directory(root: str, settings: Artifacts) -> directory.Directory:
    """Return a directory whose lock file must not contradict the known checksums."""
    return directory.Directory(Path(root), known_checksums(settings))


def known_checksums(settings: Artifacts) -> LockData:
    """Return the content of the package's and the user's lock files."""
    return releases.shipped_lock().merge(user_lock(settings).read())


def require_paths(settings: Artifacts) -> None:
    """Raise ConfigInvalid if the configured bundle or directory is missing, or lacks a required signature.

    Commands call this function first, so that they refuse a bundle before they change anything.
    """
    bundle = settings.bundle
    if bundle is not None and not (os.path.isfile(bundle) or os.path.isdir(bundle)):  # noqa: PTH112, PTH113
        hint = "copy the bundle to this machine, or specify a different one with --bundle"
        raise invalid_artifact(f"bundle {bundle} does not exist", hint)
    if settings.directory is not None and not os.path.isdir(settings.directory):  # noqa: PTH112
        raise invalid_artifact(
            f"directory {settings.directory} does not exist",
            "set artifacts.directory to an existing directory",
        )
    if (key_file := bundle_key(settings)) is None or not settings.is_offline:
        return
    if (path := bundle_file(settings)) is None:
        raise errors.ConfigInvalid(
            f"a bundle key is configured, but {settings.directory or bundle} is a directory, and only a"
            " bundle file can be signed",
            hint="`kubeboot bundle create --from DIRECTORY --sign-key KEY` creates a signed bundle",
            reason="KB_SIGNATURE",
        )
    signatures.verify(path, key_file)


def bundle_key(settings: Artifacts) -> Path | None:
    """Return the file with the public keys that may sign bundles, or None if no signature is required."""
    return None if settings.bundle_key_file is None else Path(settings.bundle_key_file)


def catalogs(path: Path) -> tuple[Catalog, ...]:
    """Return a catalog for each Kubernetes version in a bundle, according to its index."""
    return tuple(Bundle(path, version).catalog() for version in Bundle(path).versions())


def open_trusted(path: Path, settings: Artifacts, version: str = "") -> Bundle:
    """Open a bundle that contradicts no known checksum. If a key is configured, it must be signed."""
    bundle = Bundle(path, version)
    if (key_file := bundle_key(settings)) is not None:
        bundle.require_head(signatures.verify(path, key_file).head)
    require_known_checksums(path, (bundle.catalog(), *(() if version else catalogs(path)[1:])), settings)
    return bundle


def open_bundle(path: Path, version: str, arch: str, settings: Artifacts) -> Bundle:
    """Open a trusted bundle and check its version, architecture and installation paths."""
    held = Bundle(path).versions()
    bundle = open_trusted(path, settings, version if version in held else "")
    catalog = bundle.catalog()
    if (catalog.kubernetes_version, catalog.arch) != (version, arch):
        raise invalid_artifact(
            f"bundle {path} contains Kubernetes {' and '.join(held)} for {catalog.arch},"
            f" but {version} for {arch} is needed",
            f"create a matching one: `kubeboot bundle create --kubernetes-version {arg(version)} --arch "
            f"{arg(arch)}`",
        )
    for project, other in chosen_versions.differing(catalog, settings.versions).items():
        raise invalid_artifact(
            f"bundle {path} contains {project} {other}, but artifacts.versions.{project} is"
            f" {settings.versions[project]}",
            "set it to null, or run `kubeboot bundle create --config FILE` with this setting in FILE",
        )
    release = recorded.from_catalog(releases.find_release(version, arch), catalog)
    executables = {executable.name: executable for executable in release.executables}
    for binary in catalog.binaries:
        if binary.name in executables and binary.path != executables[binary.name].path:
            raise invalid_artifact(
                f"bundle {path} would install {binary.name} as {binary.path} instead of"
                f" {executables[binary.name].path}",
                "do not use this bundle; create a new one with `kubeboot bundle create`",
            )
    if settings.locked:
        _require_locked(path, _with_entries(catalog, known_checksums(settings)))
    return bundle


def require_known_checksums(path: Path, held: Iterable[Catalog], settings: Artifacts) -> None:
    """Raise ConfigInvalid (KB_ARTIFACT) if a bundle contradicts the package's or the user's lock file."""
    known, bundle = known_checksums(settings), Bundle(path)
    entries = [each for catalog in held for each in _with_entries(catalog, known)]
    entries += (_tool_with_entry(tool, bundle.catalog().arch, known) for tool in bundle.tools())
    for name, sha256, entry in entries:
        if entry is not None and sha256 != entry.sha256:
            raise invalid_artifact(
                f"{name} in bundle {path} does not match the lock file:"
                f" its sha256 is {sha256} instead of {entry.sha256}",
                "compare both checksums with the one that the upstream project publishes; if the bundle is"
                f" right, remove the entry from {user_lock(settings).path}, or set artifacts.lockFile to"
                " another file",
            )


def require_locked_tool(path: Path, tool: Binary, arch: str, settings: Artifacts) -> None:
    """Raise ConfigInvalid (KB_ARTIFACT) if `artifacts.locked` is set, and a bundle's tool is not locked."""
    if settings.locked:
        _require_locked(path, (_tool_with_entry(tool, arch, known_checksums(settings)),))


def _tool_with_entry(tool: Binary, arch: str, known: LockData) -> tuple[str, str, Entry | None]:
    name = f"{tool.name} {tool.version}"
    if tool.name not in releases.pinned_tools():  # a later kubeboot has added it
        return name, tool.sha256, None
    return (
        name,
        tool.sha256,
        locked_executable(releases.find_tool(tool.name, tool.version, arch), arch, known),
    )


def _require_locked(path: Path, entries: Iterable[tuple[str, str, Entry | None]]) -> None:
    if unlocked := [name for name, _, entry in entries if entry is None]:
        raise invalid_artifact(
            f"{len(unlocked)} artifacts of bundle {path} are not in a lock file, and artifacts.locked is set:"
            f" {unlocked[0]} …",
            "add them from upstream with `kubeboot artifacts lock`, or set artifacts.locked to false",
        )


def _with_entries(catalog: Catalog, known: LockData) -> Iterator[tuple[str, str, Entry | None]]:
    """Yield the name, checksum and lock entry of each artifact.

    Kubernetes' own binaries have the bundle's version, so that another label does not avoid the comparison.
    """
    for binary in catalog.binaries:
        if project := releases.project_of(binary.name):
            version = catalog.kubernetes_version if project == "kubernetes" else binary.version
            executable = releases.find_executable(binary.name, version, catalog.arch)
            yield (
                f"{binary.name} {version}",
                binary.sha256,
                locked_executable(executable, catalog.arch, known),
            )
    for image in catalog.images:
        yield image.name, image.digest.removeprefix("sha256:"), known.image(image.name, catalog.arch)


def release_source(
    spec: ClusterSpec,
    arch: str,
    *,
    progress: ProgressCallbacks | None = None,
    offline: bool = False,
    stored: Catalog | None = None,
    inspect: Inspect | None = None,
) -> ReleaseSource:
    """Return the release from a directory or from upstream. See `select_source` for the arguments."""
    settings = spec.artifacts
    release = _pinned_release(spec, arch, settings.image_repository)
    if stored is not None:
        release = recorded.from_catalog(release, stored)
    chosen_versions.require_paired_etcd(spec)
    release = chosen_versions.apply(release, chosen_versions.of(spec))
    of_own_addons = frozenset(name for addon in addons.enabled(spec) if addon.own for name in addon.images)
    exact = of_own_addons | frozenset(settings.versions)
    if (root := settings.directory or settings.bundle) is not None:
        depot = open_directory(root, settings)
        release = recorded.from_lock(release, depot.contents(), exact)
        return ReleaseSource(depot.without_missing(release, LATER_IMAGES), depot)
    upstream = upstream_settings(settings, progress or ProgressCallbacks())
    upstream = dataclasses.replace(
        upstream, publishers=publishers(spec), inspect=inspect, pins=_pins(spec, stored)
    )
    if settings.locked:
        release = recorded.from_lock(release, upstream.shipped.merge(upstream.lock.read()), exact)
    elif stored is not None:
        digests = recorded.image_digests(stored, upstream.shipped.merge(upstream.lock.read()))
        upstream = dataclasses.replace(upstream, shipped=upstream.shipped.merge(digests))
    return ReleaseSource(release, Upstream(upstream, locked=settings.locked, offline=offline))


def _pins(spec: ClusterSpec, stored: Catalog | None) -> Mapping[str, str]:
    """Return the digests of the pod network's chart, except for the images that the cluster has locked."""
    running = {image.name for image in stored.images} if stored else ()
    return {name: each for name, each in cilium_notes.read(spec).digests.items() if name not in running}


def _pinned_release(spec: ClusterSpec, arch: str, repository: str) -> releases.Release:
    return releases.find_release(
        spec.kubernetes_version,
        arch,
        repository,
        endpoint.optional_images(spec),
        addons.images(spec),
        endpoint.unused_components(spec),
    )


def publishers(spec: ClusterSpec) -> Publishers:
    """Return the publishers of a cluster's artifacts, which are the same for all architectures."""
    arch = releases.ARCHITECTURES[0]
    return Publishers.of(
        _pinned_release(spec, arch, spec.artifacts.image_repository),
        _pinned_release(spec, arch, releases.UPSTREAM_REPOSITORY),
    )


def missing_images(spec: ClusterSpec, catalog: Catalog) -> frozenset[str]:
    """Return the optional components whose images the catalog lacks."""
    wanted = endpoint.optional_images(spec) & LATER_IMAGES
    return frozenset(name for name in wanted if not catalog.has_image(name))


def upstream_settings(settings: Artifacts, progress: ProgressCallbacks) -> UpstreamSettings:
    """Return the settings for upstream downloads, from the configuration and the environment."""
    return UpstreamSettings(
        web=HttpClient(settings.ca_file),
        cache=cache.Cache(cache_directory(settings)),
        lock=user_lock(settings),
        shipped=releases.shipped_lock(),
        mirrors=Mirrors(settings.mirrors),
        credentials=registry.read(settings.credentials_file) if settings.credentials_file else Credentials(),
        progress=progress,
    )


def cache_directory(settings: Artifacts) -> Path:
    """Return the directory of the download cache."""
    return (
        Path(settings.cache_dir) if settings.cache_dir else cache.default_directory(os.environ, os.geteuid())
    )


def user_lock(settings: Artifacts) -> UserLock:
    """Return the user's lock file."""
    return UserLock(Path(settings.lock_file) if settings.lock_file else lock_path(os.environ, os.geteuid()))


def lock_path(environ: Mapping[str, str], uid: int) -> Path:
    """Return the default path of the user's lock file."""
    if uid == 0:
        return SYSTEM_LOCK
    config_home = environ.get("XDG_CONFIG_HOME") or str(Path(environ.get("HOME", "/nonexistent")) / ".config")
    return Path(config_home) / "kubeboot" / "lock.yaml"
