"""What `artifacts lock`, `artifacts pull` and `bundle create` would change. No server is contacted."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from kubeboot.artifacts import cache, commands, directory, oci, sources, upstream
from kubeboot.artifacts.http import invalid_artifact
from kubeboot.artifacts.lock import LockData
from kubeboot.artifacts.source import ReleaseSource
from kubeboot.base import user_files
from kubeboot.config.spec import ClusterSpec


def lock(spec: ClusterSpec, archs: Sequence[str]) -> Iterator[str]:
    """Yield the additions to the lock file."""
    for arch in archs:
        with commands.open_stock(commands.with_origin(spec, None), arch, offline=True) as stock:
            known = stock.lock_data if spec.artifacts.locked else sources.user_lock(spec.artifacts).read()
            yield from _lock_entries(spec, stock, known)


def pull(spec: ClusterSpec, archs: Sequence[str], to: Path | None) -> Iterator[str]:
    """Yield the additions to the lock file, the cache and the directory `to`."""
    for arch in archs:
        with commands.open_stock(commands.with_origin(spec, None), arch, offline=True) as stock:
            yield from _downloads(spec, stock)
            if to is not None:
                _require_writable(to / directory.LOCK)
                missing = _find_missing(stock, to, lambda url, _: directory.relative_path(url))
                yield from (f"copy {name} for {arch} to {to}" for name in missing)


def create_bundle(specs: Sequence[ClusterSpec], arch: str, to: Path) -> Iterator[str]:
    """Yield the downloads that a bundle needs, and then the bundle."""
    for spec in specs:
        with commands.open_stock(spec, arch, offline=True) as stock:
            if spec.artifacts.is_offline:
                stock.verify()
            else:
                yield from _downloads(spec, stock)
    _require_writable(to)
    versions = " and ".join(spec.kubernetes_version for spec in specs)
    yield f"{user_files.describe_write(to)}, a bundle of Kubernetes {versions} for {arch}"


def _lock_entries(spec: ClusterSpec, stock: ReleaseSource, known: LockData) -> Iterator[str]:
    unlocked = upstream.missing_entries(stock.release, known)
    if unlocked and spec.artifacts.locked:
        raise upstream.unlocked_error(unlocked)
    path = sources.user_lock(spec.artifacts).path
    yield from (f"add the checksum of {name} for {stock.release.arch} to {path}" for name in unlocked)


def _downloads(spec: ClusterSpec, stock: ReleaseSource) -> Iterator[str]:
    yield from _lock_entries(spec, stock, stock.lock_data)
    root = sources.cache_directory(spec.artifacts)
    missing = _find_missing(stock, root, lambda _, digest: oci.blob_name(digest))
    yield from (f"download {name} for {stock.release.arch} to {root}" for name in missing)


def _find_missing(
    stock: ReleaseSource, root: Path, locate: Callable[[str, str], str | Path]
) -> Iterator[str]:
    """Yield the artifacts without an intact copy in `root`. `locate` finds a file by its URL and digest."""
    for url in stock.release.urls():
        entry = stock.lock_data.files.get(url)
        if entry is None or not _is_intact(root / locate(url, entry.digest), entry.digest):
            yield url
    for name in stock.release.image_names():
        entry = stock.lock_data.image(name, stock.release.arch)
        if entry is None or not _has_image(root, entry.digest):
            yield name


def _has_image(root: Path, digest: str) -> bool:
    manifest = root / oci.blob_name(digest)
    return _is_intact(manifest, digest) and all(
        _is_intact(root / oci.blob_name(blob.digest), blob.digest)
        for blob in oci.parse_manifest(manifest.read_bytes()).blobs
    )


def _is_intact(path: Path, digest: str) -> bool:
    try:
        return f"sha256:{cache.file_sha256(path)}" == digest
    except OSError:
        return False


def _require_writable(path: Path) -> None:
    try:
        user_files.check_writable(path, parents=True)
    except OSError as error:
        raise invalid_artifact(f"{path} cannot be written: {error.strerror}") from None
