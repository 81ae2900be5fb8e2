"""The labels and taints that pools give to a Node.

Both are called marks here. A label's name is its key, and a taint's is `key:effect`.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping

from kubeboot.config.spec import NodeOptions, Pool

Marks = Mapping[str, str]
"""Values by name."""
Taint = tuple[str, str, str]
"""(key, value, effect)."""

_COMMENT = "# From pools, with the machine's own values:"


@dataclasses.dataclass(frozen=True)
class PoolMarks:
    """What a run does about the marks of one Node. Created by `plans.node_marks`."""

    given: Marks = dataclasses.field(default_factory=dict)
    """Those of its pools, unless the host sets them itself."""
    underlying: Marks = dataclasses.field(default_factory=dict)
    """The values that return when a pool no longer sets them."""
    vouched: frozenset[str] = frozenset()
    """Those of `given` that do not rest on a worker's claim. The Node records them."""
    former: frozenset[str] = frozenset()
    """They are from a pool and are removed, even if the Node has no record of them."""
    doubtful: frozenset[str] = frozenset()
    """They stay, because only the worker's files say that they are from a pool."""
    dropped: frozenset[tuple[str, str]] = frozenset()
    """The names and values that any pool of the cluster loses in this run."""


def join(labels: Mapping[str, str], taints: Iterable[Taint]) -> dict[str, str]:
    """Return labels and taints as marks."""
    return {**labels, **{f"{key}:{effect}": value for key, value, effect in taints}}


def of(section: Pool | NodeOptions) -> dict[str, str]:
    """Return the marks that a section of the Cluster file sets."""
    return join(section.labels, ((taint.key, taint.value, taint.effect) for taint in section.taints or ()))


def labels(marks: Marks) -> dict[str, str]:
    """Return the labels among the marks."""
    return {name: value for name, value in marks.items() if ":" not in name}


def taints(marks: Marks) -> tuple[Taint, ...]:
    """Return the taints among the marks."""
    parts = ((name.partition(":"), value) for name, value in marks.items())
    return tuple((key, value, effect) for (key, is_taint, effect), value in parts if is_taint)


def comment(names: Iterable[str], own: Marks) -> str:
    """Return the line with which a kubelet's file tells the marks of pools from the machine's `own`."""
    words = [f"{name}={own[name]}" if name in own else name for name in sorted(names)]
    return f"{_COMMENT} {' '.join(words)}\n" if words else ""


def without_pools(marks: Marks, text: str) -> tuple[Marks, frozenset[str]]:
    """Return the machine's own marks among those of a kubelet's file, and the names of its pools' marks."""
    line = next((each for each in text.splitlines() if each.startswith(_COMMENT)), "")
    words = [word.partition("=") for word in line.removeprefix(_COMMENT).split()]
    names = frozenset(name for name, _, _ in words)
    own = {name: value for name, has_value, value in words if has_value}
    kept = (name for name in marks if name in own or name not in names)
    return {name: own.get(name, marks[name]) for name in kept}, names
