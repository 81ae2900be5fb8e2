"""Moves a Node's pod traffic from one of flannel's backends to the other without losing connections.

flannel leaves the former backend's device in place, and it keeps forwarding. Pod traffic stays on it while
flannel creates the new device, and policy routing sends only probes through the new one. Nothing here
survives a reboot, and neither does the former device.
"""

from __future__ import annotations

import dataclasses
import ipaddress
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor

from kubeboot.base import templating
from kubeboot.components.kubelet import serving
from kubeboot.components.network import flannel_backends
from kubeboot.components.network.flannel import BACKEND_TYPE
from kubeboot.components.network.flannel_backends import Backend
from kubeboot.components.network.flannel_routes import FlannelCondition
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostTarget, HostView
from kubeboot.host.model import MAIN_TABLE, DeviceRoute, RoutingRule
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects.names import shortened
from kubeboot.steps import connections

NFT_TABLE = ("inet", "kubeboot-handover")
PROBE_TABLE = 84720
HOLD_TABLE = 84721
_RULES = (
    (3000, PROBE_TABLE, f"iif lo ipproto 6 dport {serving.PORT}"),
    (3001, PROBE_TABLE, f"iif lo ipproto 6 sport {serving.PORT}"),
    (3002, HOLD_TABLE, ""),
)
_PARALLEL_PROBES = 8


@dataclasses.dataclass(frozen=True)
class Handover:
    """One Node's part in the switch to `backend`. `peers` has the names of the other Nodes by pod CIDR."""

    backend: Backend
    cluster_ranges: tuple[str, ...]
    own_ranges: tuple[str, ...]
    peers: Mapping[str, str]

    def rules(self) -> list[RoutingRule]:
        """Return the rules that select the two routing tables."""
        versions = (ipaddress.ip_network(cidr).version for cidr in self.own_ranges)
        return [RoutingRule(version, *rule) for version in versions for rule in _RULES]

    def probe_route(self, cidr: str) -> DeviceRoute:
        """Return the route to the new device of the Node with this pod CIDR."""
        destination = str(ipaddress.ip_network(_device_address(cidr)))
        return DeviceRoute(destination, self.backend.device_for(cidr).name, PROBE_TABLE)

    def former_routes(self, host: HostView) -> tuple[DeviceRoute, ...]:
        """Return the routes through the former backend's devices, in all tables."""
        names = flannel_backends.other(self.backend).links
        return tuple(route for route in host.device_routes() if route.device in names)

    def unrouted(self, host: HostView) -> list[str]:
        """Return the pod CIDRs to which flannel has no route through the new backend."""
        routed = {
            ipaddress.ip_network(route.destination)
            for route in host.device_routes()
            if route.table == MAIN_TABLE and route.device in self.backend.links
        }
        networks = {cidr: ipaddress.ip_network(cidr) for cidr in self.peers}
        inexact = {cidr: network for cidr, network in networks.items() if network not in routed}
        return [cidr for cidr, network in inexact.items() if not any(map(network.overlaps, routed))]

    def silent_peers(self, host: HostView) -> list[str]:
        """Return the Nodes that do not respond through the new backend.

        The routes are read last: a flannel restart deletes them, and probes then use the former backend.
        """
        with ThreadPoolExecutor(_PARALLEL_PROBES) as pool:
            replies = list(pool.map(lambda cidr: _accepts(host, _device_address(cidr)), self.peers))
        routes = set(host.device_routes())
        silent = {
            name
            for (cidr, name), has_replied in zip(self.peers.items(), replies, strict=True)
            if not has_replied or self.probe_route(cidr) not in routes
        }
        return sorted(silent)


def _accepts(host: HostView, address: str) -> bool:
    """Return whether the kubelet accepts a connection. SSH cannot tell a refusal from a missing route."""
    return connections.dial_error(host, address, serving.PORT, 2.0) is None


def _device_address(cidr: str) -> str:
    """Return the address that both backends give their device on the Node with this pod CIDR."""
    return cidr.partition("/")[0]


class KeepConnections(Step):
    """New connections to Services get the same source address as before, by SNAT instead of masquerading.

    The kernel drops a masqueraded connection as soon as its route leads through another device. The same
    table forwards probes to the Node's `address`, which may be the only one on which the kubelet listens.
    """

    handover: Handover
    address: str
    mark: int
    """The packet mark with which kube-proxy requests masquerading."""

    def check(self, view: View, values: Values) -> Check:
        exists = NFT_TABLE in view.host.nft_tables()
        return Ok() if exists else Drift(f"create the nftables table {NFT_TABLE[1]}")

    def apply(self, target: Target, values: Values) -> None:
        ranges = [
            ("ip6" if ":" in cidr else "ip", ipaddress.ip_network(cidr)) for cidr in self.handover.own_ranges
        ]
        chains = templating.template(
            "flannel/handover.nft.j2",
            ranges=ranges,
            links=flannel_backends.LINKS,
            mark=hex(self.mark),
            address=ipaddress.ip_address(self.address),
            port=serving.PORT,
        )
        target.host.replace_nft_table(*NFT_TABLE, chains)


