"""Rules for the names of pools, and for the machines that are put into them."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from kubeboot.config import pools, syntax
from kubeboot.config.problems import FieldPath, Problem, did_you_mean, quote_value
from kubeboot.config.spec import ClusterSpec

_GROUPS = frozenset(
    {"control_plane", "kube_control_plane", "kube_master", "kube_node", "k8s_cluster", "ungrouped", "bastion"}
)
"""These groups of inventories would select other machines than a pool of that name."""


def check_names(spec: ClusterSpec) -> Iterator[Problem]:
    """Yield the problems of the names in the section `pools`."""
    for name in spec.pools.keys() - {*pools.IMPLICIT}:
        if wrong := syntax.check_pool_name(name):
            yield Problem(("pools", name), f"{quote_value(name)} {wrong}")
        elif name.replace("-", "_") in _GROUPS:
            fix = f"choose another name; the pools of the roles are {', '.join(pools.IMPLICIT[1:])}"
            yield Problem(("pools", name), f"`{name}` is a group of inventories", fix)


def check_chosen(names: Iterable[str]) -> Iterator[Problem]:
    """Yield the problems of a machine's list of pools that no cluster can resolve."""
    for number, name in enumerate(names):
        if name in pools.IMPLICIT:
            why = "has all machines" if name == pools.ALL else "has the machines of that role, and no others"
            yield Problem(("pools", number), f"the pool `{name}` {why}", "omit it")
        elif wrong := syntax.check_pool_name(name):
            yield Problem(("pools", number), f"{quote_value(name)} {wrong}")


def check_known(at: FieldPath, names: Iterable[str], known: Collection[str]) -> Iterator[Problem]:
    """Yield a problem for each of a machine's pools that is not among the known ones."""
    others = sorted({*known} - {*pools.IMPLICIT})
    for number, name in enumerate(names):
        if name not in (*known, *pools.IMPLICIT):
            fix = f"use one of {', '.join(others)}" if others else "add it to the section `pools`"
            yield Problem((*at, number), f"there is no pool `{name}`", did_you_mean(name, others) or fix)
