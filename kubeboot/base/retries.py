"""Repeats requests to the API, etcd, SSH and registries while they fail temporarily.

A command remembers each outage (`outages`), so only the first request waits for it. `period` decides
how long an outage is waited for, and `repeats_until` how much of that one request gets.

Many layers lie between a command and its requests, so a caller sets these variables for a block:

| set by                   | applies to  | effect                                                       |
|--------------------------|-------------|--------------------------------------------------------------|
| `command`                | all threads | No server has responded or failed yet.                       |
| `as_brief_command`       | all threads | All servers share one SHORT period, as in a brief `command`. |
| `briefly`                | this thread | Each request is optional, and gets only the SHORT period.    |
| `only_once`              | this thread | No request is repeated.                                      |
| `first`                  | this thread | Each failed check tells `first` when its period ends.        |
| `waiting.probing`        | this thread | Health checks and unknown servers get only one attempt.      |
| `waiting.printed_by`     | all threads | It prints the progress line of an outage.                    |
| `waiting.interrupted_by` | all threads | Its event ends the pause before a repetition.                |
| `timeouts.scaled_by`     | all threads | A factor above 1 extends each period.                        |

`waiting.poll` enters `probing` for each probe. A request within a wait, within `first` or within another
request is therefore a probe. It prints no progress line, and its error does not say how long it has tried.
"""

from __future__ import annotations

import contextlib
import contextvars
import dataclasses
import itertools
from collections.abc import Callable, Hashable, Iterable, Iterator
from typing import Generic, TypeVar

from kubeboot.base import errors, timeouts, waiting
from kubeboot.base.outages import Outages, Route, Service
from kubeboot.base.unknown import Unknown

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
_LAST_CHANCE = 1.0
"""Seconds within which the one repetition after the end of a period must begin."""
_LATE_TIMEOUT = 2.0
"""Seconds. A server that is not ready may still serve reads, but without etcd each of them hangs."""

CLOCK = waiting.CLOCK


def period(*, has_responded: bool, may_last: bool, is_hurried: bool) -> float:
    """Return the unscaled seconds for which an outage is waited for, over all of a command's requests.

    | the server          | its error                        | the request                     | period |
    |---------------------|----------------------------------|---------------------------------|--------|
    | has never responded | any                              | any                             | SHORT  |
    | has responded       | a refused connection, no route   | any                             | SHORT  |
    | has responded       | a timeout, "busy" or "not ready" | optional, or of a brief command | SHORT  |
    | has responded       | a timeout, "busy" or "not ready" | any other                       | LONG   |

    A connection that is accepted and then closed counts as "not ready": load balancers report it so.
    """
    return LONG if has_responded and may_last and not is_hurried else SHORT


def repeats_until(now: float, period_end: float, *, is_news: bool, retry_after: float) -> float | None:
    """Return the time until which a request that has just failed is repeated, or None to give up.

    | the period                 | the failure         | repeated until    |
    |----------------------------|---------------------|-------------------|
    | lasts for a second or more | any                 | the period's end  |
    | ends sooner, or has ended  | may be a single one | a second from now |
    | ends sooner                | continues an outage | the period's end  |
    | has ended                  | continues an outage | None              |

    It is also None if the server has asked for a pause, `retry_after`, that would end after that time.
    """
    end = max(period_end, now + _LAST_CHANCE if is_news else now)
    return None if end <= now or now + retry_after > end else end


@dataclasses.dataclass(frozen=True)
class _Command:
    is_brief: bool = False
    outages: Outages = dataclasses.field(default_factory=Outages)
    given_up: dict[Hashable, tuple[errors.KubebootError, float]] = dataclasses.field(default_factory=dict)
    """The last error and the outage's start, for each server that was silent at a brief deadline."""
    checks: set[bool] = dataclasses.field(default_factory=set)
    """The results of its health checks of the cluster's servers."""

    @property
    def keeps_outage(self) -> bool:
        """Whether a response starts no new period. It may come from the server's cache, or the command's."""
        has_expired = any(isinstance(server, Route) for server in tuple(self.given_up))
        return self.is_brief and (has_expired or self.checks == {False})

    def announces(self, server: Hashable) -> bool:
        return self.outages.announce(server, is_only_one=self.is_brief)


@dataclasses.dataclass(frozen=True)
class _Failure:
    """A failed attempt. Its outage has been waited for as long as if it had begun at `since`."""

    server: Hashable
    since: float
    period: float
    is_news: bool
    """Whether it may be a single failure, which is repeated once even after the end of the period."""

    @property
    def end(self) -> float:
        return self.since + self.period


_commands = [_Command()]
_failures = contextvars.ContextVar[list[_Failure] | None]("failures", default=None)
"""Collects this thread's failed checks for `first`."""
_is_hopeless = contextvars.ContextVar("is_hopeless", default=False)
_is_optional = contextvars.ContextVar("is_optional", default=False)


