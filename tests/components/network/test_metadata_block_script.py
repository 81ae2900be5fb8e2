"""The script that blocks the metadata service, with real packets in private network namespaces.

The server has addresses for documentation. No packet is sent to the address of a cloud's service.
"""

from __future__ import annotations

import contextlib
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeboot.components.network import metadata_block
from kubeboot.host import routing
from kubeboot.host.command import Result
from tests.components.network.test_restricted_ports_script import (
    OTHER,
    PEER,
    PEER6,
    Site,
    arrives,
    eventually,
)

pytestmark = [pytest.mark.slow, pytest.mark.needs("linux", "namespaces", "nft", "ip", "bridge", "nsenter")]
POD = {PEER: "10.244.0.2", OTHER: "10.244.0.2", PEER6: "2001:db8:1::2"}


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with contextlib.ExitStack() as stack:
        site = Site(stack, tmp_path)
        site.node.run("ip address add 2001:db8:1::1/64 dev cni0 nodad")
        site.node.run("echo 1 >/proc/sys/net/ipv6/conf/all/forwarding")
        site.node.run("echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter")
        site.pod.run("ip address add 2001:db8:1::2/64 dev eth0 nodad; ip route add default via 2001:db8:1::1")
        site.outside.run("ip route add default via 2001:db8::1")
        eventually(lambda: reaches(site, PEER6, 80))
        yield site


def run(site: Site, verb: str, *addresses: str) -> None:
    (site.directory / "block").write_text(metadata_block.contents(addresses)[metadata_block.SCRIPT])
    site.node.run(f"sh {site.directory}/block {verb}")


def reaches(site: Site, address: str, port: int) -> bool:
    return arrives(site.pod, (POD[address], 0), site.outside, (address, port))


def answers_datagram(site: Site, address: str) -> bool:
    with (
        site.outside.bind(address, 53, socket.SOCK_DGRAM) as server,
        site.pod.bind(POD[address], 0, socket.SOCK_DGRAM) as client,
    ):
        client.sendto(b"?", (address, 53))
        server.sendto(*server.recvfrom(10))
        return client.recv(10) == b"?"


def test_only_pods_lose_only_the_http_ports(site: Site) -> None:
    run(site, "start", PEER, PEER6)
    site.node.run("nft flush ruleset")
    for address, own in ((PEER, "192.0.2.1"), (PEER6, "2001:db8::1")):
        ports = (53, 79, 80, 81, 442, 443, 444, 8080)
        assert [port for port in ports if not reaches(site, address, port)] == [80, 443]
        assert answers_datagram(site, address)
        assert arrives(site.node, (own, 0), site.outside, (address, 80))
    assert reaches(site, OTHER, 80)


def test_a_lookup_without_a_protocol_finds_no_network(site: Site) -> None:
    """Cilium leaves a packet to the kernel after this error, but drops it after `prohibit`."""
    run(site, "start", PEER6)
    command = (*site.node.enter, "ip", "route", "get", PEER6, "from", POD[PEER6], "iif", "cni0")
    assert "Network is unreachable" in subprocess.run(command, capture_output=True, text=True).stderr


def test_the_script_can_be_repeated_changed_and_undone(site: Site) -> None:
    site.node.run("ip rule add priority 9 fwmark 1 lookup 2004")
    listing = "ip rule show; ip -6 rule show"
    before = site.node.run(listing)
    run(site, "start", PEER, PEER6)
    blocking = site.node.run(listing)
    run(site, "start", PEER, PEER6)
    assert site.node.run(listing) == blocking
    run(site, "start", OTHER)
    assert [reaches(site, each, 80) for each in (PEER, PEER6, OTHER)] == [True, True, False]
    query = routing.rules(4)
    rules = query.parse_result(Result(0, site.node.run(" ".join(query.argv)).encode(), b""), "node")
    assert [each.selector for each in rules if each.priority in (6, 7, 8)] == [f"to {OTHER}"]
    for _ in range(2):
        run(site, "stop", OTHER)
        assert site.node.run(listing) == before
