"""The order in which workers change."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar

T = TypeVar("T")


def worker_batches(workers: Sequence[T], size: int | None = None) -> list[list[T]]:
    """One worker alone, so that a bad change breaks only that one; then `size` at a time, by default all."""
    if not workers:
        return []
    step = size or len(workers)
    return [[workers[0]], *(list(workers[start : start + step]) for start in range(1, len(workers), step))]
