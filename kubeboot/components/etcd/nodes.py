"""Nodes that are missing from a restored snapshot, or have a different pod CIDR in it.

A kubelet registers its Node only at startup, and the machine's pods have addresses from the Node's pod CIDR.
Machines that joined after the snapshot was taken therefore keep their current Nodes.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping

from kubeboot.components.etcd import local_member
from kubeboot.engine.step import Check, Drift, Later, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.etcd.stored_objects import NODES, StoredCluster, pod_range


def kept_nodes(current: StoredCluster, restored: StoredCluster) -> dict[str, bytes | None]:
    """Return the Nodes to change in the restored data, by key: a stored Node, or None for one to delete.

    A Node that was removed after the snapshot is restored, unless another Node now has its pod CIDR.
    """
    if not current.uid or current.uid != restored.uid:
        return {}
    kept: dict[str, bytes | None] = {
        name: node
        for name, node in current.nodes.items()
        if name not in restored.nodes or pod_range(node) != pod_range(restored.nodes[name])
    }
    used = {pod_range(node) for node in current.nodes.values()} - {""}
    removed = restored.nodes.keys() - current.nodes.keys()
    kept |= {name: None for name in removed if pod_range(restored.nodes[name]) in used}
    return {f"{restored.prefix}{NODES}{name}": node for name, node in kept.items()}


class KeepNodes(Step):
    """etcd has these Nodes (see `kept_nodes`) before an API server reads them."""

    nodes: Mapping[str, bytes | None] = dataclasses.field(repr=False)

    def check(self, view: View, values: Values) -> Check:
        if view.host.stat(local_member.PARKED_MANIFESTS) is None:
            return Later("the restored data")
        count = len(self._changes(view))
        return Drift(f"carry over {count} Nodes from before the restore", "change") if count else Ok()

    def apply(self, target: Target, values: Values) -> None:
        target.etcd.write_values(self._changes(target.view))

    def _changes(self, view: View) -> dict[str, bytes | None]:
        directories = {f"{key.rpartition('/')[0]}/" for key in self.nodes}
        stored = {key: node for path in directories for key, node in view.etcd.read_values(path).items()}
        return {key: node for key, node in self.nodes.items() if stored.get(key) != node}
