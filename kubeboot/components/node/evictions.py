"""The progress of one drain: which pods must leave, which have been asked to, and how long each may take."""

from __future__ import annotations

from collections.abc import Sequence

from kubeboot.base import retries, timeouts
from kubeboot.components.node import placement
from kubeboot.components.workloads.replicas import Replica
from kubeboot.kube.clients.api import ApiView

INTERVAL = 2.0
"""Seconds between two attempts to evict a pod."""
_SCHEDULER_LAG = 60.0
"""Seconds for which the scheduler may miss a cordon while it reconnects to a restarted API server."""
_KILLED_WITHIN = 30.0
"""Seconds from a pod's last signal until it is gone."""


class Evictions:
    """Pods are identified by their UIDs. Times are seconds since the drain began."""

    def __init__(self) -> None:
        self._must_leave: dict[str, bool] | None = None
        self._gone_by: dict[str, float] = {}
        self._refused: dict[str, tuple[float, float]] = {}
        """Since when the eviction of a pod is being refused, and when it was last."""
        self._spent: dict[str, float] = {}
        """For how long it had been refused before the pod had to wait for its turn."""
        self.refusals: dict[str, str] = {}

    def follow(self, api: ApiView, present: Sequence[Replica], now: float) -> Sequence[Replica]:
        """Return the pods that must leave. Those that arrive and bypass the cordon would return each time."""
        if self._must_leave is None:
            self._must_leave = {pod.uid: True for pod in present}
        for pod in present:
            if pod.uid not in self._must_leave:
                self._must_leave[pod.uid] = now < _SCHEDULER_LAG and _obeys_cordon(api, pod)
            if pod.is_terminating:
                self.note(pod, None, now)
        return [pod for pod in present if self._must_leave[pod.uid]]

    def offer(self, pods: Sequence[Replica], now: float) -> Sequence[Replica]:
        """Return the pods to evict next. Addons' controllers are last: Envoy learns from Contour who left."""
        pods = [pod for pod in pods if not pod.paused_work] or pods
        asked = (pod for pod in pods if pod.uid not in self._gone_by)
        return [
            pod
            for pod in asked
            if pod.uid not in self._refused or now >= self._refused[pod.uid][1] + INTERVAL
        ]

    def note(self, pod: Replica, refusal: str | None, now: float) -> None:
        """Note the answer to an eviction."""
        if refusal is None:
            self._gone_by.setdefault(pod.uid, now + pod.grace + timeouts.extended(_KILLED_WITHIN))
            self.pause(pod, now)
        else:
            self._refused[pod.uid] = (
                self._refused.get(pod.uid, (now - self._spent.get(pod.uid, 0.0),))[0],
                now,
            )
            self.refusals[pod.uid] = refusal

    def pause(self, pod: Replica, now: float) -> None:
        """Stop the clock of a pod's refusals, because it has to wait for its turn or is leaving."""
        if refused := self._refused.pop(pod.uid, None):
            self._spent[pod.uid] = now - refused[0]
            del self.refusals[pod.uid]

    def limit(self, pods: Sequence[Replica], within: float, now: float) -> float:
        """Return when the first pod is overdue. One that is waiting for its turn has no limit yet."""
        ending = (max(self._gone_by[pod.uid], within) for pod in pods if pod.uid in self._gone_by)
        refused = (self._refused[pod.uid][0] + within for pod in pods if pod.uid in self._refused)
        return min((*ending, *refused), default=now + max(within, retries.LONG))


def _obeys_cordon(api: ApiView, pod: Replica) -> bool:
    """Return whether the scheduler placed the pod, and would not have if it had known of the cordon."""
    if pod.constraints.tolerates(placement.CORDON):
        return False
    found = api.get("v1", "Pod", pod.name, pod.namespace)
    return found is not None and placement.is_pinned(found) is False
