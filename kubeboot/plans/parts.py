"""The part of a machine that each step belongs to. Staged runs select their steps by part."""

from __future__ import annotations

from collections.abc import Mapping

from kubeboot.components.cluster import addons
from kubeboot.engine.step import CLUSTER, Part, Step

GROUPS: Mapping[str, Part] = {
    **dict.fromkeys(addons.PHASES, Part.CLUSTER_OBJECTS),
    **dict.fromkeys(("addons", "cluster", "token"), Part.CLUSTER_OBJECTS),
    **dict.fromkeys(("artifacts", "images"), Part.PREPARATION),
    **dict.fromkeys(
        ("approver", "kubeconfig", "packages", "packet-rules", "pki", "renewal", "snapshots", "trees"),
        Part.PREREQUISITES,
    ),
    **dict.fromkeys(
        (
            "cleanup",
            "crictl",
            "firewall",
            "hook",
            "kernel",
            "kubelet",
            "load-balancer",
            "node",
            "pool",
            "runtime",
            "virtual-ip",
        ),
        Part.MACHINE,
    ),
    "control-plane": Part.API_SERVER,
    "defrag": Part.PREREQUISITES,
    "etcd": Part.ETCD,
    "identity": Part.PREREQUISITES,
    "journal": Part.PREREQUISITES,
    "migrate": Part.PREREQUISITES,
    "ports": Part.PREREQUISITES,
    "repair": Part.MACHINE,
}
"""The part for steps that declare none, by step group. There is no default: a new group needs an entry."""


def part_of(step: Step) -> Part:
    """Return the part that the step declares, or else the part of its group."""
    return step.part or GROUPS[step.id.partition("/")[0]]


def is_cluster_object(step: Step) -> bool:
    """Return whether the step changes, or waits for, something that all Nodes share."""
    return step.on == CLUSTER or part_of(step) is Part.CLUSTER_OBJECTS
