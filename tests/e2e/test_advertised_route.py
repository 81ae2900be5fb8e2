"""A default route from a router advertisement is kept, even though cluster machines forward packets."""

from __future__ import annotations

import subprocess
import time

import pytest

from tests.e2e.support.harness import Lab, Machine, eventually
from tests.e2e.support.power import answers

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1, ipv6=True)]

LIFETIME = 15
"""Seconds for which the route is valid without another advertisement."""
ROUTER = f"""
import socket, struct, time
link = socket.if_nametoindex("eth1")
out = socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6)
out.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
out.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_IF, link)
while True:
    out.sendto(struct.pack("!BBHBBHII", 134, 0, 0, 64, 0, {LIFETIME}, 0, 0), ("ff02::1", 0, 0, link))
    time.sleep(4)
"""
DUAL = ("--pod-network-cidr", "10.244.0.0/16,fd00:244::/56", "--service-cidr", "10.96.0.0/12,fd00:96::/112")


def has_route(machine: Machine) -> bool:
    return "proto ra" in machine.run("ip", "-6", "route", "show", "default", "dev", "eth1").out


def test_the_route_stays_after_init_and_after_a_boot(lab: Lab, cp: Machine) -> None:
    router = lab["worker-1"]
    router.run("sh", "-c", "cat >/root/router.py", stdin=ROUTER.encode())
    router.run("systemd-run", "--unit=router", "python3", "/root/router.py")
    eventually("the route is there", 30, lambda: has_route(cp))
    cp.run("kubeboot", "init", *DUAL)
    for moment in ("init", "a boot"):
        assert cp.run("cat", "/proc/sys/net/ipv6/conf/all/forwarding").out.strip() == "1"
        time.sleep(2 * LIFETIME)  # a route that is not renewed expires by then
        assert has_route(cp), f"after {moment}"
        if moment == "init":
            argv = ("docker", "restart", "-t", "3", f"kubeboot-{lab.name}-cp-1")
            subprocess.run(argv, check=True, stdout=subprocess.DEVNULL)
            eventually("cp-1 answers", 60, lambda: answers(cp))
