"""The reads of a command that changes nothing: each is made once, and may start before it is needed.

Outside of a `scope`, nothing is remembered or read ahead, so a changing command never sees an old value.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Hashable, Iterator
from concurrent.futures import Future
from typing import Any, TypeVar

T = TypeVar("T")


class Scope:
    """The results so far, shared by all threads. `is_thorough`: the command examines whole machines."""

    current: Scope | None = None

    def __init__(self, *, is_thorough: bool = False) -> None:
        self.is_thorough = is_thorough
        self._reads: dict[Hashable, Future[Any]] = {}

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
        Scope.current = outer


def is_active() -> bool:
    return Scope.current is not None


def once(key: Hashable, read: Callable[[], T], keeps: Callable[[T], bool] = lambda _: True) -> T:
    """Return the result of `read`, or of an earlier read with this key that `keeps` has accepted."""
    current = Scope.current
    if current is None:
        return read()
    with current.claim(key) as (future, is_own):
        result: T = read() if is_own else future.result()
        if is_own:
            if not keeps(result):
                current.forget(key)
            future.set_result(result)
        return result


def ahead(*reads: Callable[[], object]) -> None:
    """Start these reads together, so that the code that follows finds their results.

    That code also reports their errors, because it repeats a read that has failed.
    """
    current = Scope.current

    def run(read: Callable[[], object]) -> None:
        if Scope.current is current:
            with contextlib.suppress(Exception):
                read()

    for read in reads if current else ():
        threading.Thread(target=run, args=(read,), name="ahead", daemon=True).start()
