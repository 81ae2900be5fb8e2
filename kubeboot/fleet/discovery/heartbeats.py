"""Finds out whether a kubelet runs, from changes of its Node's Lease.

Each kubelet writes `renewTime` from its own clock, so the value is only compared with its earlier values.
"""

from __future__ import annotations

import threading

from kubeboot.base import read_only, waiting
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.etcd.lease import LEASE
from kubeboot.kube.objects import object_status

_NODE_LEASES = "kube-node-lease"
_TWO_RENEWALS = 22.0
"""Kubelets renew every ten seconds, and add some jitter."""
_INTERVAL = 1.0


class Heartbeats:
    """Watches all Leases from the first doubt on, so that the questions about many Nodes share one wait."""

    def __init__(self, api: ApiView) -> None:
        self._api = api
        self._start: tuple[dict[str, str], waiting.Deadline] | None = None
        self._renewed: set[str] = set()
        self._lock = threading.Lock()

    def is_reporting(self, node: str) -> bool:
        """Return whether the Node is Ready, and its Lease changes within two renewals.

        After an API server outage or a restore, the Nodes of lost machines stay Ready for about a minute.
        """
        current = self._api.get("v1", "Node", node)
        if current is None or not object_status.is_ready(current):
            return False
        with self._lock:
            if self._start is None:
                self._start = self._read(), waiting.Deadline(_TWO_RENEWALS)
            first, deadline = self._start
            if not first.get(node) or node in self._renewed:
                return True

            def probe() -> waiting.NotYet | None:
                self._renewed.update(name for name, time in self._read().items() if time != first.get(name))
                return None if node in self._renewed else waiting.NotYet("one is due every ten seconds")

            result = waiting.poll(probe, f"a heartbeat of Node {node}", deadline, interval=_INTERVAL)
        if result is not None and result.error:
            raise result.error
        return result is None

    def _read(self) -> dict[str, str]:
        with read_only.afresh():
            return dict(self._api.list(*LEASE, _NODE_LEASES, keep=_renewal))


def _renewal(lease: Object) -> tuple[str, str]:
    return lease["metadata"]["name"], lease.get("spec", {}).get("renewTime") or ""
