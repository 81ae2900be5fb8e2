"""Checks of the pod network, haproxy and the virtual IP."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor

from kubeboot.base import malformed
from kubeboot.components.effective import kubelet as effective_kubelet
from kubeboot.components.load_balancer.haproxy import CONFIG, health_port
from kubeboot.components.network import (
    flannel_backends,
    flannel_routes,
    packet_rules,
    pod_addresses,
    policy_gate,
    policy_labels,
    providers,
    tunnel_guess,
)
from kubeboot.components.network import network_policies as policies
from kubeboot.components.network.flannel_backends import VXLAN
from kubeboot.config import endpoint
from kubeboot.host.api import HostView
from kubeboot.host.routes import read_routes
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects import object_status
from kubeboot.kube.objects.cluster import node_addresses, pod_ranges
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.objects.object_status import has_ended
from kubeboot.operations.doctor import host_ports, probes
from kubeboot.operations.doctor.context import DoctorContext
from kubeboot.pki import addresses
from kubeboot.pki.addresses import loopback
from kubeboot.preflight.model import Finding

VTEP = "flannel.alpha.coreos.com/backend-data"
"""The Node annotation with the MAC address of flannel's VXLAN device."""
RESTART_FLANNEL = "kubectl -n kube-flannel rollout restart ds/kube-flannel-ds"
_ATF_PERM = 0x4
_SEPARATE = 5
"""The maximum number of separate findings of one kind."""


def former_address(context: DoctorContext) -> Iterable[Finding]:
    """Check that this machine still has the address that the cluster knows it by."""
    used = effective_kubelet.read_running(context.host, context.spec.kubernetes_version).addresses
    own = {address.partition("/")[0] for link in context.host.links() for address in link.addresses}
    if used and (known := used[0]) not in own:
        yield Finding(
            "Address",
            f"the cluster knows this machine as {known}, but no interface has that address, so its kubelet "
            f"and pods are unreachable; the machine's current address is {context.address}",
            f"if {known} belongs to a VPN, start the VPN; if the machine has moved: {context.rerun_command}",
        )


def backend(context: DoctorContext) -> flannel_backends.Backend | None:
    """Return the backend that must carry the pods' traffic; None if there is none, and during a switch."""
    current = providers.of(context.spec).backend()
    return current if current and context.network_switch is None else None


def flannel(context: DoctorContext) -> Iterable[Finding]:
    """Check for each other Node that there is a route to its pods and a VXLAN neighbour entry."""
    nodes = context.fleet_nodes or context.nodes
    others = [node for node in nodes if node["metadata"]["name"] != context.name and pod_ranges(node)]
    if not others or backend(context) is not VXLAN:
        return
    needed = {VXLAN.device_for(part).name for part in pod_ranges(others[0])}
    if missing := needed - {link.name for link in context.host.links()}:
        message = f"there is no interface {' and no '.join(sorted(missing))} on this machine"
        yield Finding("Flannel", message, "kubectl -n kube-flannel get pods -o wide")
        return
    known_macs = {row[3] for row in _arp(context.host)}
    routes = ipv4_routes(context.host) | flannel_routes.ipv6_routes(context.host)
    no_route: dict[str, str] = {}
    no_neighbour: dict[str, str] = {}
    for node in others:
        name = node["metadata"]["name"]
        mac = announced_mac(node)
        if without := [part for part in pod_ranges(node) if part.split("/")[0] not in routes]:
            no_route[name] = f"there is no route to {name}'s pods, {' and '.join(without)}"
        elif mac and mac not in known_macs:
            no_neighbour[name] = f"flannel.1 has no neighbour entry for {name}'s VXLAN device, {mac}"
    yield from _findings("Route", no_route, "there is no route to the pods of")
    yield from _findings(
        "Neighbour", no_neighbour, "flannel.1 has no neighbour entries for the VXLAN devices of"
    )


def announced_mac(node: Object) -> str | None:
    """Return the MAC address of the Node's VXLAN device, "" if it has none, or None if it is malformed."""
    text = (node["metadata"].get("annotations") or {}).get(VTEP)
    try:
        return str((malformed.load_json(text or "null") or {}).get("VtepMAC", ""))
    except malformed.SYMPTOMS:
        return None


def _findings(kind: str, problems: Mapping[str, str], sentence: str) -> Iterable[Finding]:
    """Return a finding per problem, or a single one for many: their common cause is the local flannel."""
    if len(problems) <= _SEPARATE:
        return [Finding(f"{kind}-{name}", message, RESTART_FLANNEL) for name, message in problems.items()]
    return [Finding(f"{kind}-many", f"{sentence} {shortened(problems)}", RESTART_FLANNEL)]


