"""Pins that are lower than those of kubeboot 1.1 or older. Whatever has the higher version keeps it.

An entry has no effect once its pin is raised.
"""

from __future__ import annotations

from collections.abc import Mapping

from kubeboot.artifacts.api import Binary

BINARIES = frozenset({("cni-flannel", "v1.9.1-flannel1")})
"""No kubeboot has pinned an older version of these, so any other file that kubeboot installed is newer."""
ADDON_IMAGES: Mapping[str, str] = {
    "ghcr.io/headlamp-k8s/headlamp:v0.45.0": "ghcr.io/headlamp-k8s/headlamp:v0.46.0",
}
"""The higher version of each image."""


def is_lowered(binary: Binary) -> bool:
    """Return whether kubeboot 1.1 or older may have installed a newer version of this binary."""
    return (binary.name, binary.version) in BINARIES
