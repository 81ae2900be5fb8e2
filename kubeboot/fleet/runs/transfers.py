"""The progress of the files that are on their way to one machine."""

from __future__ import annotations

import contextlib
import dataclasses
import math
from collections.abc import Callable, Iterable, Iterator

from kubeboot.engine.events import Emit, Transfer, TransferRoute
from kubeboot.host.downloads import OnProgress

_INTERVAL = 1.0
"""Seconds between two events about one file, and before its remaining time is estimated."""
_SMALL = 100_000
"""Bytes below which a file is reported only if it is slow."""


@dataclasses.dataclass(frozen=True)
class Transfers:
    """Reports a machine's transfers as events."""

    host: str
    emit: Emit
    clock: Callable[[], float]

    @contextlib.contextmanager
    def track(self, name: str, route: TransferRoute) -> Iterator[OnProgress]:
        """Yield the function that receives one file's progress."""
        began = reported = self.clock()
        state = Transfer(self.host, name, route, 0, 0)

        def update(done: int, total: int) -> None:
            nonlocal state, reported
            now, total = self.clock(), total and max(total, done)
            left = math.ceil((total - done) * (now - began) / done) if done and total else None
            state = Transfer(self.host, name, route, done, total, left)
            if now - reported >= _INTERVAL:
                reported = now
                self.emit(state)

        try:
            yield update
        finally:
            if reported > began or state.done >= _SMALL:
                self.emit(dataclasses.replace(state, seconds_left=0, finished=True))

    def sending(self, name: str, chunks: Iterable[bytes], size: int) -> Iterator[bytes]:
        """Yield the chunks, and report how many bytes the consumer has taken."""
        with self.track(name, "workstation") as update:
            done = 0
            for chunk in chunks:
                yield chunk
                done += len(chunk)
                update(done, size)
