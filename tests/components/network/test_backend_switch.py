"""The handover between two tunnels, with the real kernel's routing and connection tracking.

Two network namespaces are the Nodes. A second VXLAN device with WireGuard's name and routes stands in for it.
"""

from __future__ import annotations

import contextlib
import ctypes
import ipaddress
import socket
import subprocess
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from kubeboot.components.network.backend_switch import Handover
from kubeboot.components.network.flannel_backends import VXLAN, WIREGUARD, Backend, other
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Ok, Target
from kubeboot.engine.values import Values
from kubeboot.host.local import LocalHost
from kubeboot.kube.clients.api import NoApi
from kubeboot.operations.up.network_switch import plans

pytestmark = [pytest.mark.needs("linux", "root", "namespaces", "nft"), pytest.mark.slow]
CLONE_NEWNET = 0x40000000
CLUSTER_RANGES = ("10.244.0.0/16", "fd00:244::/56")
KUBE_PROXY = """
chain output {
    type filter hook output priority 0
    tcp dport 80 ct state new meta mark set 0x4000
}
chain postrouting {
    type nat hook postrouting priority 100
    meta mark 0x4000 meta mark set 0 masquerade fully-random
}
"""


def enter_new_namespace() -> None:
    if ctypes.CDLL(None).unshare(CLONE_NEWNET):
        raise OSError("cannot create a network namespace")


class Node:
    """A thread with its own network namespace, which its commands and sockets inherit."""

    def __init__(self, number: int, stack: contextlib.ExitStack) -> None:
        self.thread = stack.enter_context(ThreadPoolExecutor(1, initializer=enter_new_namespace))
        self.stack, self.host, self.mac = stack, LocalHost("node"), f"02:00:00:00:00:0{number}"
        self.settings = NodeSettings(f"w-{number}", f"192.0.2.{number}", "worker")
        self.ranges = (f"10.244.{number}.0/24", f"fd00:244:0:{number}::/64")
        self.pods = [str(ipaddress.ip_network(cidr)[5]) for cidr in self.ranges]
        self.peer = self
        assert not any(link.up for link in self.call(self.host.links))

    def call(self, function: Callable[..., Any], *args: Any, **options: Any) -> Any:
        return self.thread.submit(function, *args, **options).result()

    def ip(self, *lines: str) -> None:
        self.call(subprocess.run, ["ip", "-batch", "-"], input="\n".join(lines), text=True, check=True)

    def listen(self, address: str, port: int) -> socket.socket:
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        return self.stack.enter_context(self.call(socket.create_server, (address, port), family=family))

    def boot(self) -> None:
        self.ip("link set lo up", f"address add {self.settings.address}/24 dev eth0", "link set eth0 up")
        self.ip(*(f"address add {pod} dev lo" for pod in self.pods))
        self.ip(*(f"route add blackhole {cidr} metric 4000000000" for cidr in CLUSTER_RANGES))
        self.call(subprocess.run, ["sh", "-c", "echo 2 >/proc/sys/net/ipv4/conf/all/rp_filter"], check=True)
        self.call(self.host.replace_nft_table, "inet", "kube-proxy", KUBE_PROXY)
        for address in (self.settings.address, "::"):
            self.listen(address, 10250)

    def start_flannel(self, backend: Backend) -> None:
        for index, device in enumerate(backend.devices):
            own, peer = (node.ranges[index].partition("/")[0] for node in (self, self.peer))
            vxlan_route = f"{self.peer.ranges[index]} via {peer} onlink"
            self.ip(
                f"link add {device.name} address {self.mac} up type vxlan id {index + 1} "
                f"dstport {device.port} remote {self.peer.settings.address}",
                f"address add {own} dev {device.name} {'nodad' if index else ''}",
                *(
                    f"neighbour add {each} lladdr {self.peer.mac} dev {device.name}"
                    for each in (peer, self.peer.pods[index])
                ),
                f"route add {vxlan_route if backend is VXLAN else CLUSTER_RANGES[index]} dev {device.name}",
            )

    def handover(self, backend: Backend) -> Handover:
        return Handover(
            backend, CLUSTER_RANGES, self.ranges, dict.fromkeys(self.peer.ranges, self.peer.settings.name)
        )

    def run(self, make: Callable[[NodeSettings, Handover], Plan], backend: Backend) -> None:
        """Apply each step twice, as a run does that has lost its connection."""
        target = Target(self.host, NoApi())
        for step in make(self.settings, self.handover(backend)).steps:
            for _ in range(2):
                self.call(step.apply, target, Values())
            assert self.call(step.check, target.view, Values()) == Ok()

    def devices_in_use(self) -> tuple[str, ...]:
        return tuple(self.call(self.host.route_devices, tuple(self.peer.pods)).values())


