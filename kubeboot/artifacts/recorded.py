"""Releases that use the versions recorded in a catalog or a lock file instead of the pinned versions.

Clusters, directories and lock files stay usable when the pins change, because
what they record takes precedence wherever the pinned version cannot be used.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterable

from kubeboot.artifacts import releases
from kubeboot.artifacts.api import Catalog
from kubeboot.artifacts.lock import Entry, LockData
from kubeboot.artifacts.releases import Executable, ImageRef, Release
from kubeboot.config.versions import numbers

_VERSION = re.compile(r"v\d+\.\d+\.\d+(?:-flannel\d+|-rc\.\d+)?")
_SAME_MINOR = frozenset({"etcd"})
"""Components whose minor version belongs to the Kubernetes minor. A lock file may hold several."""


def from_catalog(release: Release, catalog: Catalog) -> Release:
    """Return the release with the catalog's version of each binary and image that both have."""
    versions = {binary.name: binary.version for binary in catalog.binaries}
    names = {image.component: image.name for image in catalog.images}
    return dataclasses.replace(
        release,
        executables=tuple(
            releases.find_executable(each.name, versions.get(each.name, each.version), release.arch)
            for each in release.executables
        ),
        images=tuple(
            ImageRef(each.component, names.get(each.component, each.name)) for each in release.images
        ),
    ).without_optional(lambda each: each.name not in versions)


def image_digests(catalog: Catalog, unless_in: LockData) -> LockData:
    """Return the digests of the catalog's images as lock data, because their tags may have moved since."""
    return LockData(
        images={
            image.name: {catalog.arch: Entry(image.digest.removeprefix("sha256:"))}
            for image in catalog.images
            if image.digest and unless_in.image(image.name, catalog.arch) is None
        }
    )


def from_lock(release: Release, lock_data: LockData, exact: frozenset[str] = frozenset()) -> Release:
    """Return the release with the newest locked version of everything whose pinned version is not locked.

    Kubernetes' own binaries and images keep their version, and so do the projects and components in
    `exact`. An optional binary without any locked version is left out.
    """

    def executable(pinned: Executable) -> Executable:
        is_fixed = releases.project_of(pinned.name) in exact or pinned.version == release.kubernetes_version
        if is_fixed or _is_locked(pinned, release.arch, lock_data):
            return pinned
        return next(iter(_locked_executables(pinned.name, release.arch, lock_data)), pinned)

    def image(pinned: ImageRef) -> ImageRef:
        is_fixed = pinned.component in exact or pinned.name.endswith(f":{release.kubernetes_version}")
        if is_fixed or lock_data.image(pinned.name, release.arch):
            return pinned
        others = (name for name, archs in lock_data.images.items() if release.arch in archs)
        fitting = (name for name in others if _can_replace(name, pinned))
        return ImageRef(pinned.component, max(fitting, key=_tag_numbers, default=pinned.name))

    return dataclasses.replace(
        release,
        executables=tuple(map(executable, release.executables)),
        images=tuple(map(image, release.images)),
    ).without_optional(lambda each: not _is_locked(each, release.arch, lock_data))


def kubernetes_versions(lock_data: LockData) -> frozenset[str]:
    """Return the Kubernetes versions whose kubelet is locked, for any architecture."""
    return frozenset(
        kubelet.version
        for arch in releases.ARCHITECTURES
        for kubelet in _locked_executables("kubelet", arch, lock_data)
    )


def tool_versions(name: str, arch: str, lock_data: LockData) -> tuple[str, ...]:
    """Return every locked version of a tool, the newest first."""
    pattern = re.compile(re.escape(releases.find_tool(name, "@", arch).url).replace("@", "([^/]+)"))
    found = (match[1] for url in lock_data.files if (match := pattern.fullmatch(url)))
    return tuple(sorted(found, key=lambda each: (numbers(each)[:3], "-" not in each), reverse=True))


def _locked_executables(name: str, arch: str, lock_data: LockData) -> Iterable[Executable]:
    """Every locked version of a binary, the newest first."""
    versions = {found for place in (*lock_data.files, *lock_data.images) for found in _VERSION.findall(place)}
    candidates = (releases.find_executable(name, each, arch) for each in sorted(versions, key=numbers)[::-1])
    return (candidate for candidate in candidates if _is_locked(candidate, arch, lock_data))


def _is_locked(executable: Executable, arch: str, lock_data: LockData) -> bool:
    return executable.url in lock_data.files or lock_data.image(executable.image, arch) is not None


def _can_replace(name: str, pinned: ImageRef) -> bool:
    """Return whether the image is another version of the pinned one."""
    if name.rpartition(":")[0] != pinned.name.rpartition(":")[0] or "@" in name:
        return False
    return pinned.component not in _SAME_MINOR or _tag_numbers(name)[:2] == _tag_numbers(pinned.name)[:2]


def _tag_numbers(image: str) -> tuple[int, ...]:
    return numbers(image.rpartition(":")[2])
