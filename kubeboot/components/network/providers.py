"""Selects the implementation of a cluster's pod network."""

from __future__ import annotations

from collections.abc import Mapping

from kubeboot.components.network.cilium_network import Cilium
from kubeboot.components.network.flannel_network import Flannel
from kubeboot.components.network.interface import PodNetwork
from kubeboot.components.network.other_pod_network import OwnNetwork
from kubeboot.config.spec import ClusterSpec

IMPLEMENTATIONS: Mapping[str, type[PodNetwork]] = {"flannel": Flannel, "cilium": Cilium, "none": OwnNetwork}
DIRECTORIES = frozenset(path for each in IMPLEMENTATIONS.values() for path in each.directories)


def of(spec: ClusterSpec) -> PodNetwork:
    """Return the cluster's pod network."""
    return IMPLEMENTATIONS[spec.networking.pod_network](spec)
