"""A data centre for hundreds of machines. It is coarser in time, and loses no packet between Nodes."""

from __future__ import annotations

import math
from collections.abc import Callable

from kubeboot.components.network import cni_config, flannel
from kubeboot.host.model import DeviceRoute
from tests.fakes.datacentre import pod_network
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.datacentre.kubelet import Kubelet
from tests.fakes.datacentre.machine import Machine
from tests.fakes.datacentre.store import Store
from tests.fakes.datacentre.threads import Threads

_REFRESH = 5.0
"""Seconds after which the programs react, although none has started or stopped, and no object was written."""


class _Machine(Machine):
    """Its flannel learns the routes to the other Nodes only when they are read."""

    def _learn_routes(self) -> None:
        if self.flannel_pod and (store := next(iter(self.centre.stores.values()), None)):
            pod_network.learn_peers(self, store, self.name, *self.flannel_pod.values())

    def device_routes(self) -> tuple[DeviceRoute, ...]:
        self._learn_routes()
        return super().device_routes()

    def read(self, path: str) -> bytes | None:
        if path in ("/proc/net/route", "/proc/net/arp"):
            self._learn_routes()
        return super().read(path)


class LargeCentre(DataCentre):
    """It has one cluster, whose store has no applications."""

    is_large = True
    machine_type = _Machine

    def __init__(self) -> None:
        super().__init__()
        self.on_tick: Callable[[], None] = lambda: None
        self._settled_at = self._refreshed_at = -math.inf
        self._reported: dict[str, object] = {}

    def settle(self) -> None:
        """During a command, the programs react at most once at each moment."""
        if not self._is_settled and not (Threads.active and self._settled_at == self.now):
            self._settled_at = self.now
            super().settle()

    def _tick(self, now: float) -> None:
        self._set_time(now)
        if not Threads.active or now >= self._refreshed_at + _REFRESH:
            self._refreshed_at = now
            self.invalidate()
        for each in self.machines.values():
            if each.crashes or (each.boots_at is not None and each.boots_at <= now):
                self.invalidate()
                each.react()
        self.on_tick()

    def has_news(self, kubelet: Kubelet, store: Store, pods: list[str]) -> bool:
        machine, tables = kubelet.machine, store.tables
        state = (
            tables["nodes"].get(kubelet.node),
            [tables["pods"].get(each) for each in pods],
            tables["configmaps"].get(f"{flannel.NAMESPACE}/kube-flannel-cfg"),
            [(each.pid, each.is_ready()) for each in machine.programs.values()],
            kubelet.server().pid,
            [each in machine.files for each in (cni_config.PATH, cni_config.SUBNET_FILE)],
            len(machine.pod_containers),
        )
        is_new = self._reported.get(kubelet.node) != state
        self._reported[kubelet.node] = state
        return is_new