class AddRules(Step):
    """The kernel looks up the routing tables for probes and for held traffic before the main table."""

    handover: Handover

    def check(self, view: View, values: Values) -> Check:
        is_done = set(self.handover.rules()) <= set(view.host.routing_rules())
        return Ok() if is_done else Drift(f"add rules for the routing tables {PROBE_TABLE} and {HOLD_TABLE}")

    def apply(self, target: Target, values: Values) -> None:
        for rule in self.handover.rules():
            target.host.add_routing_rule(rule)


class HoldTraffic(Step):
    """Traffic that uses WireGuard stays there when flannel adds VXLAN's routes, which are more specific.

    WireGuard's route leaves the main table, where it would make the kernel reject VXLAN's IPv6 routes.
    """

    handover: Handover

    def check(self, view: View, values: Values) -> Check:
        routes = self._main_routes(view.host)
        return Drift(f"move WireGuard's routes to the table {HOLD_TABLE}", "change") if routes else Ok()

    def apply(self, target: Target, values: Values) -> None:
        host, former = target.host, flannel_backends.WIREGUARD
        routes = self._main_routes(host)
        held = (
            DeviceRoute(cidr, former.device_for(cidr).name, HOLD_TABLE)
            for cidr in self.handover.unrouted(host)
        )
        host.add_routes(tuple(each for each in held if each.device in {route.device for route in routes}))
        host.delete_routes(routes)

    def _main_routes(self, host: HostView) -> tuple[DeviceRoute, ...]:
        return tuple(route for route in self.handover.former_routes(host) if route.table == MAIN_TABLE)


class RestoreRoutes(Step):
    """WireGuard has its routes again if a switch to VXLAN was abandoned before flannel restarted."""

    handover: Handover

    def check(self, view: View, values: Values) -> Check:
        return Drift("add WireGuard's routes to the main table") if self._missing(view.host) else Ok()

    def apply(self, target: Target, values: Values) -> None:
        target.host.add_routes(self._missing(target.host))

    def _missing(self, host: HostView) -> tuple[DeviceRoute, ...]:
        devices, routes = {link.name for link in host.links() if link.up}, host.device_routes()
        wanted = (
            DeviceRoute(cidr, self.handover.backend.device_for(cidr).name)
            for cidr in self.handover.cluster_ranges
        )
        return tuple(route for route in wanted if route.device in devices and route not in routes)


@dataclasses.dataclass(frozen=True)
class Announced(FlannelCondition):
    """flannel has created the backend's device on every Node, and has told the other Nodes."""

    backend: Backend
    deadline: float = 120.0

    @property
    def sentence(self) -> str:
        return f"flannel to use {self.backend.title} on every Node"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        types = view.api.list("v1", "Node", keep=_backend_type)
        behind = [name for name, used in types if used != self.backend.name]
        return f"flannel does not use it on {shortened(behind)}" if behind else None


def _backend_type(node: Object) -> tuple[str, str | None]:
    return node["metadata"]["name"], (node["metadata"].get("annotations") or {}).get(BACKEND_TYPE)


@dataclasses.dataclass(frozen=True)
class HasRoutes(FlannelCondition):
    """flannel has a route to every other Node through the new backend."""

    handover: Handover
    deadline: float = 60.0

    @property
    def sentence(self) -> str:
        return f"flannel to add its {self.handover.backend.title} routes"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        missing = self.handover.unrouted(view.host)
        return f"there is no route to {shortened(missing)}" if missing else None


class RouteProbes(Step):
    """Probes and their replies use the new backend."""

    handover: Handover

    def check(self, view: View, values: Values) -> Check:
        is_done = set(self._routes()) <= set(view.host.device_routes())
        return Ok() if is_done else Drift(f"add routes to the table {PROBE_TABLE}")

    def apply(self, target: Target, values: Values) -> None:
        target.host.add_routes(self._routes())

    def _routes(self) -> tuple[DeviceRoute, ...]:
        return tuple(map(self.handover.probe_route, self.handover.peers))


class DeleteFormerRoutes(Step):
    """The Node sends through the new backend only. It still receives through both."""

    handover: Handover

    def check(self, view: View, values: Values) -> Check:
        devices = sorted({route.device for route in self.handover.former_routes(view.host)})
        return Drift(f"delete the routes through {' and '.join(devices)}", "remove") if devices else Ok()

    def apply(self, target: Target, values: Values) -> None:
        target.host.delete_routes(self.handover.former_routes(target.host))


class RemoveRules(Step):
    """The temporary nftables table, routing rules and their routes do not exist."""

    def check(self, view: View, values: Values) -> Check:
        is_left = _own_rules(view.host) or NFT_TABLE in view.host.nft_tables()
        return Drift("remove the temporary rules of the network switch", "remove") if is_left else Ok()

    def apply(self, target: Target, values: Values) -> None:
        remove_rules(target.host)


def remove_rules(host: HostTarget) -> None:
    """Delete the temporary routes, routing rules and nftables table."""
    host.delete_routes(tuple(route for route in host.device_routes() if _is_own(route)))
    for rule in _own_rules(host):
        host.delete_routing_rule(rule)
    host.delete_nft_table(*NFT_TABLE)


def _own_rules(host: HostView) -> list[RoutingRule]:
    return [rule for rule in host.routing_rules() if _is_own(rule)]


def _is_own(entry: DeviceRoute | RoutingRule) -> bool:
    return entry.table in (PROBE_TABLE, HOLD_TABLE)
