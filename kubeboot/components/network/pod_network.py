"""The pod network on a machine, which must be reset when its Node gets a different pod CIDR.

flannel reads the CIDR at startup, and the bridge keeps the address with which it was created.
"""

from __future__ import annotations

import ipaddress
import signal
from collections.abc import Iterator

from kubeboot.base import malformed
from kubeboot.components.network import cni_config
from kubeboot.components.network.cni_config import SUBNET_FILE
from kubeboot.host.api import HostTarget, HostView
from kubeboot.host.model import Container
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects.cluster import pod_ranges

BRIDGE = "cni0"
_FLANNEL = "kube-flannel"


def foreign_range(host: HostView, node: Object) -> str | None:
    """Return a CIDR that the machine's pods use but that its Node does not have, or None."""
    own = pod_ranges(node)
    return next((used for used in _used_ranges(host) if own and used not in own), None)


def _used_ranges(host: HostView) -> Iterator[str]:
    """Yield the CIDRs in flannel's subnet file and on the bridge. After a boot, neither exists."""
    data = host.read(SUBNET_FILE) or b""
    with malformed.interpreting(SUBNET_FILE, host=host.name):
        settings = dict(line.partition("=")[::2] for line in data.decode(errors="replace").splitlines())
        texts = (settings.get("FLANNEL_SUBNET"), settings.get("FLANNEL_IPV6_SUBNET"))
        given = [ipaddress.ip_interface(text) for text in texts if text]
    bridge = next((link.addresses for link in host.links() if link.name == BRIDGE), ())
    for interface in (*given, *map(ipaddress.ip_interface, bridge)):
        if not interface.is_link_local:
            yield str(interface.network)


def reset(target: HostTarget) -> None:
    """Reset the network as a boot does: all pods get new addresses, but only once flannel runs again.

    The kubelet must not run meanwhile. flannel's sandbox is stopped too, so that its init containers run
    again: until a cluster is fully adopted, one of them writes the CNI configuration.
    """
    stop_sandboxes_without_process(target)
    if config := target.read(cni_config.PATH):
        target.write(cni_config.SAVED, config)
    for path in (cni_config.PATH, SUBNET_FILE):
        target.remove(path)
    kill_pods(target)
    if any(link.name == BRIDGE for link in target.links()):
        target.delete_link(BRIDGE)


def stop_sandboxes_without_process(target: HostTarget) -> None:
    """Stop CRI-O's sandboxes, which cannot be killed. This needs the CNI configuration."""
    if endpoint := target.cri_socket():
        for sandbox in (each for each in _containers_to_stop(target) if each.sandbox and not each.pid):
            target.stop_sandbox(endpoint, sandbox.id)


def kill_pods(target: HostTarget) -> None:
    """Kill the sandboxes that have addresses of the pod network. The kubelet creates them again."""
    for container in _containers_to_stop(target):
        if container.pid:
            target.kill(container.pid, signal.SIGKILL)


def _containers_to_stop(host: HostView) -> list[Container]:
    """Return all of flannel's pod, and the sandboxes of pods that have no process in the host's network."""
    containers = host.containers()
    flannel = {_pod(each) for each in containers if each.name == _FLANNEL}
    on_host = {_pod(each) for each in containers if each.pid and _uses_host_network(host, each.pid)}
    return [
        each for each in containers if _pod(each) in flannel or (each.sandbox and _pod(each) not in on_host)
    ]


def _pod(container: Container) -> tuple[str, str]:
    return container.namespace, container.pod


def _uses_host_network(host: HostView, pid: int) -> bool:
    own, machine = (host.stat(f"/proc/{each}/ns/net") for each in (pid, 1))
    return machine is None or (own is not None and own.target == machine.target)
