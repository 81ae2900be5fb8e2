"""The one loop that waits. It owns the clock, --timeout-scale, Ctrl-C, the progress line and the message.

`retries` builds on it for requests that fail temporarily. Its docstring lists the variables that a caller
sets for a block, of which three are kept here: `probing`, `printed_by` and `interrupted_by`.
"""

from __future__ import annotations

import contextlib
import contextvars
import dataclasses
import threading
import time
from collections.abc import Callable, Iterator
from typing import NoReturn, TypeVar

from kubeboot.base import errors, timeouts

T = TypeVar("T")

INTERVAL = 0.1
"""Seconds between two probes. Asking a local API server takes about 3 ms."""
MAX_CPU_SHARE = 0.05
"""The share of one CPU that a wait may take, so slow machines are probed less often."""
QUIET_SECONDS = 5.0
"""A wait that ends sooner has no progress line."""
_TICK = 0.001
"""The last pause ends this much after the deadline, whatever the rounding."""
_RUN_AGAIN = "run the same command again; `kubeboot doctor` looks for the cause"

Report = Callable[[str], None]
"""Receives the state that a probe has observed, whenever it changes."""


@dataclasses.dataclass(frozen=True)
class NotYet:
    """A probe's result while the wait must go on. `pause` replaces the interval before the next probe."""

    state: str
    pause: float | None = None


@dataclasses.dataclass(frozen=True)
class Expired:
    """A wait that has reached its deadline. `error` is set if the last probe got no answer."""

    what: str
    state: str
    waited: float
    error: errors.KubebootError | None = None

    def __bool__(self) -> NoReturn:
        raise TypeError("test for Expired with isinstance")

    @property
    def message(self) -> str:
        return f"waited {self.waited:.0f}s for {self.what}: {self.state}"


class Clock:
    """The time of all waits."""

    def now(self) -> float:
        return time.monotonic()

    def pause(self, seconds: float, stop: threading.Event) -> bool:
        """Return whether `stop` was set within this time."""
        return stop.wait(seconds)


CLOCK = Clock()


class Deadline:
    """A time limit that starts now. Several waits can share it.

    It is multiplied by --timeout-scale, unless it `is_exact` because the user has chosen it.
    """

    def __init__(self, seconds: float, *, is_exact: bool = False, clock: Clock | None = None) -> None:
        self.clock = clock or CLOCK
        self.seconds = seconds if is_exact else timeouts.scaled(seconds)
        self._start = self.clock.now()

    @property
    def elapsed(self) -> float:
        return self.clock.now() - self._start

    @property
    def remaining(self) -> float:
        return max(self.seconds - self.elapsed, 0.0)

    def shorten(self, seconds: float) -> None:
        """End at most this many scaled seconds from now."""
        self.seconds = min(self.seconds, self.elapsed + timeouts.scaled(seconds))


_stops = [threading.Event()]
_printers: list[Report] = [lambda line: None]
_is_probing = contextvars.ContextVar("is_probing", default=False)


def interrupted_by(stop: threading.Event) -> contextlib.AbstractContextManager[None]:
    """Within the block, the waits of all threads raise Interrupted once `stop` is set."""
    return timeouts.pushed(_stops, stop)


def printed_by(print_line: Report) -> contextlib.AbstractContextManager[None]:
    """Within the block, this function prints the progress lines of all threads."""
    return timeouts.pushed(_printers, print_line)


@contextlib.contextmanager
def assigned(variable: contextvars.ContextVar[T], value: T) -> Iterator[None]:
    """Within the block, the variable has this value for this thread."""
    token = variable.set(value)
    try:
        yield
    finally:
        variable.reset(token)


def probing() -> contextlib.AbstractContextManager[None]:
    """Declare that this thread's caller asks again, so that a health check need not confirm a failure."""
    return assigned(_is_probing, True)


def is_probing() -> bool:
    """Return whether this thread is within `probing`, as every probe of `poll` is."""
    return _is_probing.get()


def silently(state: str) -> None:
    """The Report of a wait whose progress is already shown, or is of no interest."""


def poll(
    probe: Callable[[], T | NotYet],
    what: str,
    limit: float | Deadline,
    *,
    interval: float = INTERVAL,
    report: Report | None = None,
    stop: threading.Event | None = None,
    may_print: Callable[[], bool] = lambda: True,
) -> T | Expired:
    """Call `probe` at least once, until it returns something else than NotYet or the limit is reached.

    A temporary error counts as NotYet, and other errors end the wait. `what` completes "waiting for".
    Without `report`, a long wait prints one progress line, if it then `may_print`.
    """
    deadline = limit if isinstance(limit, Deadline) else Deadline(limit)
    reported: str | None = None
    while True:
        cpu_before, error = time.thread_time(), None
        try:
            with probing():
                result = probe()
        except errors.KubebootError as failure:
            if not failure.is_temporary:
                raise
            result, error = NotYet(failure.message), failure
        if not isinstance(result, NotYet):
            return result
        if not deadline.remaining:
            return Expired(what, result.state, deadline.elapsed, error)
        if report is not None and result.state != reported:
            report(reported := result.state)
        elif reported is None and deadline.elapsed + (result.pause or 0.0) >= QUIET_SECONDS:
            reported = result.state
            if may_print():
                _printers[-1](f"waiting up to {deadline.seconds:.0f}s for {what}: {reported}")
        paced = max(interval, (time.thread_time() - cpu_before) / MAX_CPU_SHARE)
        pause = paced if result.pause is None else result.pause
        if deadline.clock.pause(min(pause, deadline.remaining + _TICK), stop or _stops[-1]):
            raise errors.Interrupted(f"stopped while waiting for {what}")


def until(
    probe: Callable[[], T | NotYet],
    what: str,
    limit: float | Deadline,
    *,
    hint: str = _RUN_AGAIN,
    interval: float = INTERVAL,
    report: Report | None = None,
) -> T:
    """Like `poll`, but raise TimedOut with the last state at the limit."""
    result = poll(probe, what, limit, interval=interval, report=report)
    if isinstance(result, Expired):
        raise errors.TimedOut(result.message, hint=hint) from result.error
    return result


def unless(problem: str | None) -> NotYet | None:
    """Return the result of a probe that yields a problem, or None if there is none."""
    return None if problem is None else NotYet(problem)
