"""Reads that are collected and then fetched in one batch (host.ssh.batch)."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Protocol, TypeVar, runtime_checkable

from kubeboot.host.api import HostView, NotFetchedYet

T = TypeVar("T")


@runtime_checkable
class BatchedView(Protocol):
    """A view that collects the reads that it cannot answer yet."""

    def fetch(self) -> None:
        """Fetch all collected reads."""
        ...


def fetch_and_read(view: HostView, read: Callable[[], T]) -> T:
    """Return the result of `read`, which is repeated until the view has fetched all that it needs."""
    while True:
        try:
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
