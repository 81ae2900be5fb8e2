"""Selects the implementation of a cluster's pod network."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from kubeboot.components.network import cilium_cleanup
from kubeboot.components.network.cilium_network import Cilium
from kubeboot.components.network.flannel_network import Flannel
from kubeboot.components.network.interface import PodNetwork
from kubeboot.components.network.other_pod_network import OwnNetwork
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Step
from kubeboot.engine.undo import Undo

IMPLEMENTATIONS: Mapping[str, type[PodNetwork]] = {"flannel": Flannel, "cilium": Cilium, "none": OwnNetwork}
DIRECTORIES = frozenset(path for each in IMPLEMENTATIONS.values() for path in each.directories)


def of(spec: ClusterSpec) -> PodNetwork:
    """Return the cluster's pod network."""
    return IMPLEMENTATIONS[spec.networking.pod_network](spec)


def cleanup_steps(host: str, undo_list: Iterable[tuple[str, Undo]]) -> tuple[Step, ...]:
    """Return the further steps of a reset, which knows the pod network only from the machine's journal."""
    return cilium_cleanup.steps(host) if cilium_cleanup.is_recorded(undo_list) else ()