def command(*, is_brief: bool = False) -> contextlib.AbstractContextManager[None]:
    """Start a command, which knows nothing about any server.

    A brief command reports an outage instead of waiting for its end: all servers share one SHORT period.
    """
    return timeouts.pushed(_commands, _Command(is_brief))


def as_brief_command() -> contextlib.AbstractContextManager[None]:
    """Within the block, the current command is brief. What it has already waited still counts."""
    return timeouts.pushed(_commands, _Command(is_brief=True, outages=_commands[-1].outages))


def is_brief() -> bool:
    """Return whether the command reports an outage instead of waiting for its end."""
    return _commands[-1].is_brief


def briefly() -> contextlib.AbstractContextManager[None]:
    """Within the block, this thread's requests get only the SHORT period."""
    return waiting.assigned(_is_optional, True)


def only_once() -> contextlib.AbstractContextManager[None]:
    """Within the block, this thread repeats no request, because its servers are known to be down."""
    return waiting.assigned(_is_hopeless, True)


def record_response(server: Hashable) -> None:
    """Record that this server exists, even if its response was an error."""
    _commands[-1].outages.record_response(server)


def record_silence(server: Hashable, since: float) -> None:
    """Record that another loop has waited for this server in vain, from this time of CLOCK until now."""
    _commands[-1].outages.record_failure(
        server, since, CLOCK.now(), may_last=False, longest_gap=timeouts.extended(SHORT)
    )


def attempt_timeout(server: Hashable, seconds: float) -> float:
    """Return the timeout of a request. Once a brief command has given up a server, it must answer quickly."""
    current = _commands[-1]
    is_late = server in current.given_up and current.outages.is_silent(server)
    return min(seconds, _LATE_TIMEOUT) if is_late else seconds


def short_period_left(server: Hashable) -> float:
    """Return the scaled seconds for which a loop that calls `record_silence` may wait for this server."""
    current = _commands[-1]
    if current.outages.is_silent(server):
        return 0.0
    return max(timeouts.extended(SHORT) - (current.outages.total() if current.is_brief else 0.0), 0.0)


def announces_outage() -> bool:
    """Return True once for an outage of the cluster. Another loop that waits for it `may_print` only then."""
    return _commands[-1].announces(Route(Service.API, None))


def call(
    request: Callable[[], T],
    server: Hashable,
    *,
    is_check: bool = False,
    is_optional: bool = False,
    ends_outage: Callable[[T], bool] = lambda _: True,
) -> T:
    """Repeat `request` while it raises a temporary error. At the end of the period, raise the last one.

    It must be safe to repeat: a write checks the result of its previous attempt. `server` is an
    `outages.Route` for a cluster's server, and any key for another. Within a wait, there is one attempt if
    the request `is_check` of the server's health, or if the server has never responded. A request that
    `is_optional` gets only the SHORT period. `ends_outage` is false for a result that needs no quorum.
    """
    current = _commands[-1]
    is_silent = current.outages.is_silent(server) and not current.outages.has_responded(server)
    if is_silent and server in current.given_up:
        error, since = current.given_up[server]
        error.record_attempts(CLOCK.now() - since)
        raise error
    result = _Request(request, server, is_check, is_optional or _is_optional.get()).repeat()
    current.outages.record_response(server)
    if is_check and isinstance(server, Route):
        current.checks.add(True)
    if ends_outage(result) and not (isinstance(server, Route) and current.keeps_outage):
        current.outages.record_success(server)
    return result


