"""Retries: an API server is unavailable for seconds when etcd loses a member.

Temporary errors are retried; Client makes sure that no request does harm when it is sent twice. Connection
errors are not retried before the server has answered once: while a cluster is created, there is none yet.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from kubeboot import timeouts
from kubeboot.kube.clients.answers import is_temporary
from kubeboot.kube.clients.api import ApiConnectionError, ApiTimeout
from kubeboot.kube.clients.http import Response

FIRST_PAUSES = (0.2, 0.5, 1.0)
"""Seconds before each of the first retries, when a server is too busy."""
RETRY_PAUSE, RETRIES = 0.5, 17
"""Further retries for a server that is known to exist: about ten seconds in total."""
MAX_RETRY_AFTERS, MAX_RETRY_AFTER_SECONDS = 10, 90.0
"""How often a server's Retry-After is followed, as in client-go, and for how many seconds in total."""
RECOVERY_SECONDS = 150.0
"""For how long timeouts are retried after a server has become ready again.

An API server has one etcd client for each resource, and another for /readyz. After an outage of etcd, each
reconnects with its own backoff of up to two minutes, plus jitter. Until then, its requests hang.
"""


class RetryPolicy:
    """Retries requests to one server. `retry_connection`: it exists, so retry connection errors too."""

    def __init__(self, retry_connection: bool = False, pause: Callable[[float], None] = time.sleep) -> None:
        self._known = retry_connection
        self._pause = pause
        self._gave_up = False
        """The first request that gives up waits for an outage, those after it do not."""
        self._was_unready = False
        self._recovers_until = 0.0

    def record_readiness(self, *, is_ready: bool) -> None:
        """Record the server's response to a readiness check."""
        if is_ready:
            self._mark_available()
            if self._was_unready:
                self._recovers_until = time.monotonic() + RECOVERY_SECONDS
        self._was_unready = not is_ready

    def _mark_available(self) -> None:
        self._known, self._gave_up = True, False

    def _give_up(self) -> None:
        self._known, self._gave_up = False, True

    def _pauses(self) -> tuple[float, ...]:
        return (
            (*FIRST_PAUSES, *(RETRY_PAUSE,) * round(timeouts.extended(RETRIES)))
            if self._known
            else FIRST_PAUSES
        )

    def call(self, send: Callable[[], Response]) -> Response:
        """Send until there is a final answer; after the last retry, the last answer or connection error."""
        pauses = iter(self._pauses())
        retry_afters, seconds_left = (
            (0, 0.0) if self._gave_up else (MAX_RETRY_AFTERS, timeouts.extended(MAX_RETRY_AFTER_SECONDS))
        )
        while True:
            try:
                answer = send()
            except ApiConnectionError:
                seconds = next(pauses, None) if self._known else None
                if seconds is None:
                    self._give_up()
                    raise
            except ApiTimeout:
                if time.monotonic() >= self._recovers_until:
                    raise
                seconds = RETRY_PAUSE
            else:
                if not is_temporary(answer):
                    self._mark_available()
                    return answer
                if answer.retry_after:
                    retry_afters, seconds_left = retry_afters - 1, seconds_left - answer.retry_after
                    seconds = answer.retry_after if retry_afters >= 0 and seconds_left >= 0 else None
                else:
                    seconds = next(pauses, None)
                if seconds is None:
                    self._give_up()
                    return answer
            self._pause(seconds)
