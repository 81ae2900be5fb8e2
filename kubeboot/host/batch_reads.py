"""Reads that are collected and then fetched in one batch (host.ssh.batch)."""

from __future__ import annotations

import contextlib
import contextvars
import functools
from collections.abc import Callable, Hashable, Iterable, Iterator
from typing import Protocol, TypeVar, runtime_checkable

from kubeboot.base import errors, read_only
from kubeboot.host.api import CommandFailed, HostView, NotFetchedYet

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


def prefetch(view: HostView, *reads: Callable[[], object]) -> None:
    """Let a batched view fetch together what these functions read. Their later calls raise their errors."""

    def request(read: Callable[[], object]) -> None:
        with contextlib.suppress(CommandFailed, errors.ConfigInvalid):
            read()

    if isinstance(view, BatchedView):
        fetch_and_read(view, lambda: read_together(functools.partial(request, read) for read in reads))


def beside_batch(view: HostView, name: Hashable, probe: Callable[[], T]) -> T:
    """Return the result of a network probe. A read-only command runs it while the next batch is fetched."""
    scope = read_only.Scope.current
    if scope is None or not isinstance(view, BatchedView):
        return probe()
    shared = functools.partial(read_only.once, (view, name), probe)
    if is_collecting() and not scope.find(started := (view, name, "started")):
        read_only.once(started, lambda: True)
        read_only.ahead(shared)
        raise NotFetchedYet
    return shared()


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