def across(context: DoctorContext) -> Iterable[Finding]:
    """Check that CoreDNS pods on other Nodes respond through the pod network. An ended pod keeps its IP."""
    pods = context.list_objects("Pod", "kube-system", "k8s-app=kube-dns")
    for pod in (each for each in pods if not (has_ended(each) or "deletionTimestamp" in each["metadata"])):
        node, ip = pod.get("spec", {}).get("nodeName", ""), next(iter(object_status.pod_addresses(pod)), "")
        if ip and node not in ("", context.name) and (error := probes.connection_error(context.host, ip, 53)):
            yield Finding(
                f"PodUnreachable-{node}",
                f"the pod {pod['metadata']['name']} at {ip} on {node} does not respond: {error}",
                unreachable_hint(context, (node,)),
                about=node,
            )


def unreachable_hint(context: DoctorContext, names: Iterable[str]) -> str:
    """Return the hint for Nodes that do not reply through the pod network, if no other finding says why."""
    known = {node["metadata"]["name"]: node_addresses(node) for node in context.fleet_nodes or context.nodes}
    peers = {name: next(iter(known.get(name, ())), "") for name in names}
    guess = tunnel_guess.guess(context.host, context.spec, context.name, context.address, peers)
    return (
        f"the cause is unknown; `sudo kubeboot doctor` on {shortened(peers)} may find it; otherwise, {guess}"
    )


def overlay(context: DoctorContext) -> Iterable[Finding]:
    """Check that flannel.1's routes and neighbour entries match. This check does not need the API."""
    if backend(context) is not VXLAN:
        return ()
    neighbours = {row[0] for row in _arp(context.host)}
    problems = {
        network: f"the route to {network} goes through flannel.1, which has no neighbour entry for it"
        for network in sorted(ipv4_routes(context.host) - neighbours)
    }
    knows_nodes = len(context.fleet_nodes or context.nodes) > 1
    unrouted = () if knows_nodes else sorted(vxlan_peers(context.host) - ipv4_routes(context.host))
    missing = {network: f"there is no route to the pod range {network}" for network in unrouted}
    return (
        *_findings("Overlay", problems, "flannel.1 has routes but no neighbour entries for"),
        *_findings("Route", missing, "there is no route to the pod ranges"),
    )


def free_addresses(context: DoctorContext) -> Iterable[Finding]:
    """Check that this Node's pod ranges have free addresses, and that no address has leaked."""
    if not context.spec.networking.traits.uses_bridge:
        return
    reserved, leaked = pod_addresses.reserved(context.host), pod_addresses.leaked(context.host)
    full = [part for part in context.own_ranges if _count_free(part, reserved) <= 0]
    problems = [f"{part} has no free address, so no further pod can start here" for part in full]
    hint = "move pods to other Nodes, and set kubelet.maxPods to the number of addresses in a Node's range"
    if leaked:
        problems.append(
            f"{len(leaked)} of the {len(reserved)} addresses in {pod_addresses.DIRECTORY} belong to no pod"
        )
        hint = f"{context.rerun_command}: this frees the leaked addresses"
    if problems:
        yield Finding("PodAddresses", "; ".join(problems), hint, "error" if full else "warning")


def _count_free(pod_range: str, reserved: Iterable[str]) -> int:
    """Count free addresses. Pods never get the network, bridge or IPv4 broadcast address."""
    network = ipaddress.ip_network(pod_range)
    used = sum(ipaddress.ip_address(address) in network for address in reserved)
    return network.num_addresses - (3 if network.version == 4 else 2) - used


def removed_packet_rules(context: DoctorContext) -> Iterable[Finding]:
    """Check that the rules of kube-proxy, flannel, kube-network-policies and host ports exist."""
    programs = packet_rules.lost(context.host, context.spec)
    if _are_flushed(programs):
        yield Finding(
            "PacketRules",
            f"the nftables rules of {', '.join(programs)} are missing: a firewall restart or `nft flush "
            "ruleset` has removed them, so Services, DNS and NetworkPolicies do not work on this machine",
            f"{context.rerun_command}; if {packet_rules.UNIT} is running, it restores them within seconds",
        )
    yield from host_ports.lost_rules(context)


def _are_flushed(programs: Iterable[str]) -> bool:
    """Return whether rules are missing, apart from those of kube-network-policies, which has own causes."""
    return bool(set(programs) - {policies.PROGRAM})


