"""A fake clock that advances only when a test sets it or the code under test waits."""

from __future__ import annotations

import dataclasses


@dataclasses.dataclass
class Clock:
    """A clock in seconds that can be called in place of time.monotonic."""

    now: float = 0.0

    def __call__(self) -> float:
        return self.now

    def wait(self, seconds: float) -> None:
        """Advance the clock, in place of time.sleep."""
        self.now += seconds
