"""The order in which workers are changed."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar

T = TypeVar("T")


def worker_batches(workers: Sequence[T], size: int | None = None) -> list[list[T]]:
    """Split workers into one canary and then batches of `size`, by default one batch with all the rest."""
    if not workers:
        return []
    step = size or len(workers)
    return [[workers[0]], *(list(workers[start : start + step]) for start in range(1, len(workers), step))]
