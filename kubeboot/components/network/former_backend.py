"""The devices of the backend that flannel no longer uses, which flannel never deletes itself."""

from __future__ import annotations

import dataclasses

from kubeboot.base import unknown
from kubeboot.components.network import backend_switch, flannel, flannel_backends
from kubeboot.components.network.flannel_backends import Backend
from kubeboot.components.network.flannel_routes import FlannelCondition
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.kube.clients.api import if_permitted
from kubeboot.kube.records.network_switch_record import NetworkSwitch
from kubeboot.steps import objects, waits

DELETED = "node/former-backend"


def _devices(host: HostView, backend: Backend) -> list[str]:
    return [link.name for link in host.links() if link.name in backend.links]


def _has_leftovers(view: View, backend: Backend) -> bool:
    """Return whether the other backend has devices that no unfinished switch may still need."""
    if not _devices(view.host, flannel_backends.other(backend)):
        return False
    record = if_permitted(lambda: NetworkSwitch.read(view.api))
    return not isinstance(record, unknown.Unknown) and (record is None or record.finished)


class DeleteFormerDevices(Step):
    """The machine has no device of the backend that `backend` replaces."""

    backend: Backend

    def check(self, view: View, values: Values) -> Check:
        names = _devices(view.host, flannel_backends.other(self.backend))
        return Drift(f"delete {' and '.join(names)}", "remove") if names else Ok()

    def apply(self, target: Target, values: Values) -> None:
        for name in _devices(target.host, flannel_backends.other(self.backend)):
            target.host.delete_link(name)


class DeleteLeftovers(DeleteFormerDevices):
    """Deletes the devices after the backend has changed without a switch, as in a restore."""

    def check(self, view: View, values: Values) -> Check:
        found = super().check(view, values)
        return objects.check_api(view, lambda: found if _has_leftovers(view, self.backend) else Ok())

    def apply(self, target: Target, values: Values) -> None:
        """Also restart flannel if WireGuard's IPv6 route has kept it from adding VXLAN's routes."""
        former = _devices(target.host, flannel_backends.other(self.backend))
        if backend_switch.NFT_TABLE in target.host.nft_tables():  # the restore has cut a switch short
            backend_switch.remove_rules(target.host)
        super().apply(target, values)
        for process in target.host.processes() if flannel_backends.WIREGUARD.ipv6.name in former else ():
            if process.name == flannel.PROGRAM:
                target.host.kill(process.pid, flannel.STOP_SIGNAL)


@dataclasses.dataclass(frozen=True)
class FormerFlannelEnded(FlannelCondition):
    """flannel no longer runs with the other backend, in which case it would recreate a deleted device."""

    backend: Backend
    deadline: float = 120.0

    @property
    def sentence(self) -> str:
        return f"flannel to start with {self.backend.title}"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        if _has_leftovers(view, self.backend) and not _devices(view.host, self.backend):
            return f"the machine has only a {flannel_backends.other(self.backend).title} device"
        return None


def steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps for a Node with flannel."""
    backend = flannel_backends.of(spec)
    started = waits.Await(
        id="node/backend",
        title=f"Check that flannel uses {backend.title}",
        on=node.name,
        requires=frozenset({"node/ready"}),
        condition=FormerFlannelEnded(backend),
    )
    deleted = DeleteLeftovers(
        id=DELETED,
        title="Check for devices that flannel no longer uses",
        on=node.name,
        requires=frozenset({started.id}),
        backend=backend,
    )
    return (started, deleted)
