"""A Node with Cilium: its firewall rules, its restricted ports, and its changed addresses."""

from __future__ import annotations

import pytest

from kubeboot.components.network import cilium_addresses, docker_forwarding, firewall, restricted_ports
from kubeboot.components.node import node_registration
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec, Networking
from kubeboot.engine.step import Drift, Ok, Target
from kubeboot.engine.values import Values
from kubeboot.host.model import Container, Link, Process
from kubeboot.steps import files, waits
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim

NODE = NodeSettings("worker-1", "192.0.2.92", "worker", has_docker=True)
NODE_FILE = "/run/cilium/state/globals/node_config.h"


def cluster(**ports: int) -> ClusterSpec:
    settings = {"podNetwork": "cilium", "kubeProxy": False, "restrictPorts": True, "restrictMetrics": True}
    return ClusterSpec(networking=Networking.model_validate({**settings, "ciliumPorts": ports or None}))


def test_each_firewall_gets_the_ports_and_its_own_wildcard() -> None:
    script = firewall.script(cluster(geneve=6081, wireguard=51871, health=4240, hubble=4244), NODE)
    assert "tcp dport { 10250, 4240, 4244 }" in script
    assert '<port port="51871" protocol="udp"/>' in script
    assert 'iifname { "cilium_host", "cilium_net", "cilium_geneve" } ip saddr 10.244.0.0/16' in script
    assert 'oifname "lxc*" ip daddr 10.244.0.0/16' in script
    assert "-i lxc+ -s 10.244.0.0/16" in script
    forwarding = docker_forwarding.steps(cluster(), NODE)[0]
    assert isinstance(forwarding, files.EnsureFile) and b"-i lxc+ -j ACCEPT" in forwarding.data


def test_only_ports_without_authentication_are_restricted() -> None:
    ports = restricted_ports.ports(cluster(vxlan=8473, wireguard=51871, health=4240), NODE)
    assert set(ports) == {("udp", 8473), *(("tcp", port) for port in (4240, 9962, 9963, 9964))}


def test_the_tunnels_packets_may_arrive_through_wireguard_but_not_from_a_pod() -> None:
    script = restricted_ports.script(cluster(vxlan=8472, wireguard=51871), NODE)
    assert 'udp dport 8472 iifname "lxc*" drop' in script
    assert "cilium_wg0" not in script and "cilium_*" not in script


def test_a_pods_address_is_trusted_only_with_native_routing() -> None:
    assert "saddr 10.244.0.0/16 return" in restricted_ports.script(cluster(health=4240), NODE)
    assert "10.244.0.0/16" not in restricted_ports.script(cluster(), NODE)


def test_a_node_has_time_to_pull_the_agent_and_compile_its_datapath() -> None:
    [ready] = (step for step in node_registration.worker_steps(cluster(), NODE) if step.id == "node/ready")
    assert isinstance(ready, waits.Await) and ready.condition.deadline >= 600


def running(announced: str, router: str) -> tuple[FakeHost, Target]:
    host, api = FakeHost(), FakeApi()
    metadata = {"name": NODE.name}
    api.put(
        {"apiVersion": "v1", "kind": "Node", "metadata": metadata, "spec": {"podCIDRs": ["10.244.1.0/24"]}}
    )
    host.link_table["eth0"] = Link("eth0", addresses=("192.0.2.92/24",))
    host.link_table["cilium_host"] = Link("cilium_host", addresses=(f"{router}/32", "fe80::1/64"))
    host.process_table |= {7: Process(7, "cilium-agent", "/kubepods"), 8: Process(8, "pause", "/kubepods")}
    host.container_table["web"] = Container("web", "pause", pod="web", sandbox=True, pid=8)
    for pid in (1, 8):
        host.symlink(f"/proc/{pid}/ns/net", f"net:[{pid}]")
    header = f"/*\n cilium.v4.external.str {announced}\n cilium.v4.internal.str {router}\n */\n"
    host.write(NODE_FILE, header.encode())
    host.later_changes.add((7, NODE_FILE))
    return host, Target(host, api)


@pytest.mark.parametrize(
    ("announced", "router", "killed"),
    [
        ("192.0.2.92", "10.244.1.9", set()),
        ("192.0.2.21", "10.244.1.9", {7}),
        ("192.0.2.92", "10.244.5.9", {7, 8}),
    ],
)
def test_what_uses_a_former_address_is_restarted(announced: str, router: str, killed: set[int]) -> None:
    (host, target), step = running(announced, router), cilium_addresses.step(NODE)
    assert isinstance(step.check(target.view, Values()), Drift) == bool(killed)
    if killed:
        step.apply(target, Values())
    assert {7, 8} - host.process_table.keys() == killed
    host.process_table[9] = Process(9, "cilium-agent", "/kubepods")
    assert step.check(target.view, Values()) == Ok(), "the new agent has not rewritten its file yet"
