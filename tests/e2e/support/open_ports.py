"""Find out which ports of a lab machine another lab machine reaches. Ports are written like `8472/udp`."""

from __future__ import annotations

import ipaddress
import json
from collections.abc import Collection

from tests.e2e.support.harness import Machine, eventually

SSH, API, VXLAN = "22/tcp", "6443/tcp", "8472/udp"
AUTHENTICATED = frozenset(
    {SSH, API, "8443/tcp", "2379/tcp", "2380/tcp", "10250/tcp", "51820/udp", "51821/udp"}
)
"""The ports of SSH, the API server, haproxy, etcd, the kubelet and WireGuard, which require credentials."""
_CLIENT = b"""
import socket, sys
from concurrent.futures import ThreadPoolExecutor

address, *ports = sys.argv[1:]
family = socket.AF_INET6 if ":" in address else socket.AF_INET

def connects(port):
    number, protocol = port.split("/")
    if protocol == "udp":
        socket.socket(family, socket.SOCK_DGRAM).sendto(b"?", (address, int(number)))
        return False
    with socket.socket(family) as client:
        client.settimeout(2)
        return client.connect_ex((address, int(number))) == 0

with ThreadPoolExecutor(32) as pool:
    print(*(port for port, is_open in zip(ports, pool.map(connects, ports)) if is_open))
"""
_RECORDER = b"""
table inet datagrams {
  set arrived { typeof udp dport; flags dynamic; }
  set delivered { typeof udp dport; flags dynamic; }
  chain earliest { type filter hook prerouting priority -10000; udp length 9 add @arrived { udp dport }; }
  chain latest { type filter hook input priority 10000; udp length 9 add @delivered { udp dport }; }
}
"""
"""UDP servers ignore the client's single byte, so this records it before and after all other rules."""


def listening(machine: Machine) -> set[str]:
    """Return the ports on which the machine listens at any address other than loopback."""
    ports = set()
    for line in machine.run("ss", "--listening", "--tcp", "--udp", "-nH").out.splitlines():
        protocol, _, _, _, local, *_ = line.split()
        host, _, number = local.rpartition(":")
        if host == "*" or not ipaddress.ip_address(host.partition("%")[0].strip("[]")).is_loopback:
            ports.add(f"{number}/{protocol}")
    return ports


def reached(client: Machine, server: Machine, address: str = "", *, also: Collection[str] = ()) -> set[str]:
    """Return the listening ports of the server that the client reaches, by default at its Node address.

    `also` adds ports without a socket, such as those that kube-proxy forwards.
    """
    ports = listening(server) | set(also)
    sent = {port for port in ports if port.endswith("/udp")}
    server.run("nft", "-f", "-", stdin=_RECORDER)
    try:
        connected = client.run("python3", "-", address or server.address, *ports, stdin=_CLIENT).out.split()
        eventually("the datagrams to arrive", 10, lambda: _recorded(server, "arrived") >= sent)
        return {*connected, *_recorded(server, "delivered")}
    finally:
        server.run("nft", "delete", "table", "inet", "datagrams")


def check_outsider(
    outsider: Machine, server: Machine, address: str = "", *, public: Collection[str] = ()
) -> None:
    """Assert that the outsider reaches SSH, the API and `public`, but no other unauthenticated port."""
    found = reached(outsider, server, address, also=public)
    print(f"{outsider.name} reaches {sorted(found)} of {sorted(listening(server))} on {server.name}")
    missing = {SSH, *public, *([API] if server.role == "control_plane" else [])} - found
    exposed = found - AUTHENTICATED - set(public)
    assert not missing and not exposed, f"{address or server.address}: {missing=}, {exposed=}"


def _recorded(server: Machine, name: str) -> set[str]:
    _, listed = json.loads(server.run("nft", "-j", "list", "set", "inet", "datagrams", name).out)["nftables"]
    return {f"{number}/udp" for number in listed["set"].get("elem", ())}
