"""flannel's devices and routes on a machine, and the way that a packet takes to another Node's pods.

As in the real flannel, each backend ignores the Nodes of the other one, and leaves its device behind.
"""

from __future__ import annotations

import functools
import ipaddress
from typing import TYPE_CHECKING, Any

from kubeboot.base import templating
from kubeboot.components.network import cni_config, flannel
from kubeboot.components.network.flannel import BACKEND_TYPE
from kubeboot.components.network.flannel_backends import VXLAN, WIREGUARD, Backend
from kubeboot.host.model import MAIN_TABLE, DeviceRoute, Link
from tests.fakes.datacentre.programs import parsed
from tests.fakes.datacentre.store import Store, name_of

if TYPE_CHECKING:
    from tests.fakes.datacentre.machine import Machine

_ADDRESS = "flannel.alpha.coreos.com/public-ip"
_BACKENDS = {backend.name: backend for backend in (VXLAN, WIREGUARD)}


def run_flannel(machine: Machine, store: Store, node: Any, pod: str) -> dict[str, str]:
    """Start this pod's flannel unless it runs, and let it see the other Nodes. Return its annotations."""
    config = store.get("configmaps", f"{flannel.NAMESPACE}/kube-flannel-cfg")
    if config is None:
        return {}
    is_set_up = "cni0" in machine.link_table and cni_config.SUBNET_FILE in machine.files
    is_starting = pod not in machine.flannel_pod or not is_set_up
    if is_starting:
        machine.note_flannel_start()
        network = parsed(config["data"]["net-conf.json"])
        machine.flannel_pod = {
            pod: _start(machine, network, *node["spec"].get("podCIDRs", [node["spec"]["podCIDR"]]))
        }
    backend = machine.flannel_pod[pod]
    if not machine.centre.is_large:
        learn_peers(machine, store, name_of(node), backend)
    if machine.shows_flannel and not is_starting:
        return {}
    return {BACKEND_TYPE: backend.name, _ADDRESS: machine.address}


def learn_peers(machine: Machine, store: Store, node: str, backend: Backend) -> None:
    known = set(machine.route_table)
    for peer in store.list("nodes"):
        annotations = peer["metadata"].get("annotations", {})
        if machine.shows_flannel and BACKEND_TYPE not in annotations and "podCIDR" in peer["spec"]:
            machine.route_table = [
                each for each in machine.route_table if each.destination != peer["spec"]["podCIDR"]
            ]
            known = set(machine.route_table)
        if name_of(peer) != node and annotations.get(BACKEND_TYPE) == backend.name:
            tunnel, route = _way_to(backend, peer["spec"]["podCIDR"])
            machine.tunnel_peers[tunnel] = annotations[_ADDRESS]
            if backend == VXLAN and route not in known:
                machine.route_table.append(route)
                known.add(route)


@functools.cache
def _way_to(backend: Backend, pod_range: str) -> tuple[tuple[Backend, str], DeviceRoute]:
    return (backend, pod_range.partition("/")[0]), DeviceRoute(pod_range, VXLAN.ipv4.name)


def proc_rows(machine: Machine, path: str) -> bytes:
    """Return VXLAN's routes as rows of /proc/net/route, or its neighbour entries as rows of /proc/net/arp."""
    device, rows = VXLAN.ipv4.name, []
    for route in machine.route_table if device in machine.link_table else ():
        if (route.device, route.table) == (device, MAIN_TABLE):
            rows.append(_row(route.destination, path))
    return "".join(rows).encode()


@functools.cache
def _row(destination: str, path: str) -> str:
    device, network = VXLAN.ipv4.name, ipaddress.ip_network(destination)
    if path == "/proc/net/arp":
        return f"{network[0]} 0x1 0x6 02:00:00:00:00:01 * {device}\n"
    start, mask = (each.packed[::-1].hex() for each in (network[0], network.netmask))
    return f"{device} {start} {start} 0003 0 0 0 {mask} 0 0 0\n"


def _start(machine: Machine, network: Any, pod_range: str, ipv6_range: str = "") -> Backend:
    backend, subnet = _BACKENDS[network["Backend"]["Type"]], ipaddress.ip_network(pod_range)
    device, mtu = backend.ipv4.name, network["Backend"].get("MTU", flannel.FALLBACK_MTU) - backend.overhead
    saved = machine.files.pop(cni_config.SAVED, None)
    machine.leave(
        cni_config.PATH, saved.data if saved else templating.template("flannel/cni-conf.json").encode()
    )
    machine.files.pop(cni_config.SUBNET_FILE, None)
    machine.symlinks.pop(cni_config.SUBNET_FILE, None)
    ipv6 = f"FLANNEL_IPV6_SUBNET={ipv6_range}\n" if network.get("EnableIPv6") else ""
    machine.leave(
        cni_config.SUBNET_FILE, (flannel.subnet_env(network["Network"], pod_range, mtu) + ipv6).encode()
    )
    bridge = Link("cni0", "bridge", mtu=mtu, addresses=(f"{subnet[1]}/{subnet.prefixlen}",))
    machine.link_table.setdefault("cni0", bridge)
    machine.link_table[device] = Link(device, backend.name, mtu=mtu, addresses=(f"{subnet[0]}/32",))
    if backend == WIREGUARD:  # its device is always created anew
        others = (route for route in machine.route_table if route.device != device)
        machine.route_table = [*others, DeviceRoute(network["Network"], device)]
        machine.tunnel_peers = {key: peer for key, peer in machine.tunnel_peers.items() if key[0] == VXLAN}
    return backend


def tunnel_address(machine: Machine) -> str:
    """Return the address of the machine's flannel devices, or ""."""
    links = (link for link in machine.link_table.values() if link.kind in _BACKENDS)
    return next((address.partition("/")[0] for link in links for address in link.addresses), "")


def carrier(source: Machine, target: Machine, ports: str = "") -> Backend | None:
    """Return the backend that delivers a packet, or None if it is lost. `ports` is like `dport 10250`."""
    if source.centre.is_large:
        return next(iter(source.flannel_pod.values()), None) if target.flannel_pod else None
    address = tunnel_address(target)
    route = _choose_route(source, address, ports) if address else None
    if route is None or route.device not in target.link_table:
        return None
    backend = _BACKENDS[target.link_table[route.device].kind]
    is_sent = source.tunnel_peers.get((backend, address)) == target.address
    is_accepted = backend == VXLAN or (backend, tunnel_address(source)) in target.tunnel_peers
    return backend if is_sent and is_accepted and backend.ipv4.port not in target.blocked_ports else None


def _choose_route(machine: Machine, address: str, ports: str) -> DeviceRoute | None:
    rules = sorted(machine.rule_table, key=lambda rule: rule.priority)
    tables = (rule.table for rule in rules if not rule.selector or (ports and rule.selector.endswith(ports)))
    for table in (*tables, MAIN_TABLE):
        routes = {
            ipaddress.ip_network(each.destination): each
            for each in machine.route_table
            if each.table == table
        }
        if matching := [network for network in routes if ipaddress.ip_address(address) in network]:
            return routes[max(matching, key=lambda network: network.prefixlen)]
    return None


def find_peer(source: Machine, address: str, port: int) -> Machine | None:
    """Return the machine with this tunnel address, if a connection to it works in both directions."""
    for each in source.centre.machines.values():
        if tunnel_address(each) == address and carrier(source, each, f"dport {port}"):
            return each if carrier(each, source, f"sport {port}") else None
    return None
