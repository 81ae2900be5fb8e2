"""Compares new machines with each other. Before there is a cluster, duplicates can only be found there."""

from __future__ import annotations

import dataclasses
import itertools
import threading
from collections.abc import Sequence

from kubeboot.config.spec import ClusterSpec
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.runs.tasks import Task
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.preflight import checks
from kubeboot.preflight.joining import CLONE_CHECKS
from kubeboot.preflight.model import ClusterToJoin, Finding, PreflightContext


class NewMachines:
    """New machines in the order in which they were checked. Safe to use from several threads."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._tasks: dict[str, Task] = {}

    def add(self, task: Task) -> tuple[Task, ...]:
        """Add a machine unless it is known, and return the machines that were added before it."""
        with self._lock:
            self._tasks.setdefault(task.name, task)
            return tuple(itertools.takewhile(lambda other: other.name != task.name, self._tasks.values()))


def with_joining_nodes(cluster: Cluster, earlier: Sequence[Task]) -> Cluster:
    """Return the cluster with the number of earlier machines that will need a pod range too."""
    names = {other.node.name for other in earlier if other.node and other.node.is_node}
    joining = len(names - {peer.name for peer in cluster.surroundings.peers})
    surroundings = dataclasses.replace(cluster.surroundings, joining=joining)
    return dataclasses.replace(cluster, surroundings=surroundings)


def check_new_machines(task: Task, earlier: Sequence[Task], ignored: frozenset[str]) -> tuple[Finding, ...]:
    """Find duplicate machine IDs and addresses, and a clock that differs from the first machine's."""
    if task.node is None or not earlier:
        return ()
    peers = tuple(
        NodeInfo(other.node.name, other.machine.facts.machine_id, addresses=(other.node.address,))
        for other in earlier
        if other.node is not None
    )
    surroundings = ClusterToJoin(
        peers, clock_skew=task.machine.clock_offset - earlier[0].machine.clock_offset
    )
    return find_duplicates(task, surroundings, ignored)


def find_duplicates(task: Task, others: ClusterToJoin, ignored: frozenset[str]) -> tuple[Finding, ...]:
    """Find machines with this one's ID or address."""
    if task.node is None:
        return ()
    facts, view = task.machine.facts, task.machine.view()
    context = PreflightContext(ClusterSpec(), task.node, facts, view, cluster=others)
    return checks.run_checks(context, CLONE_CHECKS, ignored)