@pytest.fixture
def nodes() -> Iterator[tuple[Node, Node]]:
    with contextlib.ExitStack() as stack:
        first, second = Node(1, stack), Node(2, stack)
        first.peer, second.peer = second, first
        first.ip(f"link add eth0 type veth peer name eth0 netns {second.call(threading.get_native_id)}")
        first.boot()
        second.boot()
        yield first, second


def connect(node: Node, pod: str) -> Callable[[], None]:
    """Open a masqueraded connection to the other Node, and return a function that uses it."""
    with node.peer.listen(pod, 80) as listener:
        client = node.stack.enter_context(node.call(socket.create_connection, (pod, 80), 5))
        server = node.stack.enter_context(listener.accept()[0])
    server.settimeout(2)

    def exchange() -> None:
        for sender, receiver in ((client, server), (server, client)):
            sender.sendall(b"x")
            assert receiver.recv(1) == b"x"

    return exchange


def add_second_backend(nodes: tuple[Node, Node], backend: Backend) -> None:
    for node in nodes:
        node.run(lambda *args: plans.plan_rules(ClusterSpec(), *args), backend)
        node.start_flannel(backend)
        node.run(plans.plan_probes, backend)


@pytest.mark.parametrize("backend", [WIREGUARD, VXLAN], ids=lambda backend: backend.name)
def test_connections_outlast_every_stage(nodes: tuple[Node, Node], backend: Backend) -> None:
    first, second = nodes
    rules = first.call(first.host.routing_rules)
    for node in nodes:
        node.start_flannel(other(backend))
    add_second_backend(nodes, backend)
    assert first.devices_in_use() == other(backend).links
    assert first.call(first.handover(backend).silent_peers, first.host) == []
    connections = [connect(first, pod) for pod in second.pods]
    for make in (plans.plan_traffic, plans.plan_cleanup):
        for node in nodes:
            node.run(make, backend)
            assert node.devices_in_use() == backend.links
            for exchange in connections:
                exchange()
    assert first.call(first.host.routing_rules) == rules
    assert first.call(first.host.nft_tables) == (("inet", "kube-proxy"),)


def test_the_kernel_drops_a_connection_that_was_masqueraded_before(nodes: tuple[Node, Node]) -> None:
    first, second = nodes
    for node in nodes:
        node.start_flannel(VXLAN)
    exchange = connect(first, second.pods[0])
    add_second_backend(nodes, WIREGUARD)
    exchange()
    first.run(plans.plan_traffic, WIREGUARD)
    with pytest.raises(TimeoutError):
        exchange()


@pytest.mark.parametrize(("backend", "port"), [(WIREGUARD, 51820), (WIREGUARD, 51821), (VXLAN, 8472)])
def test_a_blocked_port_stops_only_the_probes(nodes: tuple[Node, Node], backend: Backend, port: int) -> None:
    first, second = nodes
    chain = f"chain input {{ type filter hook input priority 0; udp dport {port} drop; }}\n"
    second.call(second.host.replace_nft_table, "inet", "provider", chain)
    for node in nodes:
        node.start_flannel(other(backend))
    add_second_backend(nodes, backend)
    assert first.call(first.handover(backend).silent_peers, first.host) == ["w-2"]
    for pod in second.pods:
        connect(first, pod)()
