"""An IPv6-only cluster has a virtual IP, default-drop firewalls, and a route from router advertisements."""

from __future__ import annotations

import json

import pytest

from tests.e2e.support.harness import Lab, Machine, await_health, eventually
from tests.e2e.support.ip_families import IPV6, address
from tests.e2e.support.kube import kubectl
from tests.e2e.support.on_machine import init
from tests.e2e.support.pod_network import findings
from tests.e2e.support.power import answers, power
from tests.e2e.support.verifying import WITHOUT_POLICIES

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=3, ipv6=True)]

ROUTER = """
import socket, struct, time
link = socket.if_nametoindex("eth1")
out = socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6)
out.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
out.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_IF, link)
while True:
    out.sendto(struct.pack("!BBHBBHII", 134, 0, 0, 64, 0, 600, 0, 0), ("ff02::1", 0, 0, link))
    time.sleep(2)
"""
"""Advertises a default route every two seconds."""
FORWARDING = "/proc/sys/net/ipv6/conf/all/forwarding"
ROUTE = ("default", "dev", "eth1", "proto", "ra")


@pytest.fixture(scope="module")
def virtual(cp: Machine) -> str:
    return f"{address(cp).rpartition(':')[0]}:100"


def await_advertisement(machine: Machine) -> None:
    """Delete the advertised default route, and wait until the machine accepts it again."""
    machine.run("ip", "-6", "route", "flush", *ROUTE)
    eventually("the advertised route", 60, lambda: machine.run("ip", "-6", "route", "show", *ROUTE).out)


def test_init_and_join_create_the_cluster(lab: Lab, cp: Machine, virtual: str) -> None:
    lab["cp-3"].run("systemd-run", "--unit=router", "python3", "-c", ROUTER)
    await_advertisement(cp)
    chain = "add chain ip6 site input { type filter hook input priority filter; policy drop; }"
    for machine in lab.machines:
        machine.run("nft", f"add table ip6 site; {chain}")
    _, join = init(cp, *IPV6, "--virtual-ip", virtual, "--open-firewall")
    assert join[2] == f"[{virtual}]:8443"
    lab["cp-2"].run(*join, "--open-firewall", "--apiserver-advertise-address", address(lab["cp-2"]))
    lab["cp-3"].run(*join, "--open-firewall")


def test_verify_passes_unless_keepalived_disturbs_the_policy_agent(cp: Machine) -> None:
    """That depends on the kernel of the test host."""
    report = json.loads(cp.run("kubeboot", "verify", "-o", "json", check=False).out)
    assert report["network"] == "flannel with VXLAN, IPv6"
    assert {each["name"] for each in report["checks"] if each["result"] != "passed"} <= {*WITHOUT_POLICIES}
    failures = report["failures"]
    found = {(each["check"], cause["name"]) for each in failures for cause in each["causes"]}
    is_disturbed = "PolicyPacketSocket" in findings(cp)
    assert len(failures) == 3 * is_disturbed, failures
    assert found == ({("network-policy", "PolicyPacketSocket")} if is_disturbed else set())


def test_the_cluster_is_healthy_and_the_advertised_route_stays(lab: Lab, cp: Machine) -> None:
    await_health(*lab.machines)
    assert cp.run("cat", FORWARDING).out.strip() == "1"
    await_advertisement(cp)


def test_the_virtual_ip_fails_over(lab: Lab, cp: Machine, virtual: str) -> None:
    client, ask = lab["cp-3"], ("curl", "-ksf", "-m", "5", f"https://[{virtual}]:8443/readyz")
    assert [m.name for m in lab.machines if f" {virtual}/" in m.run("ip", "-6", "address").out] == ["cp-1"]
    assert client.run(*ask).out == "ok"
    power(lab, cp, "kill")
    eventually("the API at the virtual IP", 60, lambda: client.run(*ask, check=False).out == "ok")
    kubectl(client, "wait", "--for=condition=Ready", "--timeout=120s", "node", "cp-2", "cp-3")


def test_the_advertised_route_returns_after_a_boot(lab: Lab, cp: Machine) -> None:
    power(lab, cp, "start")
    eventually("SSH", 120, lambda: answers(cp))
    assert cp.run("cat", FORWARDING).out.strip() == "1"
    await_advertisement(cp)
