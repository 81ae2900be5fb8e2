"""The network of a machine's pods, which has to start anew when its Node gets another pod range.

flannel reads the range when it starts, and the bridge keeps the address that it was made with.
"""

from __future__ import annotations

import ipaddress
import signal
from collections.abc import Iterator

from kubeboot.components.network import cni_config
from kubeboot.components.network.cni_config import SUBNET_FILE
from kubeboot.host.api import HostTarget, HostView
from kubeboot.host.model import Container
from kubeboot.kube.clients.api import Object

BRIDGE = "cni0"
_FLANNEL = "kube-flannel"


def foreign_range(host: HostView, node: Object) -> str | None:
    """A range of which the machine's pods have addresses and which its Node does not have; None without."""
    own = node.get("spec", {}).get("podCIDRs") or ()
    return next((used for used in _used_ranges(host) if own and used not in own), None)


def _used_ranges(host: HostView) -> Iterator[str]:
    """What flannel has told the CNI plugins, and the bridge's network. After a boot there is neither."""
    settings = dict(
        line.partition("=")[::2] for line in (host.read(SUBNET_FILE) or b"").decode().splitlines()
    )
    bridge = next((link.addresses for link in host.links() if link.name == BRIDGE), ())
    for address in (settings.get("FLANNEL_SUBNET", ""), settings.get("FLANNEL_IPV6_SUBNET", ""), *bridge):
        interface = ipaddress.ip_interface(address) if address else None
        if interface is not None and not interface.is_link_local:
            yield str(interface.network)


def reset(target: HostTarget) -> None:
    """As after a boot: no pod gets an address before flannel runs again, and all pods get new ones.

    The kubelet must not run meanwhile.
    """
    if config := target.read(cni_config.PATH):
        target.write(cni_config.SAVED, config)
    for path in (cni_config.PATH, SUBNET_FILE):
        target.remove(path)
    for container in target.containers():
        if container.pid and (container.name == _FLANNEL or _has_own_network(target, container)):
            target.kill(container.pid, signal.SIGKILL)
    if any(link.name == BRIDGE for link in target.links()):
        target.delete_link(BRIDGE)


def _has_own_network(host: HostView, container: Container) -> bool:
    """Whether it is the sandbox of a pod without `hostNetwork`."""
    own, machine = (host.stat(f"/proc/{pid}/ns/net") for pid in (container.pid, 1))
    return container.sandbox and own is not None and machine is not None and own.target != machine.target
