"""Machines form a dual-stack cluster, and later an IPv6-only one with a virtual IP, behind firewalls."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.e2e.support.harness import Lab, Machine, eventually
from tests.e2e.support.ip_families import IPV6, address, check_network
from tests.e2e.support.kube import kubectl
from tests.e2e.support.on_machine import init
from tests.e2e.support.power import answers, power
from tests.e2e.support.workstation import kubeboot, without

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=3, workers=1, ipv6=True),
]

ROUTER = """
import socket, struct, time
link = socket.if_nametoindex("eth1")
out = socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6)
out.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
out.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_IF, link)
while True:
    out.sendto(struct.pack("!BBHBBHII", 134, 0, 0, 64, 0, 15, 0, 0), ("ff02::1", 0, 0, link))
    time.sleep(2)
"""
"""Advertises a default route that expires after 15 seconds."""
DUAL = ("--pod-network-cidr", "10.244.0.0/16,fd00:244::/56", "--service-cidr", "10.96.0.0/12,fd00:96::/112")
ROUTE = ("default", "dev", "eth1", "proto", "ra")


@pytest.fixture(scope="module")
def virtual(cp: Machine) -> str:
    return f"{address(cp).rpartition(':')[0]}:100"


def await_advertisement(machine: Machine) -> None:
    """Delete the advertised default route, and wait until the machine accepts it again."""
    machine.run("ip", "-6", "route", "flush", *ROUTE)
    eventually("the advertised route", 60, lambda: machine.run("ip", "-6", "route", "show", *ROUTE).out)


def test_init_and_up_create_a_dual_stack_cluster(lab: Lab, cp: Machine, place: Path) -> None:
    lab["cp-3"].run("systemd-run", "--unit=router", "python3", "-c", ROUTER)
    await_advertisement(cp)
    cp.run("kubeboot", "init", *DUAL)
    await_advertisement(cp)
    inventory = without(lab, place, "cp-2", "cp-3")
    kubeboot(lab, "up", inventory=inventory)
    check_network(Lab(lab.name, (cp, lab["worker-1"])), [4, 6])
    assert "2 unchanged" in kubeboot(lab, "up", inventory=inventory).err


@pytest.mark.parametrize(
    ("flags", "code", "reason"),
    [
        (("--pod-network-cidr", "10.244.0.0/16"), 4, "KB_IMMUTABLE"),
        (("--service-cidr", "10.96.0.0/12,fd00:97::/112"), 4, "KB_IMMUTABLE"),
        (("--pod-network-cidr", "fd00:244::/56,10.244.0.0/16"), 2, "KB_USAGE"),
    ],
)
def test_the_pod_and_service_cidrs_cannot_be_changed(
    cp: Machine, flags: tuple[str, ...], code: int, reason: str
) -> None:
    done = cp.run("kubeboot", "init", *flags, check=False)
    assert (done.code, reason in done.err) == (code, True), done.err


def test_forwarding_machines_accept_router_advertisements_even_after_a_boot(lab: Lab, cp: Machine) -> None:
    worker = lab["worker-1"]
    for verb in ("kill", "start"):
        power(lab, worker, verb)
    eventually("SSH", 120, lambda: answers(worker))
    for machine in (cp, worker):
        assert machine.run("cat", "/proc/sys/net/ipv6/conf/all/forwarding").out.strip() == "1"
        await_advertisement(machine)
    lab["cp-3"].run("systemctl", "stop", "router")


def test_the_same_machines_become_an_ipv6_only_cluster(lab: Lab, cp: Machine, virtual: str) -> None:
    for machine in (lab["worker-1"], cp):
        machine.run("kubeboot", "reset", "--yes", "--force")
    chain = "add chain ip6 site input { type filter hook input priority filter; policy drop; }"
    for machine in lab.machines:
        machine.run("nft", f"add table ip6 site; {chain}")
    worker, control_plane = init(cp, *IPV6, "--virtual-ip", virtual, "--open-firewall")
    assert worker[2] == f"[{virtual}]:8443"
    lab["cp-2"].run(*control_plane, "--open-firewall", "--apiserver-advertise-address", address(lab["cp-2"]))
    lab["cp-3"].run(*control_plane, "--open-firewall")
    lab["worker-1"].run(*worker, "--open-firewall")
    check_network(lab, [6])


def test_the_virtual_ip_fails_over(lab: Lab, virtual: str) -> None:
    worker, ask = lab["worker-1"], ("curl", "-ksf", "-m", "5", f"https://[{virtual}]:8443/readyz")
    (holder,) = (m for m in lab.machines if f" {virtual}/" in m.run("ip", "-6", "-o", "address").out)
    assert worker.run(*ask).out == "ok"
    power(lab, holder, "kill")
    eventually("the API at the virtual IP", 60, lambda: worker.run(*ask, check=False).out == "ok")
    survivor = next(machine for machine in lab.machines if machine is not holder)
    kubectl(survivor, "wait", "--for=condition=Ready", "--timeout=120s", "node", worker.name, survivor.name)
