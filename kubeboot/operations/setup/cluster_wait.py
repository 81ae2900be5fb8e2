"""Lets `join` wait for a cluster that does not exist yet, or whose `init` is still running."""

from __future__ import annotations

import datetime
from collections.abc import Callable
from typing import TypeVar

from kubeboot.base import errors, waiting
from kubeboot.config import syntax
from kubeboot.engine.events import Emit, Notice
from kubeboot.kube.bootstrap import discovery
from kubeboot.kube.clients.api import ApiAccessDenied, ApiUnavailable
from kubeboot.kube.objects import cluster

T = TypeVar("T")

POLL_SECONDS = 2.0
_TRANSIENT = frozenset(
    {
        "KB_DISCOVERY_UNREACHABLE",
        "KB_DISCOVERY_FORBIDDEN",
        "KB_NO_CLUSTER_INFO",
        "KB_TOKEN_UNKNOWN",
        "KB_TOKEN_UNSIGNED",
        "KB_NO_CERTIFICATES",
        ApiUnavailable.reason,
        ApiAccessDenied.reason,
        cluster.NOT_KUBEBOOT,
    }
)
"""The states that a cluster passes through during `init`. A wrong CA, secret or key is never among them."""


def _is_transient(error: errors.KubebootError, awaits_token: bool) -> bool:
    if isinstance(error, discovery.TokenRejected):
        return awaits_token
    is_missing = isinstance(error, errors.Unreachable | errors.TimedOut)
    return is_missing and error.reason in _TRANSIENT and not isinstance(error, cluster.MadeByKubeadm)


class ClusterWait:
    """One time limit for all that a joining machine reads from the cluster.

    `awaits_token`: wait even for a token that an established cluster rejects, which has usually expired.
    """

    def __init__(self, limit: datetime.timedelta, emit: Emit, *, awaits_token: bool = False) -> None:
        self._limit, self._emit, self._awaits_token = limit, emit, awaits_token
        self._deadline = waiting.Deadline(limit.total_seconds(), is_exact=True)
        self._reported: set[str] = set()

    def until(self, read: Callable[[], T]) -> T:
        """Repeat `read` while it fails for a transient reason. At the time limit, raise its last error."""

        def attempt() -> tuple[T] | waiting.NotYet:
            try:
                return (read(),)
            except errors.KubebootError as error:
                if not _is_transient(error, self._awaits_token):
                    raise
                return waiting.NotYet(error.message)

        if self._deadline.remaining:
            found = waiting.poll(
                attempt, "the cluster", self._deadline, interval=POLL_SECONDS, report=self.report
            )
            if not isinstance(found, waiting.Expired):
                return found[0]
        return read()  # Outside a wait, it gets the usual retries.

    def report(self, cause: str) -> None:
        """Say why the machine waits, once for each cause."""
        if not self._limit or cause in self._reported:
            return
        first = f"waiting up to {syntax.format_duration(self._limit)} (--wait) for the cluster"
        self._emit(Notice("info", f"{'still waiting' if self._reported else first}: {cause}"))
        self._reported.add(cause)
