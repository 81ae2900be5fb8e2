"""The reads of a command that changes nothing: each is made once, and may start before it is needed.

Outside of a `scope`, `once` and `ahead` keep nothing, so a changing command never sees an old value.
"""

from __future__ import annotations

import contextlib
import contextvars
import functools
import threading
import time
from collections.abc import Callable, Hashable, Iterator
from concurrent.futures import Future
from typing import Any, TypeVar, cast

T = TypeVar("T")
_Read = TypeVar("_Read", bound=Callable[..., object])

_GRACE = 1.0
"""Seconds to wait for reads that were started ahead, and that nobody has needed."""
_is_afresh = contextvars.ContextVar("is_afresh", default=False)


class Scope:
    """The results so far, shared by all threads. `is_thorough`: the command examines whole machines."""

    current: Scope | None = None

    def __init__(self, *, is_thorough: bool = False) -> None:
        self.is_thorough = is_thorough
        self._reads: dict[Hashable, Future[Any]] = {}
        self.started: list[threading.Event] = []

    def find(self, key: Hashable) -> Any:  # noqa: ANN401 - whatever was read
        """Return the result of a read that has succeeded, or else None."""
        future = self._reads.get(key)
        return future.result() if future and future.done() and not future.exception() else None

    @contextlib.contextmanager
    def claim(self, key: Hashable) -> Iterator[tuple[Future[Any], bool]]:
        """Yield a read's future, and whether the block must set its result.

        Those who are waiting share the error of the block. A later caller tries again.
        """
        own = Future[Any]()
        future = self._reads.setdefault(key, own)
        try:
            yield future, future is own
        except BaseException as error:
            if future is own and not own.done():
                self.forget(key)
                own.set_exception(error)
            raise

    def forget(self, key: Hashable) -> None:
        del self._reads[key]


@contextlib.contextmanager
def scope(*, is_thorough: bool = False) -> Iterator[None]:
    """Declare that no thread changes a machine or a cluster, or waits for a change, within the block."""
    outer = Scope.current
    Scope.current = outer or Scope(is_thorough=is_thorough)
    try:
        yield
    finally:
        try:
            finish_reads()
        finally:
            Scope.current = outer


@contextlib.contextmanager
def afresh() -> Iterator[None]:
    """Within the block, this thread neither reuses nor keeps a read, because it watches for a change."""
    token = _is_afresh.set(True)
    try:
        yield
    finally:
        _is_afresh.reset(token)


def is_afresh() -> bool:
    return _is_afresh.get()


def is_active() -> bool:
    return Scope.current is not None


def once(key: Hashable, read: Callable[[], T], keeps: Callable[[T], bool] = lambda _: True) -> T:
    """Return the result of `read`, or of an earlier read with this key that `keeps` has accepted."""
    current = Scope.current
    if current is None or _is_afresh.get():
        return read()
    with current.claim(key) as (future, is_own):
        result: T = read() if is_own else future.result()
        if is_own:
            if not keeps(result):
                current.forget(key)
            future.set_result(result)
        return result


def cached(read: _Read) -> _Read:
    """Return a function that reuses results, also without a scope. Threads share a read that has begun."""
    remembered = functools.cache(read)
    turns: dict[Hashable, threading.Lock] = {}

    def read_cached(*args: Hashable) -> object:
        with turns.setdefault(args, threading.Lock()):
            return remembered(*args)

    return cast(_Read, read_cached)


def ahead(*reads: Callable[[], object]) -> None:
    """Start these reads together, so that the code that follows finds their results.

    That code also reports their errors, because it repeats a read that has failed.
    """
    current = Scope.current
    if current is None:
        return

    def run(read: Callable[[], object], finished: threading.Event) -> None:
        with contextlib.suppress(Exception):
            read()
        finished.set()

    for read in reads:
        current.started.append(finished := threading.Event())
        threading.Thread(target=run, args=(read, finished), name="ahead", daemon=True).start()


def finish_reads() -> None:
    """Wait briefly for the reads of `ahead`, which would otherwise reopen a client that is closed next."""
    end = time.monotonic() + _GRACE
    for finished in Scope.current.started if Scope.current else ():
        finished.wait(max(end - time.monotonic(), 0.0))