class _Request(Generic[T]):
    """The attempts of one request."""

    def __init__(self, send: Callable[[], T], server: Hashable, is_check: bool, is_optional: bool) -> None:
        self._send, self._server, self._is_check, self._is_optional = send, server, is_check, is_optional
        self._command, self._is_probe = _commands[-1], waiting.is_probing()
        self._begun = CLOCK.now()
        self._since = self._begun
        """The start of the period. The first failure moves it back by what the command has already waited."""
        self._deadline = waiting.Deadline(0.0, clock=CLOCK)
        self._errors: list[errors.KubebootError] = []

    def repeat(self) -> T:
        outcome = waiting.poll(self._attempt, "an answer", self._deadline, may_print=self._announces)
        if not isinstance(outcome, waiting.Expired):
            return outcome[0]
        error, tried = self._errors[-1], CLOCK.now() - min(self._since, self._begun)
        if not self._is_probe and tried >= 1.0:
            error.record_attempts(tried)
        raise error

    def _announces(self) -> bool:
        return not self._is_probe and self._command.announces(self._server)

    def _attempt(self) -> tuple[T] | waiting.NotYet:
        try:
            return (self._send(),)
        except errors.KubebootError as error:
            if not error.is_temporary:
                raise
            pause = error.retry_after or _PAUSES[min(len(self._errors), len(_PAUSES) - 1)]
            now = CLOCK.now()
            failure = self._record(error, now)
            self._set_deadline(error, failure, now)
            return waiting.NotYet(error.message, pause if now < failure.end else error.retry_after)

    def _record(self, error: errors.KubebootError, now: float) -> _Failure:
        """Add a failed attempt to the command's memory, and return it with the period that applies to it."""
        outages, server, is_first = self._command.outages, self._server, not self._errors
        has_responded, is_hurried = outages.has_responded(server), self._command.is_brief or self._is_optional
        seconds = timeouts.extended(
            period(has_responded=has_responded, may_last=error.may_last, is_hurried=is_hurried)
        )
        if is_first and has_responded and now - self._begun >= seconds:
            self._since = now  # One slow attempt, such as a long download, is never the whole period.
        waited = outages.record_failure(
            server,
            max(self._since, self._begun),
            now,
            may_last=error.may_last,
            longest_gap=timeouts.extended(SHORT),
        )
        if is_first:
            self._since = now - max(waited.seconds, outages.total() if self._command.is_brief else 0.0)
        self._errors.append(error)
        if self._is_check and isinstance(server, Route):
            self._command.checks.add(False)
        failure = _Failure(server, self._since, seconds, is_first and waited.is_news)
        if (collected := _failures.get()) is not None:
            collected.append(failure)
        return failure

    def _set_deadline(self, error: errors.KubebootError, failure: _Failure, now: float) -> None:
        if self._command.is_brief and failure.end <= now and not failure.is_news:
            self._command.given_up[self._server] = error, failure.since
        end = repeats_until(now, failure.end, is_news=failure.is_news, retry_after=error.retry_after)
        self._deadline.seconds = 0.0 if end is None or self._has_one_attempt() else end - self._begun

    def _has_one_attempt(self) -> bool:
        """A probe's caller asks again, so it repeats only ordinary requests to a known server."""
        has_responded = self._command.outages.has_responded(self._server)
        return _is_hopeless.get() or (self._is_probe and (self._is_check or not has_responded))


def _produced_in(context: contextvars.Context, candidates: Iterator[T]) -> Iterator[T]:
    """Produce each candidate outside the probe, so that its own requests are repeated as usual."""
    while found := context.run(tuple, itertools.islice(candidates, 1)):
        yield from found


def first(
    candidates: Iterable[T],
    problem_of: Callable[[T], str | None],
    is_in_vain: Callable[[], bool] = lambda: False,
) -> T | Unknown:
    """Return the first candidate whose health check finds no problem.

    All are checked in turn, until the retry period of each has ended. Within a wait, each is checked once.
    After each round, `is_in_vain` can end the wait, because other evidence has shown the cause.
    """
    current, is_probe = _commands[-1], waiting.is_probing()
    unchecked = _produced_in(contextvars.copy_context(), iter(candidates))
    checked: list[T] = []
    problems: dict[int, str] = {}
    failures: list[_Failure] = []
    deadline = waiting.Deadline(0.0, clock=CLOCK)
    first_round_end: float | None = None
    owes_round = False

    def attempt() -> tuple[T] | waiting.NotYet:
        nonlocal first_round_end, owes_round
        failures.clear()
        with waiting.assigned(_failures, failures):
            for position, candidate in enumerate(itertools.chain(tuple(checked), unchecked)):
                if position and position in problems and not (deadline.remaining or owes_round):
                    break
                checked[position : position + 1] = [candidate]
                if (problem := problem_of(candidate)) is None:
                    return (candidate,)
                problems[position] = problem
        now = CLOCK.now()
        owes_round = first_round_end is None and any(each.is_news for each in failures)
        first_round_end = now if first_round_end is None else first_round_end
        # The gaps in a slow round do not count as waiting, but the search must still end.
        ends = [min(each.since, first_round_end) + each.period for each in failures]
        left = max(ends, default=now) - now
        is_over = is_probe or is_in_vain()
        deadline.seconds = 0.0 if is_over else deadline.elapsed + max(left, _LAST_CHANCE * owes_round)
        state = "; ".join(dict.fromkeys(problems.values())) or "no server is known"
        return waiting.NotYet(state, _PAUSES[-1] if left > 0 else 0.0)

    def announces() -> bool:
        return current.announces(max(failures, key=lambda each: each.end).server)

    outcome = waiting.poll(attempt, "a server that is ready", deadline, may_print=announces)
    if not isinstance(outcome, waiting.Expired):
        return outcome[0]
    error = errors.Unreachable(outcome.state)
    tried = max([outcome.waited, *(CLOCK.now() - each.since for each in failures)])
    if not is_probe and tried >= 1.0:
        error.record_attempts(tried)
    return Unknown(error)
