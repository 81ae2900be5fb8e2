"""Calls a function if a block takes too long. All blocks share one thread, because each command has one."""

from __future__ import annotations

import contextlib
import math
import threading
import time
from collections.abc import Callable, Iterator


class Watchdog:
    """Thread-safe. Its thread ends when no block is left to watch."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._watched: dict[object, tuple[float, Callable[[], None]]] = {}
        self._wakes_at: float | None = None

    @contextlib.contextmanager
    def watching(self, seconds: float, expire: Callable[[], None]) -> Iterator[None]:
        key, deadline = object(), time.monotonic() + seconds
        with self._changed:
            if self._wakes_at is None:
                threading.Thread(target=self._watch, name="watchdog", daemon=True).start()
                self._wakes_at = math.inf
            self._watched[key] = deadline, expire
            if deadline < self._wakes_at:
                self._changed.notify()
        try:
            yield
        finally:
            with self._changed:
                self._watched.pop(key, None)

    def _watch(self) -> None:
        with self._changed:
            while self._watched:
                key = min(self._watched, key=lambda each: self._watched[each][0])
                self._wakes_at, expire = self._watched[key]
                if (left := self._wakes_at - time.monotonic()) > 0:
                    self._changed.wait(min(left, threading.TIMEOUT_MAX))
                else:  # Closing one connection may block, and must not delay the others.
                    del self._watched[key]
                    threading.Thread(target=expire, daemon=True).start()
            self._wakes_at = None
