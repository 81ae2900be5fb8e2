"""Reads that are collected and then fetched in one batch (host.ssh.batch)."""

from __future__ import annotations

import contextlib
import contextvars
from collections.abc import Callable, Iterable, Iterator
from typing import Protocol, TypeVar, runtime_checkable

from kubeboot.host.api import HostView, NotFetchedYet

T = TypeVar("T")

_IS_COLLECTING = contextvars.ContextVar("is_collecting", default=False)


@runtime_checkable
class BatchedView(Protocol):
    """A view that collects the reads that it cannot answer yet."""

    def fetch(self) -> None:
        """Fetch all collected reads."""
        ...


@contextlib.contextmanager
def collecting() -> Iterator[None]:
    """Let this thread's reads raise NotFetchedYet. The caller must catch it, fetch, and repeat the block."""
    token = _IS_COLLECTING.set(True)
    try:
        yield
    finally:
        _IS_COLLECTING.reset(token)


def is_collecting() -> bool:
    """Return whether a view may defer a read. Otherwise nobody would repeat it, so it must run at once."""
    return _IS_COLLECTING.get()


def fetch_and_read(view: HostView, read: Callable[[], T]) -> T:
    """Return the result of `read`, which is repeated until the view has fetched all that it needs."""
    while True:
        try:
            with collecting():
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
