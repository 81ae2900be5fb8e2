"""The MTU of the pod network on a machine.

flannel reads the MTU of the machine's interface only at startup, and each link keeps the MTU with which it
was created. kubeboot changes these values in place, so that no pod restarts.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterable, Mapping
from typing import ClassVar

from kubeboot.components.network import flannel_backends
from kubeboot.components.network.cni_config import SUBNET_FILE
from kubeboot.components.network.pod_network import BRIDGE
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.host.model import Link

_EMPTY_BRIDGE_MTU = 1500
_SETTING = re.compile(rb"(?<=^FLANNEL_MTU=)\d+$", re.MULTILINE)


def find_interface(links: Iterable[Link], address: str) -> Link | None:
    """Return the interface that has this address."""
    return next((link for link in links if any(a.startswith(f"{address}/") for a in link.addresses)), None)


@dataclasses.dataclass(frozen=True)
class _Changes:
    """The pods' MTU with its origin, and what differs: links with their new MTU, and the new subnet file."""

    origin: str = ""
    links: Mapping[Link, int] = dataclasses.field(default_factory=dict)
    subnet_file: bytes | None = None


class EnsurePodMtu(Step):
    """flannel's subnet file, its devices, the bridge and all pods have the MTU of the pod network."""

    address: str
    mtu: int | None
    backend: flannel_backends.Backend
    converges: ClassVar[bool] = False

    def check(self, view: View, values: Values) -> Check:
        changes = self._changes(view.host)
        names = [SUBNET_FILE] if changes.subnet_file else []
        names += dict.fromkeys("running pods" if link.master else link.name for link in changes.links)
        return Drift(f"set the MTU of {', '.join(names)} to {changes.origin}", "change") if names else Ok()

    def apply(self, target: Target, values: Values) -> None:
        """Write the subnet file first, for pods that start in the meantime."""
        if subnet_file := self._changes(target.host).subnet_file:
            target.host.write(SUBNET_FILE, subnet_file)
        for link, mtu in self._changes(target.host).links.items():
            target.host.set_mtu(link.name, mtu)

    def _changes(self, host: HostView) -> _Changes:
        current = host.read(SUBNET_FILE)
        links = host.links() if current else ()
        interface = find_interface(links, self.address)
        if current is None or interface is None:
            return _Changes()
        mtu = self.mtu or interface.mtu - self.backend.overhead
        wanted = {link.name: mtu for link in _bridge_and_ports(links)}
        # The kernel refuses an MTU that leaves no room for a device's headers.
        wanted |= {each.name: min(mtu, interface.mtu - each.overhead) for each in self.backend.devices}
        subnet_file = _SETTING.sub(b"%d" % mtu, current)
        return _Changes(
            f"{mtu} (networking.mtu)" if self.mtu else f"{mtu} ({interface.name} has {interface.mtu})",
            {link: wanted[link.name] for link in links if link.mtu != wanted.get(link.name, link.mtu)},
            subnet_file if subnet_file != current else None,
        )


def _bridge_and_ports(links: Iterable[Link]) -> list[Link]:
    """The kernel resets the MTU of a bridge that loses its last port, and adjusts it for the next one."""
    found = [link for link in links if BRIDGE in (link.name, link.master)]
    return [] if [link.mtu for link in found] == [_EMPTY_BRIDGE_MTU] else found


def step(spec: ClusterSpec, node: NodeSettings) -> Step:
    """Return the step for a machine with flannel."""
    return EnsurePodMtu(
        id="node/mtu",
        title="Check the MTU of the pod network",
        on=node.name,
        address=node.address,
        mtu=spec.networking.mtu,
        backend=flannel_backends.of(spec),
    )
