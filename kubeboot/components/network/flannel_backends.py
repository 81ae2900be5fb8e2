"""flannel's backends: how each one carries the traffic of pods between Nodes."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping

from kubeboot.config.spec import ClusterSpec


@dataclasses.dataclass(frozen=True)
class Device:
    """The tunnel for one IP family, with its UDP port and the number of bytes that it adds to a packet."""

    name: str
    port: int
    overhead: int


@dataclasses.dataclass(frozen=True)
class Backend:
    """A backend. `name` is its type in flannel's configuration and annotations, and the kind of its links."""

    name: str
    title: str
    module: str
    ipv4: Device
    ipv6: Device
    options: tuple[tuple[str, int], ...] = ()

    @property
    def overhead(self) -> int:
        """Return the number of bytes by which flannel lowers the MTU of pods, in either IP family."""
        return self.ipv4.overhead

    @property
    def devices(self) -> tuple[Device, Device]:
        """Return the devices of both IP families."""
        return (self.ipv4, self.ipv6)

    @property
    def links(self) -> tuple[str, str]:
        """Return the names of the devices."""
        return (self.ipv4.name, self.ipv6.name)

    def device_for(self, network: str) -> Device:
        """Return the device that carries the traffic to an address or range."""
        return self.ipv6 if ":" in network else self.ipv4

    def ports(self, spec: ClusterSpec) -> tuple[int, ...]:
        """Return the UDP ports for the cluster's IP families."""
        return tuple(sorted({self.device_for(network).port for network in spec.networking.pod_ranges}))


VXLAN = Backend(
    name="vxlan",
    title="VXLAN",
    module="vxlan",
    ipv4=Device("flannel.1", port=8472, overhead=50),
    ipv6=Device("flannel-v6.1", port=8472, overhead=70),
)
WIREGUARD = Backend(
    name="wireguard",
    title="WireGuard",
    module="wireguard",
    ipv4=Device("flannel-wg", port=51820, overhead=80),
    ipv6=Device("flannel-wg-v6", port=51821, overhead=80),
    # With a keepalive, a restarted Node starts new sessions at once. Its peers would wait for 15 seconds.
    options=(("PersistentKeepaliveInterval", 25),),
)

BY_ENCRYPTION: Mapping[str, Backend] = {"none": VXLAN, "wireguard": WIREGUARD}
"""The backend for each value of `networking.encryption`."""
LINKS = tuple(device.name for backend in BY_ENCRYPTION.values() for device in backend.devices)
"""The name of every link that flannel may create."""


def is_used(spec: ClusterSpec) -> bool:
    """Return whether the cluster has kubeboot's flannel. Only flannel's own modules may ask."""
    return spec.networking.pod_network == "flannel"


def of(spec: ClusterSpec) -> Backend:
    """Return the backend of a cluster with flannel."""
    return BY_ENCRYPTION[spec.networking.encryption]


def other(backend: Backend) -> Backend:
    """Return the backend that a switch to this one replaces."""
    return VXLAN if backend is WIREGUARD else WIREGUARD
