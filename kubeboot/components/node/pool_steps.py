"""The steps that give a machine the packages, modules, sysctls, files and services of its pools."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator, Sequence

from kubeboot.config.node import NodeSettings
from kubeboot.engine.step import Step

FILE = "pool/file/"
"""The id of a file's step is this, and the path without its first slash."""
ON_MACHINE = ("pool/undo/", "pool/packages/", "pool/module/", "pool/sysctl/", FILE, "pool/service/")
"""The groups of these steps. They precede the kubelet, unlike the steps for a pool's labels and taints."""


def steps(node: NodeSettings, files: Sequence[Step] = ()) -> tuple[Step, ...]:
    """Return the steps of a machine's pools. `files` are the steps for `node.pools.files`."""
    return tuple(_in_turn((files,)))


def _in_turn(groups: Iterable[Sequence[Step]]) -> Iterator[Step]:
    """Let each group require the last one before it that has steps."""
    earlier = frozenset[str]()
    for group in filter(None, groups):
        yield from (dataclasses.replace(step, requires=step.requires | earlier) for step in group)
        earlier = frozenset(step.id for step in group)
