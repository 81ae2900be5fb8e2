"""Reads that are collected and then fetched in one batch (host.ssh.batch)."""

from __future__ import annotations

import contextlib
import contextvars
from collections.abc import Callable, Iterable, Iterator
from typing import Protocol, TypeVar, runtime_checkable

from kubeboot.host.api import HostView, NotFetchedYet

T = TypeVar("T")

_COLLECTING = contextvars.ContextVar[tuple[HostView, ...] | None]("collecting", default=None)
"""The views that were passed to the innermost `collecting` block, or None outside of such a block."""


@runtime_checkable
class BatchedView(Protocol):
    """A view that collects the reads that it cannot answer yet."""

    def fetch(self) -> None:
        """Fetch all collected reads."""
        ...


@contextlib.contextmanager
def collecting(*views: HostView) -> Iterator[None]:
    """Let this thread's reads raise NotFetchedYet. The caller must catch it, fetch, and repeat the block.

    Only the caller fetches for `views`. A fetch inside the block would send an incomplete batch.
    """
    token = _COLLECTING.set(views)
    try:
        yield
    finally:
        _COLLECTING.reset(token)


def is_collecting() -> bool:
    """Return whether a view may defer a read. Otherwise nobody would repeat it, so it must run at once."""
    return _COLLECTING.get() is not None


def fetch_and_read(view: HostView, read: Callable[[], T]) -> T:
    """Return the result of `read`, which is repeated until the view has fetched all that it needs."""
    if any(view is each for each in _COLLECTING.get() or ()):
        return read()
    while True:
        try:
            with collecting(view):
                return read()
        except NotFetchedYet:
            if not isinstance(view, BatchedView):
                raise
            view.fetch()


def read_together(reads: Iterable[Callable[[], T]]) -> list[T]:
    """Return the results of all reads. If one is missing it raises, after all have been requested."""
    results: list[T] = []
    incomplete = False
    for read in reads:
        try:
            results.append(read())
        except NotFetchedYet:
            incomplete = True
    if incomplete:
        raise NotFetchedYet
    return results
