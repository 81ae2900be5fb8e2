"""The order in which workers are changed."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import TypeVar

from kubeboot.config.pools import IMPLICIT

T = TypeVar("T")


def split_canaries(
    workers: Sequence[T], pools_of: Callable[[T], Collection[str]], done: Sequence[T] = ()
) -> tuple[list[T], list[T]]:
    """Return the first worker of each pool, and the others. The workers in no pool have a canary too."""

    def kinds(worker: T) -> set[str]:
        return set(pools_of(worker)).difference(IMPLICIT) or {""}

    canaries, others, tried = list[T](), list[T](), {kind for worker in done for kind in kinds(worker)}
    for worker in workers:
        (others if kinds(worker) <= tried else canaries).append(worker)
        tried |= kinds(worker)
    return canaries, others
