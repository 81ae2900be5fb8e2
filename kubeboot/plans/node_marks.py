"""Decides which labels and taints a Node has from its pools, and which it no longer has."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable

from kubeboot.components.kubelet.config import may_register
from kubeboot.config import pool_marks
from kubeboot.config.node import NodeSettings
from kubeboot.config.pool_marks import PoolMarks
from kubeboot.config.spec import ClusterSpec, NodeOptions, Pool


def add(
    node: NodeSettings,
    spec: ClusterSpec,
    stored: ClusterSpec | None,
    host: NodeOptions | None,
    in_files: frozenset[str],
    on_node: Iterable[str],
) -> NodeSettings:
    """Return the settings with the marks of the machine's pools.

    `host`: the machine's own entry, if known. `in_files`: the marks that its kubelet has from pools.
    `on_node`: the keys of its Node's labels.
    """
    if not node.is_node:
        return node
    of_host = set(pool_marks.of(host or NodeOptions()))
    if host is None or not node.pools.trusted:  # The files then stand in for the host's entry.
        kept_taints = pool_marks.join({}, node.taints if node.keeps_taints else ())
        of_host |= {*node.inherited_labels, *kept_taints} - in_files
    is_server = node.role == "control_plane"
    given, vouched, withheld = dict[str, str](), set[str](), set[str]()
    for pool in filter(spec.pools.__contains__, node.pools.names):
        marks = {name: each for name, each in pool_marks.of(spec.pools[pool]).items() if name not in of_host}
        left_out = set() if pool in node.pools.trusted else {name for name in marks if not _is_free(name)}
        given |= {name: value for name, value in marks.items() if name not in left_out}
        vouched |= marks.keys() - left_out if is_server or pool in node.pools.trusted else set()
        withheld |= left_out
    former = frozenset(filter(_is_free, in_files - given.keys() - of_host))
    return dataclasses.replace(
        node,
        pools=dataclasses.replace(
            node.pools, withheld_labels=tuple(sorted(withheld.difference(given, on_node)))
        ),
        marks=PoolMarks(
            given,
            pool_marks.join(dict(node.labels), node.taints if is_server or not node.keeps_taints else ()),
            frozenset(vouched),
            former=former if is_server else frozenset(),
            doubtful=frozenset() if is_server else former,
            dropped=_dropped(stored, spec) if stored else frozenset(),
        ),
    )


def _dropped(before: ClusterSpec, after: ClusterSpec) -> frozenset[tuple[str, str]]:
    return frozenset(
        mark
        for name, pool in before.pools.items()
        for mark in pool_marks.of(pool).items() - pool_marks.of(after.pools.get(name, Pool())).items()
    )


def _is_free(name: str) -> bool:
    """Return whether a kubelet can register with this label or taint."""
    return ":" in name or may_register(name)
