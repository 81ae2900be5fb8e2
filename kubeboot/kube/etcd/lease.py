"""The cluster-wide lock on etcd's membership: a Lease, fenced by its resourceVersion.

Clocks are not compared: a lease has expired when it has not changed for its whole duration. Requests may
be repeated for longer than that, so the holder calls `confirm` directly before each change.
"""

from __future__ import annotations

import contextlib
import contextvars
import dataclasses
import datetime
from collections.abc import Callable, Iterator
from typing import Any

from kubeboot.base import errors, unknown, waiting
from kubeboot.kube.bootstrap import rbac
from kubeboot.kube.clients.api import Api, ApiError, Object

LEASE = ("coordination.k8s.io/v1", "Lease")
ETCD_MEMBERSHIP = "kubeboot-etcd-membership"
DURATION = 20.0
"""The lease duration in seconds. A change starts in its first half, and is answered within the second."""
_LONGEST_GAP = 1.0
"""The most seconds that count between two reads: during an outage, the holder could not renew either."""
NOTIFY_AFTER = 1.0
"""Seconds of waiting before the user is notified; a change usually takes less."""
TIMEOUT = 180.0
"""Seconds to wait for another holder."""


@dataclasses.dataclass(frozen=True)
class Wait:
    """How to wait for another holder: `timeout` seconds at most.

    `notify` is called once, with a message that names the holder.
    """

    timeout: float = TIMEOUT
    notify: Callable[[str], None] = lambda text: None


DEFAULT_WAIT = Wait()


@dataclasses.dataclass
class _Hold:
    api: Api
    holder: str
    safe: waiting.Deadline
    """Starts before the request that last wrote the lease."""


_hold = contextvars.ContextVar[_Hold | None]("hold", default=None)


@contextlib.contextmanager
def held(api: Api, holder: str, wait: Wait = DEFAULT_WAIT) -> Iterator[None]:
    """Hold the lease. Raise Occupied if another holder keeps it for too long.

    `holder` is a machine's name: it takes over a lease that an earlier run on this machine has left.
    """
    token = _hold.set(_Hold(api, holder, _acquire(api, holder, wait)))
    try:
        yield
    finally:
        _hold.reset(token)
        unknown.attempt(lambda: _release(api, holder))


def confirm() -> None:
    """Ensure that this thread's lease, if it has one, outlasts one change. Raise Occupied if it is lost."""
    hold = _hold.get()
    if hold is None or hold.safe.remaining:
        return

    def renew() -> waiting.NotYet | None:
        current = hold.api.get(*LEASE, ETCD_MEMBERSHIP, rbac.KUBE_SYSTEM)
        if current is None or _holder(current) != hold.holder:
            raise _occupied("another run has taken over the etcd membership, because this one was too slow")
        safe = _safe_period()
        if not (_take(hold.api, hold.holder, current) and safe.remaining):
            return waiting.NotYet("the API responds too slowly")
        hold.safe = safe
        return None

    waiting.until(renew, "the renewal of the lock on etcd's membership", TIMEOUT)


def _safe_period() -> waiting.Deadline:
    return waiting.Deadline(DURATION / 2, is_exact=True)


def _acquire(api: Api, holder: str, wait: Wait) -> waiting.Deadline:
    deadline = waiting.Deadline(wait.timeout, is_exact=True)
    version_seen, unchanged, last_read, notified = "", 0.0, 0.0, False

    def attempt() -> waiting.Deadline | waiting.NotYet:
        nonlocal version_seen, unchanged, last_read, notified
        current = api.get(*LEASE, ETCD_MEMBERSHIP, rbac.KUBE_SYSTEM)
        version, now = current["metadata"]["resourceVersion"] if current else "", deadline.elapsed
        unchanged = unchanged + min(now - last_read, _LONGEST_GAP) if version == version_seen else 0.0
        version_seen, last_read, safe = version, now, _safe_period()
        is_free = current is None or _holder(current) in ("", holder) or unchanged > DURATION
        if is_free and _take(api, holder, current):
            return safe
        if not notified and now > NOTIFY_AFTER:
            wait.notify(_waiting_message(current or {}))
            notified = True
        return waiting.NotYet(f"{_describe_holder(current or {})} is still changing the etcd membership")

    result = waiting.poll(attempt, "the lock on etcd's membership", deadline, report=waiting.silently)
    if isinstance(result, waiting.Expired):
        raise result.error or _occupied(result.state)
    return result


def _occupied(message: str) -> errors.Occupied:
    return errors.Occupied(
        message, hint="run the same command again once that run has finished", reason="KB_LEASE"
    )


def _waiting_message(current: Object) -> str:
    return (
        f"waiting for {_describe_holder(current)}, which is changing the etcd membership"
        f" (if that run was killed, this one continues after {DURATION:.0f} s)"
    )


def _holder(lease: Object) -> str:
    return str(lease.get("spec", {}).get("holderIdentity") or "")


def _describe_holder(lease: Object) -> str:
    """Describe the holder and the time at which it acquired the lease, by its own clock."""
    since = lease.get("spec", {}).get("acquireTime")
    return (_holder(lease) or "another machine") + (f" (since {since})" if since else "")


def _take(api: Api, holder: str, current: Object | None) -> bool:
    """Try to take the lease. Return False if another machine was faster."""
    now = f"{datetime.datetime.now(datetime.UTC):%Y-%m-%dT%H:%M:%S.%fZ}"
    spec = {
        "holderIdentity": holder,
        "leaseDurationSeconds": int(DURATION),
        "acquireTime": now,
        "renewTime": now,
    }
    try:
        if current is None:
            metadata: dict[str, Any] = {"name": ETCD_MEMBERSHIP, "namespace": rbac.KUBE_SYSTEM}
            api.create({"apiVersion": LEASE[0], "kind": LEASE[1], "metadata": metadata, "spec": spec})
        else:
            precondition = {"resourceVersion": current["metadata"]["resourceVersion"]}
            api.patch_merge(
                *LEASE, ETCD_MEMBERSHIP, {"metadata": precondition, "spec": spec}, rbac.KUBE_SYSTEM
            )
    except ApiError as error:
        if error.status not in (404, 409):
            raise
        return False
    return True


def _release(api: Api, holder: str) -> None:
    """The change may have cut off this API server. Waiting for it is pointless once the lease has expired."""
    limit = waiting.Deadline(DURATION, is_exact=True)
    waiting.until(lambda: waiting.unless(api.readiness_problem()), "the API", limit, report=waiting.silently)
    current = api.get(*LEASE, ETCD_MEMBERSHIP, rbac.KUBE_SYSTEM)
    if current is not None and _holder(current) == holder:
        precondition = {"resourceVersion": current["metadata"]["resourceVersion"]}
        api.patch_merge(
            *LEASE,
            ETCD_MEMBERSHIP,
            {"metadata": precondition, "spec": {"holderIdentity": ""}},
            rbac.KUBE_SYSTEM,
        )
