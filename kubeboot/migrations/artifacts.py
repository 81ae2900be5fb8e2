"""What the bundles, locks and pins of earlier versions lack, or have in a higher version than today's."""

from __future__ import annotations

from collections.abc import Mapping

LATER_IMAGES = frozenset({"kube-network-policies"})
"""Components whose images are missing from bundles before version 1.0."""
LATER_BINARIES = frozenset({"crictl"})
"""Binaries that older bundles, locks and mirrors lack; a cluster works without them."""

# Version 1.2 lowered these pins. Whatever has the higher version keeps it, until the pin is raised.
LOWERED_BINARIES = frozenset({("cni-flannel", "v1.9.1-flannel1")})
"""No kubeboot has pinned an older version of these, so any other file that kubeboot installed is newer."""
LOWERED_IMAGES: Mapping[str, str] = {
    "ghcr.io/headlamp-k8s/headlamp:v0.45.0": "ghcr.io/headlamp-k8s/headlamp:v0.46.0",
}
"""The higher version of each addon's image."""