def network_policies(context: DoctorContext) -> Iterable[Finding]:
    """Check that kube-network-policies has rules in nftables and handles the packets queued for it."""
    if not policies.is_used(context.spec):
        return
    host, name = context.host, policies.NAME
    has_rules, answers = policies.TABLE in host.nft_tables(), policies.answers(host)
    if has_rules and not policy_labels.is_in_effect(host):
        yield _missing_labels(context)
    if not answers and (has_rules or policy_gate.is_closed(host)):
        refuses = context.spec.network_policies.when_down == "refuse"
        unblock = (
            *((f"nft delete table {' '.join(policies.TABLE)}",) if has_rules else ()),
            *((f"{policy_gate.PLUGIN} remove",) if policy_gate.TABLE in host.nft_tables() else ()),
        )
        yield Finding(
            "NetworkPolicies",
            f"{name} does not respond on this machine, so pods that a NetworkPolicy selects "
            f"{'cannot accept or open new connections' if refuses else 'accept all connections'}",
            f"kubectl -n kube-system describe pods -l {policies.LABELS}; "
            f"to allow all traffic until it runs again: {' && '.join(unblock)}",
        )
    elif not has_rules and policies.runs(host) and not _are_flushed(packet_rules.lost(host, context.spec)):
        yield Finding(
            "NetworkPolicies",
            f"{name} has no rules in nftables, so this machine enforces no NetworkPolicy",
            f"kubectl -n kube-system logs ds/{name}; load its kernel module: modprobe {policies.MODULE}",
        )


def _missing_labels(context: DoctorContext) -> Finding:
    unit = packet_rules.UNIT
    has_tried = "KUBEBOOT_LABEL_RULES" in context.host.unit(unit).environment
    return Finding(
        "PolicyLabels",
        f"the nftables table {' '.join(policy_labels.TABLE)} is missing or empty, so an ingress policy can "
        "also cut the outgoing connections of pods on this machine, including DNS",
        f"sudo systemctl restart {unit}; if nft rejects the table, see `journalctl -n 20 -u {unit}`"
        if has_tried
        else context.rerun_command,
    )


def vxlan_peers(host: HostView) -> frozenset[str]:
    """Return the first address of each pod range for which flannel has added a neighbour entry."""
    return frozenset(row[0] for row in _arp(host) if int(row[2], 16) & _ATF_PERM)


def _arp(host: HostView) -> list[list[str]]:
    rows = (
        line.split() for line in (host.read("/proc/net/arp") or b"").decode(errors="replace").splitlines()[1:]
    )
    return [row for row in rows if len(row) > 5 and row[5] == VXLAN.ipv4.name]


def ipv4_routes(host: HostView) -> frozenset[str]:
    """Return the networks that this machine routes through flannel.1."""
    routes = (each for each in read_routes(host) if each.device == VXLAN.ipv4.name)
    return frozenset(str(each.destination[0]) for each in routes if each.destination.version == 4)


# The load balancer

_SERVER = re.compile(r"^\s*server (\S+) (\S+)", re.MULTILINE)


def balancer(context: DoctorContext) -> Iterable[Finding]:
    """Check haproxy on this machine, if it runs here."""
    if not context.runs_haproxy:
        return ()
    port = health_port(context.spec)
    return haproxy(context.host, loopback(context.address), port)


def virtual_address(context: DoctorContext) -> Iterable[Finding]:
    """Check that an API server responds at the virtual IP, whichever machine holds it."""
    address, port = endpoint.virtual_ip(context.spec), context.spec.load_balancer.port
    if not address:
        return
    problem = probes.readiness_problem(context.host, addresses.url(address, port))
    if problem:
        yield Finding(
            "VirtualIP",
            f"no API server responds at the virtual IP {address}: {problem}",
            "see /var/log/pods/kube-system_keepalived-* on the machines that run it; check that IP protocol "
            "112 (VRRP) is open between them",
            about=address,
        )


def haproxy(host: HostView, address: str, port: int) -> Iterable[Finding]:
    """Check that haproxy responds and that each of its API servers passes the health check."""
    if error := probes.connection_error(host, address, port):
        yield Finding(
            "LoadBalancer",
            f"haproxy does not respond on port {port}: {error}",
            "see /var/log/pods/kube-system_haproxy-*; if it has no recent log: journalctl -u kubelet",
        )
    config, former = (host.read(CONFIG) or b"").decode(errors="replace"), probes.former_servers(host)
    servers = [(name, server) for name, server in _SERVER.findall(config) if server not in former]
    with ThreadPoolExecutor(8, thread_name_prefix="api") as pool:
        problems = pool.map(lambda server: probes.readiness_problem(host, f"https://{server[1]}"), servers)
    for (name, address), problem in zip(servers, problems, strict=True):
        if problem:
            machine = addresses.host_of(address)
            yield Finding(
                f"Backend-{name}",
                f"the API server at {address} fails haproxy's health check: {problem}",
                f"run `sudo kubeboot doctor` on {machine}; if its API server is ready, open TCP {address}",
                about=machine,
            )
