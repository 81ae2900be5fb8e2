"""Which kubelets still renew their Leases. A lost Node stays Ready for up to a minute."""

from __future__ import annotations

import dataclasses

from kubeboot.base import clocks, timeouts, waiting
from kubeboot.kube.clients.api import Object

_DURATION = 40
"""The default duration of a Node's Lease, in seconds. The kubelet renews it four times in that period."""


@dataclasses.dataclass(frozen=True, slots=True)
class Lease:
    """`renewed` is by the Node's own clock, and is never compared with a time from another machine.

    It is None if it is malformed. Such a Lease is never renewed, so its Node's pods are not counted on.
    """

    node: str
    renewed: float | None
    duration: int


def lease_of(obj: Object) -> tuple[str, Lease | None]:
    """Return a Node's name and its Lease."""
    name, spec = obj["metadata"]["name"], obj.get("spec") or {}
    if not spec.get("renewTime"):
        return name, None
    duration = spec.get("leaseDurationSeconds") or _DURATION
    return name, Lease(name, clocks.seconds_of(spec["renewTime"]), duration)


class Heartbeats:
    """Notes by this machine's clock when each Lease has changed."""

    def __init__(self) -> None:
        self._last: dict[str, tuple[Lease, float]] = {}
        self._renewed: set[str] = set()
        self._first_renewal: float | None = None

    def note(self, old: Lease | None, new: Lease | None) -> None:
        now = waiting.CLOCK.now()
        if new is None:
            self._last.pop(old.node if old else "", None)
            return
        if new.renewed is None:
            self._last[new.node] = new, self._last.get(new.node, (new, now))[1]
            return
        self._last[new.node] = new, now
        if old is not None:
            self._renewed.add(new.node)
            self._first_renewal = now if self._first_renewal is None else self._first_renewal

    def note_outage(self) -> None:
        """Kubelets cannot renew during an outage of the API, so silence counts from the next renewal."""
        self._first_renewal = None

    def has_renewed(self, node: str) -> bool:
        return node in self._renewed

    def is_silent(self, node: str, now: float) -> bool:
        """Return whether the Lease has not changed for two renewals."""
        if self._first_renewal is None or node not in self._last:
            return False
        lease, seen = self._last[node]
        return now - max(seen, self._first_renewal) > timeouts.scaled(lease.duration / 2)

    def clock_of(self, node: str, now: float) -> float | None:
        """Return the time on a Node. It may be behind by one renewal."""
        lease, seen = self._last.get(node, (None, now))
        return lease.renewed + now - seen if lease and lease.renewed is not None else None
