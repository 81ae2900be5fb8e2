"""The devices of the backend that flannel no longer uses, which flannel never deletes itself."""

from __future__ import annotations

import dataclasses

from kubeboot.components.network import flannel, flannel_backends
from kubeboot.components.network.flannel_backends import Backend
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.kube.clients.api import ApiUnavailable
from kubeboot.kube.records.network_switch_record import NetworkSwitch


@dataclasses.dataclass(frozen=True, kw_only=True)
class DeleteFormerDevices(Step):
    """A machine that has a device of `backend` has none of the other backend."""

    backend: Backend

    def check(self, view: View, values: Values) -> Check:
        names = self._former(view.host)
        return Drift(f"delete {' and '.join(names)}", "remove") if names else Ok()

    def apply(self, target: Target, values: Values) -> None:
        for name in self._former(target.host):
            target.host.delete_link(name)

    def _former(self, host: HostView) -> list[str]:
        names = {link.name for link in host.links()}
        former = names.intersection(flannel_backends.other(self.backend).links)
        return [] if names.isdisjoint(self.backend.links) else sorted(former)


@dataclasses.dataclass(frozen=True, kw_only=True)
class DeleteLeftovers(DeleteFormerDevices):
    """Deletes the devices after a restore has changed the backend. An unfinished switch still needs them."""

    def check(self, view: View, values: Values) -> Check:
        found = super().check(view, values)
        try:
            record = NetworkSwitch.read(view.api) if isinstance(found, Drift) else None
        except ApiUnavailable:
            return Ok()
        return found if record is None or record.finished else Ok()

    def apply(self, target: Target, values: Values) -> None:
        """Also restart flannel if WireGuard's IPv6 route has kept it from adding VXLAN's routes."""
        lacks_routes = flannel_backends.WIREGUARD.ipv6.name in self._former(target.host)
        super().apply(target, values)
        for process in target.host.processes() if lacks_routes else ():
            if process.name == flannel.PROGRAM:
                target.host.kill(process.pid, flannel.STOP_SIGNAL)


def step(spec: ClusterSpec, node: NodeSettings) -> Step:
    """Return the step for a machine with flannel."""
    return DeleteLeftovers(
        id="node/former-backend",
        title="Check for devices that flannel no longer uses",
        on=node.name,
        backend=flannel_backends.of(spec),
    )
