"""A workstation that reaches the lab's machines only through 1:1 NAT, as in a public cloud.

The workstation and the router are network namespaces. The router has a port on the lab's bridge and no
default route, so no packet can leave the lab.
"""

from __future__ import annotations

import contextlib
import ipaddress
import os
import subprocess
from collections.abc import Iterator

from lablib import machine_docker

from tests.e2e.support.harness import Lab, Machine

_PUBLIC = "203.0.113"
UNUSED = f"{_PUBLIC}.249"
_SET_UP = """
ip link add {port} type veth peer name inside netns {router}
ip link set {port} master {bridge} up
ip -n {router} address add {address}/24 dev inside
ip -n {router} link set inside up
ip -n {router} link add outside type veth peer name eth0 netns {desk}
ip -n {router} address add 198.51.100.1/24 dev outside
ip -n {router} link set outside up
ip -n {desk} address add 198.51.100.2/24 dev eth0
ip -n {desk} link set eth0 up
ip -n {desk} link set lo up
ip -n {desk} route add default via 198.51.100.1
ip netns exec {router} sysctl -q net.ipv4.ip_forward=1
ip netns exec {router} nft '
table ip cloud {{
  chain prerouting {{ type nat hook prerouting priority dstnat; dnat to ip daddr map {{ {pairs} }}; }}
  chain forward {{ type filter hook forward priority filter; policy drop; ct status dnat accept; }}
  chain postrouting {{ type nat hook postrouting priority srcnat; oifname inside masquerade; }}
}}'
"""


def public(machine: Machine) -> str:
    return f"{_PUBLIC}.{machine.address.rpartition('.')[2]}"


def source(lab: Lab) -> str:
    """Return the address from which the workstation's connections arrive at the machines."""
    return str(ipaddress.ip_interface(f"{lab.machines[0].address}/24").network[250])


@contextlib.contextmanager
def workstation(lab: Lab) -> Iterator[str]:
    """Yield the name of the workstation's network namespace."""
    router, desk = (f"kubeboot-{lab.name}-{name}" for name in ("router", "workstation"))
    (network,) = machine_docker.networks(lab.name)
    script = _SET_UP.format(
        router=router,
        desk=desk,
        port=f"nat{os.getpid()}",
        bridge=f"br-{network[:12]}",
        address=source(lab),
        pairs=", ".join(f"{public(machine)} : {machine.address}" for machine in lab.machines),
    )
    with contextlib.ExitStack() as stack:
        for name in (router, desk):
            subprocess.run(("ip", "netns", "add", name), check=True)
            stack.callback(subprocess.run, ("ip", "netns", "delete", name), check=True)
        subprocess.run(("sh", "-ec", script), check=True)
        yield desk
