"""Repeats requests to the API, etcd, SSH and registries while they fail temporarily.

A command remembers each server's outage, so only the first request waits for a server that is down.
"""

from __future__ import annotations

import contextlib
import contextvars
import dataclasses
import itertools
import math
from collections.abc import Callable, Hashable, Iterable, Iterator
from typing import TypeVar

from kubeboot import errors, timeouts, waiting
from kubeboot.unknown import Unknown

T = TypeVar("T")

SHORT = 15.0
"""Seconds for a server that may not exist: it refuses connections, or has never responded."""
LONG = 150.0
"""Seconds for a server that has responded, and is now slow, busy or not ready.

An API server has one etcd client for each resource, and another for /readyz. After an outage of etcd, each
reconnects with its own backoff of up to two minutes, plus jitter. Until then, its requests hang.
"""
_PAUSES = (0.1, 0.2, 0.5, 0.5, 0.5, 0.5)
_LAST_PAUSE = 1.0

CLOCK = waiting.CLOCK


@dataclasses.dataclass
class _Server:
    has_responded: bool = False
    failing_since: float = math.inf
    last_failure: float = -math.inf

    def outage_start(self, now: float) -> float:
        """An outage that nobody has observed for a while may be over."""
        is_recent = now - self.last_failure <= timeouts.extended(SHORT)
        return min(self.failing_since, now) if is_recent else now


@dataclasses.dataclass
class _Command:
    is_brief: bool = False
    servers: dict[Hashable, _Server] = dataclasses.field(default_factory=dict)


_commands = [_Command()]
_period_ends = contextvars.ContextVar[list[float] | None]("period_ends", default=None)


@contextlib.contextmanager
def command(*, is_brief: bool = False) -> Iterator[None]:
    """Start a command, which knows nothing about any server.

    A brief command reports an outage instead of waiting for its end: every server gets the SHORT period, and
    those that have never responded share it.
    """
    _commands.append(_Command(is_brief))
    try:
        yield
    finally:
        _commands.pop()


def _server(key: Hashable) -> _Server:
    return _commands[-1].servers.setdefault(key, _Server())


def record_response(server: Hashable) -> None:
    """Record that this server exists, even if its response was an error."""
    _server(server).has_responded = True


def call(
    request: Callable[[], T], server: Hashable, *, is_check: bool = False, is_optional: bool = False
) -> T:
    """Repeat `request` while it raises a temporary error. At the end of the period, raise the last one.

    It must be safe to repeat: a write checks the result of its previous attempt. `server` is any key for the
    server and the route to it. Within a wait, there is one attempt if the request `is_check` of the server's
    health, or if the server has never responded. A request that `is_optional` gets only the SHORT period.
    """
    current, state, is_probe = _commands[-1], _server(server), waiting.is_probing()
    begun = CLOCK.now()
    since, pauses = state.outage_start(begun), itertools.chain(_PAUSES, itertools.repeat(_LAST_PAUSE))
    deadline = waiting.Deadline(0.0, clock=CLOCK)
    failures: list[errors.KubebootError] = []

    def period_end(error: errors.KubebootError) -> float:
        start = since
        if current.is_brief and not state.has_responded:
            silent = [each for each in tuple(current.servers.values()) if not each.has_responded]
            start = min(since, *(each.failing_since for each in silent))
        is_long = state.has_responded and error.may_last and not (current.is_brief or is_optional)
        return start + timeouts.extended(LONG if is_long else SHORT)

    def attempt() -> tuple[T] | waiting.NotYet:
        try:
            result = request()
        except errors.KubebootError as error:
            if not error.is_temporary:
                raise
            failures.append(error)
            now = CLOCK.now()
            if state.last_failure < begun:
                state.failing_since = since
            state.failing_since, state.last_failure = min(state.failing_since, now), now
            end = period_end(error)
            if (ends := _period_ends.get()) is not None:
                ends.append(end)
            is_last = (is_probe and (is_check or not state.has_responded)) or now + error.retry_after > end
            deadline.seconds = 0.0 if is_last else end - begun
            return waiting.NotYet(error.message, error.retry_after or next(pauses))
        state.has_responded, state.failing_since = True, math.inf
        return (result,)

    outcome = waiting.poll(attempt, "an answer", deadline, report=waiting.silently if is_probe else None)
    if not isinstance(outcome, waiting.Expired):
        return outcome[0]
    error, tried = failures[-1], CLOCK.now() - since
    if not is_probe and tried >= 1.0:
        error.record_attempts(tried)
    raise error


def first(candidates: Iterable[T], problem_of: Callable[[T], str | None]) -> T | Unknown:
    """Return the first candidate whose health check finds no problem.

    All are checked in turn, until the retry period of each has ended. Within a wait, each is checked once.
    """
    is_probe, unchecked = waiting.is_probing(), iter(candidates)
    checked: list[T] = []
    problems: list[str] = []
    deadline = waiting.Deadline(0.0, clock=CLOCK)

    def attempt() -> tuple[T] | waiting.NotYet:
        problems.clear()
        with _collected_periods() as ends:
            for position, candidate in enumerate(itertools.chain(tuple(checked), unchecked)):
                checked[position : position + 1] = [candidate]
                if (problem := problem_of(candidate)) is None:
                    return (candidate,)
                problems.append(problem)
        deadline.seconds = 0.0 if is_probe else deadline.elapsed + max(ends, default=-math.inf) - CLOCK.now()
        return waiting.NotYet("; ".join(dict.fromkeys(problems)) or "no server is known", _LAST_PAUSE)

    outcome = waiting.poll(attempt, "a server that is ready", deadline)
    if not isinstance(outcome, waiting.Expired):
        return outcome[0]
    error = errors.Unreachable(outcome.state)
    if not is_probe and outcome.waited >= 1.0:
        error.record_attempts(outcome.waited)
    return Unknown(error)


@contextlib.contextmanager
def _collected_periods() -> Iterator[list[float]]:
    """Collect the times until which this thread's failed checks would have been repeated outside a wait."""
    ends: list[float] = []
    token = _period_ends.set(ends)
    try:
        yield ends
    finally:
        _period_ends.reset(token)
