"""Repeats requests to the API, etcd, SSH and registries while they fail temporarily.

A command remembers each server's outage, so only the first request waits for a server that is down.
"""

from __future__ import annotations

import contextlib
import contextvars
import dataclasses
import itertools
import math
from collections.abc import Callable, Hashable, Iterable
from typing import Generic, TypeVar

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
_PAUSES = (0.1, 0.2, 0.5, 0.5, 0.5, 0.5, 1.0)
"""Seconds before each repetition. The last value applies to all further ones."""

CLOCK = waiting.CLOCK


@dataclasses.dataclass
class _Server:
    has_responded: bool = False
    failing_since: float = math.inf
    last_failure: float = -math.inf
    final_error: errors.KubebootError | None = None
    """Set when a brief command has given up this server."""

    def outage_start(self, now: float) -> float:
        """An outage that nobody has observed for a while may be over."""
        is_recent = now - self.last_failure <= timeouts.extended(SHORT)
        return min(self.failing_since, now) if is_recent else now


@dataclasses.dataclass
class _Command:
    is_brief: bool = False
    servers: dict[Hashable, _Server] = dataclasses.field(default_factory=dict)

    def silence_start(self, now: float) -> float:
        """Return since when the servers that have never responded have been failing."""
        silent = (each for each in tuple(self.servers.values()) if not each.has_responded)
        return min((each.outage_start(now) for each in silent), default=now)


_commands = [_Command()]
_periods = contextvars.ContextVar[list[tuple[float, float]] | None]("periods", default=None)
"""Collects the start and the length of the period that each of this thread's failed checks has."""
_is_optional = contextvars.ContextVar("is_optional", default=False)


def command(*, is_brief: bool = False) -> contextlib.AbstractContextManager[None]:
    """Start a command, which knows nothing about any server.

    A brief command reports an outage instead of waiting for its end: every server gets the SHORT period, and
    those that have never responded share it.
    """
    return timeouts.pushed(_commands, _Command(is_brief))


def is_brief() -> bool:
    """Return whether the command reports an outage instead of waiting for its end."""
    return _commands[-1].is_brief


def briefly() -> contextlib.AbstractContextManager[None]:
    """Within the block, this thread's requests get only the SHORT period."""
    return waiting.assigned(_is_optional, True)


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
    state = _server(server)
    if state.final_error is not None and not state.has_responded:
        state.last_failure = CLOCK.now()
        state.final_error.record_attempts(state.last_failure - state.failing_since)
        raise state.final_error
    return _Request(request, state, is_check, is_optional or _is_optional.get()).repeat()


class _Request(Generic[T]):
    """The attempts of one request."""

    def __init__(self, send: Callable[[], T], server: _Server, is_check: bool, is_optional: bool) -> None:
        self._send, self._server, self._is_check, self._is_optional = send, server, is_check, is_optional
        self._command, self._is_probe = _commands[-1], waiting.is_probing()
        self._begun = CLOCK.now()
        self._since = server.outage_start(self._begun)
        self._deadline = waiting.Deadline(0.0, clock=CLOCK)
        self._failures: list[errors.KubebootError] = []

    def repeat(self) -> T:
        report = waiting.silently if self._is_probe else None
        outcome = waiting.poll(self._attempt, "an answer", self._deadline, report=report)
        if not isinstance(outcome, waiting.Expired):
            return outcome[0]
        error, tried = self._failures[-1], CLOCK.now() - min(self._since, self._begun)
        if not self._is_probe and tried >= 1.0:
            error.record_attempts(tried)
        raise error

    def _attempt(self) -> tuple[T] | waiting.NotYet:
        try:
            result = self._send()
        except errors.KubebootError as error:
            if not error.is_temporary:
                raise
            pause = error.retry_after or _PAUSES[min(len(self._failures), len(_PAUSES) - 1)]
            self._record(error, CLOCK.now())
            return waiting.NotYet(error.message, pause)
        self._server.has_responded, self._server.failing_since = True, math.inf
        return (result,)

    def _record(self, error: errors.KubebootError, now: float) -> None:
        """Record a failure, and set the deadline to the end of its period."""
        server, is_brief = self._server, self._command.is_brief
        is_long = server.has_responded and error.may_last and not (is_brief or self._is_optional)
        period = timeouts.extended(LONG if is_long else SHORT)
        if is_brief and not server.has_responded:
            self._since = min(self._since, self._command.silence_start(self._begun))
        elif server.has_responded and not self._failures and self._since == self._begun <= now - period:
            self._since = now  # One slow attempt is never the whole period.
        if server.last_failure < self._begun:
            server.failing_since = self._since
        server.failing_since, server.last_failure = min(server.failing_since, now), now
        self._failures.append(error)
        end = self._since + period
        if (periods := _periods.get()) is not None:
            periods.append((self._since, period))
        if is_brief and now >= end:
            server.final_error = error
        is_single = self._is_probe and (self._is_check or not server.has_responded)
        self._deadline.seconds = 0.0 if is_single or now + error.retry_after > end else end - self._begun


def first(candidates: Iterable[T], problem_of: Callable[[T], str | None]) -> T | Unknown:
    """Return the first candidate whose health check finds no problem.

    All are checked in turn, until the retry period of each has ended. Within a wait, each is checked once.
    """
    is_probe, unchecked = waiting.is_probing(), iter(candidates)
    checked: list[T] = []
    problems: dict[int, str] = {}
    deadline, latest_start = waiting.Deadline(0.0, clock=CLOCK), math.inf

    def attempt() -> tuple[T] | waiting.NotYet:
        nonlocal latest_start
        periods: list[tuple[float, float]] = []
        with waiting.assigned(_periods, periods):
            for position, candidate in enumerate(itertools.chain(tuple(checked), unchecked)):
                if position and position in problems and not deadline.remaining:
                    break
                checked[position : position + 1] = [candidate]
                if (problem := problem_of(candidate)) is None:
                    return (candidate,)
                problems[position] = problem
        # After a slow round, an outage has been forgotten. Its period must not start again.
        latest_start = min(latest_start, CLOCK.now())
        end = max((min(start, latest_start) + seconds for start, seconds in periods), default=-math.inf)
        deadline.seconds = 0.0 if is_probe else deadline.elapsed + end - CLOCK.now()
        return waiting.NotYet(
            "; ".join(dict.fromkeys(problems.values())) or "no server is known", _PAUSES[-1]
        )

    outcome = waiting.poll(attempt, "a server that is ready", deadline)
    if not isinstance(outcome, waiting.Expired):
        return outcome[0]
    error = errors.Unreachable(outcome.state)
    if not is_probe and outcome.waited >= 1.0:
        error.record_attempts(outcome.waited)
    return Unknown(error)
