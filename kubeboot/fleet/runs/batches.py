"""The order in which workers are changed."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar

T = TypeVar("T")


def worker_batches(workers: Sequence[T]) -> list[list[T]]:
    """Split workers into one canary and then one batch with all the rest."""
    return [list(batch) for batch in (workers[:1], workers[1:]) if batch]
