"""Checks that the addons `metallb` and `gateway` take no address or port that is already in use."""

from __future__ import annotations

import dataclasses
import ipaddress
from collections.abc import Iterable, Iterator, Mapping, Sequence
from urllib.parse import urlsplit

from kubeboot.base.quoting import arg
from kubeboot.config import addons, endpoint
from kubeboot.config.addon_addresses import (
    GATEWAY,
    GATEWAY_PORTS,
    METALLB,
    Options,
    containing_range,
    takes_ports,
)
from kubeboot.config.spec import ClusterSpec
from kubeboot.host.model import Facts, Listener
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.objects.cluster import NodeInfo, read_nodes
from kubeboot.kube.objects.names import full_name, shortened
from kubeboot.preflight.address_ranges import SERVICE_LINKS
from kubeboot.preflight.model import Check, Finding, PreflightContext, on_member

ADDONS = (METALLB, GATEWAY)
_POOL = "MetalLBPool"
_POOL_FIX = (
    "use only free addresses: `kubeboot addon enable metallb --set addresses=FIRST-LAST`, or"
    " addons.metallb.addresses"
)
_NODE_ADDRESSES = "; the gateway's option nodeAddresses serves the Nodes' own addresses instead"
_EXCLUDE = "or exclude the Node with the gateway's option `nodes`"


@on_member("same")
def pool(context: PreflightContext) -> Iterable[Finding]:
    node, spec, cluster = context.node, context.spec, context.cluster or context.existing
    options, peers = _options(context, METALLB), cluster.peers
    own = NodeInfo(node.name, addresses=tuple(filter(None, (node.address, node.ipv6_address))))
    machines = (own, *(peer for peer in peers if peer.name != node.name))
    is_alone = node.role == "control_plane" and len(machines) == context.planned_nodes == 1
    findings = pool_conflicts(options, spec, machines, context.facts, is_alone=is_alone)
    return tolerate_existing(findings, cluster.addons.get(METALLB, {}), spec, peers)


def tolerate_existing(
    findings: Iterable[Finding], stored: Options, spec: ClusterSpec, nodes: Sequence[NodeInfo]
) -> Iterator[Finding]:
    """Downgrade a conflict to a warning if the cluster's `stored` pool and its Nodes already have it."""
    known = set(pool_conflicts(stored, spec, nodes, None, is_alone=len(nodes) == 1))
    for finding in findings:
        yield dataclasses.replace(finding, level="warning") if finding in known else finding


def pool_conflicts(
    options: Options, spec: ClusterSpec, machines: Sequence[NodeInfo], facts: Facts | None, *, is_alone: bool
) -> Iterator[Finding]:
    """Report the addresses in MetalLB's pool that the cluster uses, or that the machine with `facts` has.

    A Node that `is_alone` keeps its address, because no other Node can announce it.
    """
    owners = {address: machine.name for machine in machines for address in machine.addresses}
    owners[endpoint.virtual_ip(spec)] = "the virtual IP"
    members = (urlsplit(url).hostname for url in spec.etcd.external.endpoints) if spec.etcd.external else ()
    etcd = {host: "etcd" for host in members if host and host not in owners}
    fix = _POOL_FIX + (_NODE_ADDRESSES if spec.networking.kube_proxy else "")
    if taken := _in_pool(options, etcd if is_alone else owners | etcd):
        yield Finding(_POOL, f"{taken}, which another Node can then take over", fix)
    elif taken := _in_pool(options, owners):
        yield Finding(_POOL, f"{taken}, which is safe only with a single Node", fix, "warning")
    elif facts and not is_alone and (taken := _in_pool(options, _interfaces(facts))):
        # It may be a floating IP, which some providers require on an interface.
        yield Finding(_POOL, f"{taken}, which another Node can then take over", fix, "warning")


def _interfaces(facts: Facts) -> Mapping[str, str]:
    nics = (nic for nic in facts.nics if nic.name not in SERVICE_LINKS)
    return {address.partition("/")[0]: nic.name for nic in nics for address in nic.addresses}


def _in_pool(options: Options, owners: Mapping[str, str]) -> str:
    """Describe the addresses that are in the pool; empty if there are none."""
    found = {address: entry for address in sorted(owners) if (entry := containing_range(options, address))}
    taken = shortened(f"{address} ({owners[address]})" for address in found)
    return f"MetalLB's pool {', '.join(dict.fromkeys(found.values()))} contains {taken}" if found else ""


@on_member("same")
def gateway_ports(context: PreflightContext) -> Iterable[Finding]:
    node, peers = context.node, (context.cluster or context.existing).peers
    live = next((peer for peer in peers if peer.name == node.name), NodeInfo(node.name))
    labels = {"kubernetes.io/hostname": node.name, **live.labels, **dict(node.all_labels)}
    if context.node.is_node and takes_ports(_options(context, GATEWAY), labels):
        yield from listener_conflicts(context.host.listeners())


def listener_conflicts(listeners: Iterable[Listener]) -> Iterator[Finding]:
    """Report the processes on a Node of the gateway that would no longer receive their connections."""
    used = {
        each.port: each
        for each in listeners
        if each.protocol == "tcp" and each.port in GATEWAY_PORTS and not _is_loopback(each.address)
    }
    for port, listener in sorted(used.items()):
        process = listener.process or "another process"
        yield Finding(
            f"Port-{port}",
            f"the gateway needs port {port}, which {process} uses on {listener.place}",
            f"stop the process that `ss -ltnp sport = :{arg(port)}` shows, {_EXCLUDE}",
        )


def _is_loopback(address: str) -> bool:
    return ipaddress.ip_address(address.removeprefix("::ffff:")).is_loopback


def gateway_nodes(options: Options, api: ApiView) -> frozenset[str]:
    """Return the names of the Nodes on which the gateway takes over its ports."""
    return frozenset(node.name for node in read_nodes(api) if takes_ports(options, node.labels))


def host_port_conflicts(api: ApiView, nodes: frozenset[str]) -> Iterator[Finding]:
    """Report the pods on these Nodes that have a port of the gateway as a hostPort, which has no listener."""
    found = api.list("v1", "Pod", keep=lambda pod: (full_name(pod), _host_ports(pod, nodes))) if nodes else ()
    for port in GATEWAY_PORTS:
        if pods := shortened(name for name, ports in found if port in ports):
            message = f"the gateway needs port {port}, which is a hostPort of {pods}"
            yield Finding(f"Port-{port}", message, f"remove that hostPort, {_EXCLUDE}")


def _host_ports(pod: Object, nodes: frozenset[str]) -> frozenset[int]:
    spec, phase = pod.get("spec", {}), pod.get("status", {}).get("phase")
    if spec.get("nodeName") not in nodes or phase in ("Succeeded", "Failed"):
        return frozenset()
    ports = (port for container in spec.get("containers", ()) for port in container.get("ports", ()))
    return frozenset(port.get("hostPort", 0) for port in ports if port.get("protocol", "TCP") == "TCP")


def _options(context: PreflightContext, name: str) -> Options:
    """Return the options that an addon has after this run; none if it is disabled."""
    if name in context.spec.addons:
        return context.spec.addons[name] if addons.is_enabled(context.spec, name) else {}
    return context.cluster.addons.get(name, {}) if context.cluster else {}


CHECKS: tuple[Check, ...] = (pool, gateway_ports)
