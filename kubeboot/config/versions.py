"""Supported Kubernetes versions, the etcd for each, and the allowed version skew."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Mapping


@dataclasses.dataclass(frozen=True)
class Release:
    """The pinned release of a minor version, and the etcd minor version that kubeadm uses with it."""

    version: str
    etcd: str


RELEASES: Mapping[int, Release] = {
    33: Release("v1.33.13", etcd="3.5"),
    34: Release("v1.34.12", etcd="3.6"),
    35: Release("v1.35.12", etcd="3.6"),
    36: Release("v1.36.8", etcd="3.6"),
    37: Release("v1.37.3", etcd="3.7"),
    38: Release("v1.38.0-rc.0", etcd="3.7"),
}
"""The supported releases, by minor version."""

OLDEST = min(RELEASES)
DEFAULT = 37
"""The minor version of new clusters. A later one is installed only if the user names it."""
OLDEST_FOR_NEW_CLUSTER = 34
"""Earlier minor versions are supported only for adopting, running and upgrading existing clusters."""
MAX_KUBELET_SKEW = 3
MAX_CONTROL_PLANE_SKEW = 1
OLDEST_CONTAINERD = (2, 0)
"""The oldest containerd for new Nodes."""

_VERSION = re.compile(r"^(?:v|stable-)?([0-9]{1,3})\.([0-9]{1,3})(?:\.([0-9]{1,4}))?\Z")
_CANDIDATE = "-rc.0"


@dataclasses.dataclass(frozen=True, order=True)
class Version:
    """A release, or the release candidate that precedes it."""

    major: int
    minor: int
    patch: int
    is_final: bool = True

    def __str__(self) -> str:
        return f"v{self.major}.{self.minor}.{self.patch}{'' if self.is_final else _CANDIDATE}"


_CANDIDATES = {"1.38.0-rc.0": Version(1, 38, 0, is_final=False)}
"""The only supported pre-releases. An entry must stay for as long as a cluster can be upgraded from it."""


def parse(text: str) -> Version | None:
    """Parse `v1.37.3` or `1.37.3`; `1.37` and `stable-1.37` mean the pinned release. Otherwise None."""
    match = _VERSION.match(text)
    if match is None:
        return _CANDIDATES.get(text.removeprefix("v"))
    major, minor = int(match[1]), int(match[2])
    if match[3] is not None:
        return Version(major, minor, int(match[3]))
    pinned = RELEASES.get(minor) if major == 1 else None
    return parse(pinned.version) if pinned else Version(major, minor, 0)


def numbers(text: str) -> tuple[int, ...]:
    """Return the numbers in any program's version, such as (3, 7, 3, 0) for `v3.7.3-0`, or else nothing."""
    return tuple(map(int, re.findall("[0-9]{1,9}", text))) if re.match(r"v?[0-9]+\.[0-9]", text) else ()


def minor_of(version: str) -> str:
    """Return `v1.37` for `v1.37.3`."""
    return ".".join(version.split(".")[:2])


def candidate_warning(text: str) -> str | None:
    """Return a warning if the version is a release candidate."""
    version = parse(text)
    if version is None or version.is_final:
        return None
    return f"{version} is a release candidate, which is not meant for production"


def normalize(text: str) -> str:
    """Return the version as Kubernetes writes it. Any other text is returned unchanged."""
    version = parse(text)
    return str(version) if version else text


def is_minor(text: str) -> bool:
    """Return whether this is a version without a patch number, such as `1.37`."""
    match = _VERSION.match(text)
    return match is not None and match[3] is None


def is_other_minor(running: str, target: str) -> bool:
    """Return whether both texts are valid versions with different minor versions."""
    old, new = parse(running), parse(target)
    return old is not None and new is not None and old.minor != new.minor


def resets_readiness(kubelet: str) -> bool:
    """Return whether a restarted kubelet reports probed pods as not ready at first (kubernetes#100277)."""
    return is_before(kubelet, 35)


def is_before(text: str, minor: int) -> bool:
    """Return whether this is a valid version with an earlier minor version."""
    version = parse(text)
    return version is not None and version.minor < minor


def upgrade_path(source: Version, target: Version) -> tuple[Version, ...]:
    """Return the versions to install in order, up to the target. No minor version can be skipped."""
    between = (parse(RELEASES[minor].version) for minor in range(source.minor + 1, target.minor))
    return (*filter(None, between), target)


def is_supported(version: Version) -> bool:
    """Return whether kubeboot can install this version."""
    return version.major == 1 and version.minor in RELEASES


def list_supported() -> str:
    """Return the supported versions for messages: `v1.36.x and v1.37.x`."""
    *others, newest = (f"v1.{minor}.x" for minor in sorted(RELEASES))
    return f"{', '.join(others)} and {newest}"


def kubelet_skew(apiserver: Version, kubelet: Version) -> str | None:
    """Return the version skew problem between a kubelet and an API server, or None."""
    if (kubelet.major, kubelet.minor) > (apiserver.major, apiserver.minor):
        return f"kubelet {kubelet} is newer than the API server, {apiserver}"
    if apiserver.minor - kubelet.minor > MAX_KUBELET_SKEW:
        return f"kubelet {kubelet} is more than {MAX_KUBELET_SKEW} minor versions behind {apiserver}"
    return None


def control_plane_skew(newest: Version, other: Version) -> str | None:
    """Return the version skew problem between two control plane components, or None."""
    if other > newest:
        return control_plane_skew(other, newest)
    if newest.minor - other.minor > MAX_CONTROL_PLANE_SKEW:
        return f"{other} is more than {MAX_CONTROL_PLANE_SKEW} minor version behind {newest}"
    return None
