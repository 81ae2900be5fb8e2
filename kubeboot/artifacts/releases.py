"""The artifacts of each Kubernetes version, from the lock file in the package."""

from __future__ import annotations

import dataclasses
import functools
import re
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Any

from kubeboot.artifacts import lock
from kubeboot.artifacts.http import invalid_artifact
from kubeboot.base import installation, yaml_text
from kubeboot.config import versions
from kubeboot.migrations.artifacts import LATER_BINARIES

ARCHITECTURES = ("amd64", "arm64")
UPSTREAM_REPOSITORY = "registry.k8s.io"


@dataclasses.dataclass(frozen=True)
class Executable:
    """A binary: a file at `url`, or the `member` of an archive at `url` or of an `image`."""

    name: str
    version: str
    path: str
    url: str = ""
    checksums_url: str = ""
    image: str = ""
    member: str = ""


@dataclasses.dataclass(frozen=True)
class ImageRef:
    """An image: its component and full name."""

    component: str
    name: str


@dataclasses.dataclass(frozen=True)
class Release:
    """The artifacts for one Kubernetes version and architecture."""

    kubernetes_version: str
    arch: str
    executables: tuple[Executable, ...]
    images: tuple[ImageRef, ...]

    def without_optional(self, is_missing: Callable[[Executable], bool]) -> Release:
        """Return the release without the missing binaries that a cluster does not need."""
        kept = (each for each in self.executables if not (each.name in LATER_BINARIES and is_missing(each)))
        return dataclasses.replace(self, executables=tuple(kept))

    def urls(self) -> tuple[str, ...]:
        """Return the URLs of all files, without duplicates."""
        return tuple(dict.fromkeys(executable.url for executable in self.executables if executable.url))

    def image_names(self) -> tuple[str, ...]:
        """Return the names of all images, without duplicates, including those that contain a binary."""
        sources = (executable.image for executable in self.executables if executable.image)
        return tuple(dict.fromkeys((*(image.name for image in self.images), *sources)))

    def members(self, url_or_image: str) -> tuple[str, ...]:
        """Return the files that are used from an archive or an image."""
        return tuple(
            executable.member
            for executable in self.executables
            if executable.member and url_or_image in (executable.url, executable.image)
        )


@functools.cache
def _lock_file() -> Mapping[str, Any]:
    table: Mapping[str, Any] = yaml_text.load(installation.read(installation.PACKAGE / "artifacts/lock.yaml"))
    return table


def shipped_lock() -> lock.LockData:
    """Return the checksums and digests in the package's lock file."""
    return lock.parse(_lock_file()["known"])


def find_release(
    version: str,
    arch: str,
    repository: str = UPSTREAM_REPOSITORY,
    optional: frozenset[str] = frozenset(),
    addons: Mapping[str, str] = MappingProxyType({}),
    unused: frozenset[str] = frozenset(),
) -> Release:
    """Return the release for a Kubernetes version: any patch of a supported minor.

    `repository` replaces registry.k8s.io. `optional`: optional components to include. `addons`: the images of
    addons, by component. `unused`: components to leave out.
    """
    component_versions = pinned_versions(version)
    if arch not in ARCHITECTURES:
        raise invalid_artifact(
            f"architecture {arch} is not supported", f"kubeboot supports {' and '.join(ARCHITECTURES)}"
        )
    table = _lock_file()
    executables = tuple(
        find_executable(name, component_versions[entry["project"]], arch)
        for name, entry in table["binaries"].items()
        if name not in unused
    )
    pictures = tuple(
        ImageRef(
            component,
            in_repository(_fill(entry["name"], component_versions[entry["project"]]), repository),
        )
        for component, entry in table["images"].items()
        if component not in unused and (component in optional or not entry.get("optional"))
    )
    extra = tuple(ImageRef(component, in_repository(name, repository)) for component, name in addons.items())
    return Release(component_versions["kubernetes"], arch, executables, (*pictures, *extra))


def pinned_versions(version: str) -> Mapping[str, str]:
    """Return the version of each project for a Kubernetes version."""
    kubernetes = versions.parse(version)
    release_versions: Mapping[str, str] | None = (
        _lock_file()["releases"].get(f"{kubernetes.major}.{kubernetes.minor}")
        if kubernetes is not None
        else None
    )
    if release_versions is None:
        raise invalid_artifact(
            f"this version of kubeboot does not support Kubernetes {version}",
            f"it supports {versions.list_supported()}",
        )
    return {**release_versions, "kubernetes": str(kubernetes)}


def project_of(binary: str) -> str:
    """Return the project that publishes a binary, or "" if kubeboot does not install it."""
    return str(_lock_file()["binaries"].get(binary, {}).get("project", ""))


def project_of_image(component: str) -> str:
    """Return the project that publishes a component's image, or "" for an addon's."""
    return str(_lock_file()["images"].get(component, {}).get("project", ""))


def identify(artifact: str) -> tuple[str, str]:
    """Return the project and the version, without its `v`, of a URL or an image name; else empty strings."""
    table = _lock_file()
    places = [(name, each.get("url") or each["image"]) for name, each in table["projects"].items()]
    places += [(each["project"], each["name"]) for each in table["images"].values()]
    for project, place in places:
        # The last part is enough, and artifacts.imageRepository changes the rest of an image's name.
        tail = place if "://" in place else place.rpartition("/")[2]
        pattern = re.escape(_fill(tail, "@", arch="%", name="%")).replace("@", "v?([^/]+)")
        if match := re.fullmatch(f"(?:.*/)?{pattern.replace('%', '[^/]+')}", artifact):
            return project, match[1] if match.lastindex else ""
    return "", ""


def previous_version(project: str) -> str:
    """Return the proven release before a project's pin, or "" if none is known."""
    return str(_lock_file()["previous"].get(project, ""))


def find_executable(name: str, version: str, arch: str) -> Executable:
    """Where upstream publishes this version of a binary."""
    entry = _lock_file()["binaries"][name]
    project = _lock_file()["projects"][entry["project"]]
    url = _fill(project.get("url", ""), version, arch=arch, name=name)
    return Executable(
        name=name,
        version=version,
        path=entry["path"],
        url=url,
        checksums_url=_fill(project.get("sums", ""), version, arch=arch, url=url),
        image=_fill(project.get("image", ""), version),
        member=entry.get("member", ""),
    )


def pinned_tools() -> Mapping[str, str]:
    """Return the version of each file that is used only where kubeboot runs."""
    return {name: entry["version"] for name, entry in _lock_file()["tools"].items()}


def find_tool(name: str, version: str, arch: str) -> Executable:
    """Where upstream publishes this version of a tool. It has no installation path."""
    project = _lock_file()["projects"][name]
    url = _fill(project["url"], version, arch=arch)
    member = _fill(project.get("member", ""), version, arch=arch)
    return Executable(name, version, "", url, _fill(project["sums"], version, url=url), member=member)


def _fill(pattern: str, version: str, **words: str) -> str:
    return pattern.format(version=version, number=version.removeprefix("v"), **words)


def in_repository(name: str, repository: str) -> str:
    """An image of registry.k8s.io in another repository, where kubeadm has CoreDNS at the top level."""
    if repository == UPSTREAM_REPOSITORY or not name.startswith(f"{UPSTREAM_REPOSITORY}/"):
        return name
    path = name.removeprefix(f"{UPSTREAM_REPOSITORY}/").removeprefix("coredns/")
    return f"{repository}/{path}"
