"""The cluster-wide lock on etcd's membership: a Lease, fenced by its resourceVersion.

Clocks are not compared: a lease has expired when it has not changed for its whole duration.
"""

from __future__ import annotations

import contextlib
import dataclasses
import datetime
import time
from collections.abc import Callable, Iterator
from typing import Any

from kubeboot import errors
from kubeboot.kube.bootstrap import rbac
from kubeboot.kube.clients.api import Api, ApiError, Object

LEASE = ("coordination.k8s.io/v1", "Lease")
ETCD_MEMBERSHIP = "kubeboot-etcd-membership"
DURATION = 20.0
"""The lease duration in seconds: longer than a membership change takes, even if all responses are slow."""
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
    pause: Callable[[float], None] = time.sleep
    clock: Callable[[], float] = time.monotonic


DEFAULT_WAIT = Wait()


@contextlib.contextmanager
def held(api: Api, holder: str, wait: Wait = DEFAULT_WAIT) -> Iterator[None]:
    """Hold the lease. Raise Occupied if another holder keeps it for too long.

    `holder` is a machine's name: it takes over a lease that an earlier run on this machine has left.
    """
    _acquire(api, holder, wait)
    try:
        yield
    finally:
        with contextlib.suppress(errors.KubebootError):
            _release(api, holder)


def _acquire(api: Api, holder: str, wait: Wait) -> None:
    started = wait.clock()
    version_seen, unchanged_since, notified = "", started, False
    while True:
        current = api.get(*LEASE, ETCD_MEMBERSHIP, rbac.KUBE_SYSTEM)
        version = current["metadata"]["resourceVersion"] if current else ""
        if version != version_seen:
            version_seen, unchanged_since = version, wait.clock()
        stale = wait.clock() - unchanged_since > DURATION
        if (current is None or _holder(current) in ("", holder) or stale) and _take(api, holder, current):
            return
        if not notified and wait.clock() - started > NOTIFY_AFTER:
            wait.notify(_waiting_message(current or {}))
            notified = True
        if wait.clock() - started > wait.timeout:
            raise errors.Occupied(
                f"{_describe_holder(current or {})} is still changing the etcd membership",
                hint="run the same command again once that run has finished",
                reason="KB_LEASE",
            )
        wait.pause(0.1)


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
    current = api.get(*LEASE, ETCD_MEMBERSHIP, rbac.KUBE_SYSTEM)
    if current is not None and _holder(current) == holder:
        precondition = {"resourceVersion": current["metadata"]["resourceVersion"]}
        api.patch_merge(
            *LEASE,
            ETCD_MEMBERSHIP,
            {"metadata": precondition, "spec": {"holderIdentity": ""}},
            rbac.KUBE_SYSTEM,
        )
