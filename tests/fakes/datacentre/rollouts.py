"""How many replicas each ReplicaSet of a workload gets next, as in Kubernetes' pkg/controller/deployment."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple


class Size(NamedTuple):
    """The wanted and the ready pods of a ReplicaSet."""

    wanted: int
    ready: int


def resolve(limit: int | str, total: int, rounded: Callable[[float], int]) -> int:
    return limit if isinstance(limit, int) else rounded(total * int(limit.rstrip("%")) / 100)


def next_sizes(spec: Any, new: Size, old: Sequence[Size]) -> list[int]:
    """Return the size of the new ReplicaSet, and those of the old ones."""
    wanted, strategy = spec.get("replicas", 1), spec.get("strategy", {})
    if not any(each.wanted for each in old):
        return [wanted, *(0 for _ in old)]
    if strategy.get("type") == "Recreate":
        return [0, *(0 for _ in old)]
    limits = strategy.get("rollingUpdate") or strategy.get("canary") or {}
    surge = resolve(limits.get("maxSurge", "25%"), wanted, math.ceil)
    unavailable = resolve(limits.get("maxUnavailable", "25%"), wanted, math.floor) or int(not surge)
    canaries = _canaries(limits.get("steps", ()), wanted)
    before = sum(each.wanted for each in old)
    size = min(canaries, max(new.wanted, wanted + surge - before))
    # Old pods that are not ready go first, and ready ones only while enough remain.
    room = min(before + min(new.ready, size) - (wanted - unavailable), before - (wanted - canaries))
    sizes = [each.wanted for each in old]
    for kept in ([each.ready for each in old], [0] * len(old)):
        for index, least in enumerate(kept):
            fewer = max(min(sizes[index] - least, room), 0)
            sizes[index], room = sizes[index] - fewer, room - fewer
    return [size, *sizes]


def _canaries(steps: Sequence[Any], wanted: int) -> int:
    """Return how many new pods there may be. Nobody promotes a Rollout that has paused."""
    if not any("pause" in each for each in steps):
        return wanted
    return math.ceil(wanted * steps[0]["setWeight"] / 100)
