"""Virtual time for the waits of code that is tested outside a data centre."""

from __future__ import annotations

import contextlib
import dataclasses
import threading
from collections.abc import Callable, Iterator
from unittest import mock

from kubeboot.base import waiting


@dataclasses.dataclass
class Pauses(waiting.Clock):
    """A clock that advances only by pauses. `during` changes the world in each of them."""

    during: Callable[[float], object]
    seconds: float = 0.0

    def now(self) -> float:
        return self.seconds

    def pause(self, seconds: float, stop: threading.Event) -> bool:
        self.seconds += max(seconds, 1e-6)
        self.during(seconds)
        return stop.is_set()


@contextlib.contextmanager
def skipped(during: Callable[[float], object] = lambda seconds: None) -> Iterator[Pauses]:
    """Skip the pauses of all waits in the block, however much processor time their probes take."""
    clock = Pauses(during)
    with mock.patch.object(waiting, "CLOCK", clock), mock.patch.object(waiting, "MAX_CPU_SHARE", 1e9):
        yield clock


def call_in_each(during: Callable[[float], object]) -> None:
    """Within `skipped`, call this function in each pause from now on."""
    assert isinstance(waiting.CLOCK, Pauses)
    waiting.CLOCK.during = during
