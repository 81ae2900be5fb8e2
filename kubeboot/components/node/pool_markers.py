"""A Node's record of the labels and taints from its pools: one label each, which no kubelet can write.

So a later run can remove them, however long the machine was off, and leaves those of others alone.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Mapping

from kubeboot.config import pool_marks
from kubeboot.config.node import NodeSettings
from kubeboot.engine.step import CLUSTER, Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import ApiView
from kubeboot.kube.objects import cluster
from kubeboot.kube.objects.names import shortened
from kubeboot.steps.objects import ApiStep

PREFIX = "kubeboot.node-restriction.kubernetes.io/pool-"
GIVEN = ""
DROPPED = "dropped"
"""The value for a mark that a pool has lost, on a Node that may have got it elsewhere."""


def marker(name: str) -> str:
    """Return the key of the label that records this label or taint."""
    return PREFIX + hashlib.sha256(name.encode()).hexdigest()[:32]


def recorded(marks: Mapping[str, str], value: str = GIVEN) -> set[str]:
    """Return the names of those of a Node's marks whose marker has this value."""
    return {name for name in marks if marks.get(marker(name)) == value}


class NoteDroppedMarks(ApiStep):
    """Workers that have a mark which a pool loses, and no record of it, get one before the pool is stored.

    A worker that has joined by itself has none. Without this, only its own files would say later that the
    mark was a pool's.
    """

    dropped: frozenset[tuple[str, str]]

    def _check(self, view: View) -> Check:
        names = [name for name, _ in self._unrecorded(view.api)]
        return Drift(f"note what their pools lose on {shortened(names)}", "change") if names else Ok()

    def apply(self, target: Target, values: Values) -> None:
        for name, labels in self._unrecorded(target.api):
            target.api.patch_merge("v1", "Node", name, {"metadata": {"labels": labels}})

    def _unrecorded(self, api: ApiView) -> Iterator[tuple[str, dict[str, str]]]:
        for node in cluster.read_nodes(api):
            lost = self.dropped.intersection(pool_marks.join(node.labels, node.taints).items())
            labels = {marker(name): DROPPED for name, _ in sorted(lost) if marker(name) not in node.labels}
            if labels and not node.control_plane:
                yield node.name, labels


def cluster_steps(node: NodeSettings) -> tuple[Step, ...]:
    """Return the step for a run in which a pool loses a label or taint."""
    step = NoteDroppedMarks(
        id="pool/dropped",
        title="Note the labels and taints that pools lose",
        on=CLUSTER,
        requires=frozenset({"control-plane/ready"}),
        dropped=node.marks.dropped,
    )
    return (step,) if step.dropped else ()
