"""Checks of the pod network, haproxy and the virtual IP."""

from __future__ import annotations

import ipaddress
import json
import re
from collections.abc import Iterable, Mapping

from kubeboot.actions.doctor.context import DoctorContext
from kubeboot.components.kubelet import kubelet_service
from kubeboot.components.load_balancer.haproxy import CONFIG, UNNAMED_SERVERS, health_port
from kubeboot.components.network import flannel_routes, packet_rules, pod_addresses
from kubeboot.components.network import network_policies as policies
from kubeboot.config import endpoint
from kubeboot.host.api import HostView
from kubeboot.kube.clients import client
from kubeboot.kube.clients.api import Object
from kubeboot.kube.clients.http import Endpoint
from kubeboot.kube.objects.names import shortened
from kubeboot.pki import addresses, profiles
from kubeboot.pki.addresses import loopback
from kubeboot.preflight.model import Finding

_NODE_IP = re.compile(rb"--node-ip=([^\s,\"]+)")
VTEP = "flannel.alpha.coreos.com/backend-data"
"""The Node annotation with the MAC address of flannel's VXLAN device."""
_SEPARATE = 5
"""The most findings of one kind."""


def former_address(context: DoctorContext) -> Iterable[Finding]:
    """The address under which the cluster knows this machine is still its own."""
    flag = _NODE_IP.search(context.host.read(kubelet_service.FLAGS) or b"")
    own = {address.partition("/")[0] for link in context.host.links() for address in link.addresses}
    if flag and (known := flag[1].decode()) not in own:
        yield Finding(
            "Address",
            f"the cluster knows this machine by {known}, which no interface here has, and does not reach "
            f"its kubelet and its pods; the machine's address is {context.address}",
            context.rerun_command,
        )


def flannel(context: DoctorContext) -> Iterable[Finding]:
    """For the other Nodes: a route to their pods, and their VXLAN devices in the neighbour table."""
    others = [node for node in context.nodes if node["metadata"]["name"] != context.name and pod_ranges(node)]
    if not others or not context.spec.networking.has_flannel:
        return
    needed = {flannel_routes.LINK if ":" in part else "flannel.1" for part in pod_ranges(others[0])}
    if missing := needed - {link.name for link in context.host.links()}:
        message = f"there is no {' and no '.join(sorted(missing))} on this machine"
        yield Finding("Flannel", message, "kubectl -n kube-flannel get pods -o wide")
        return
    known_macs, routes = (
        _neighbours(context.host),
        ipv4_routes(context.host) | flannel_routes.ipv6_routes(context.host),
    )
    no_route: dict[str, str] = {}
    no_neighbour: dict[str, str] = {}
    for node in others:
        name = node["metadata"]["name"]
        mac = json.loads(node["metadata"].get("annotations", {}).get(VTEP) or "{}").get("VtepMAC", "")
        if without := [part for part in pod_ranges(node) if part.split("/")[0] not in routes]:
            no_route[name] = f"there is no route to {name}'s pods, {' and '.join(without)}"
        elif mac and mac not in known_macs:
            no_neighbour[name] = f"flannel.1 has no neighbour entry for {name}'s VXLAN device, {mac}"
    yield from _findings("Route", no_route, "there is no route to the pods of")
    yield from _findings(
        "Neighbour", no_neighbour, "flannel.1 has no neighbour entries for the VXLAN devices of"
    )


def _findings(kind: str, problems: Mapping[str, str], sentence: str) -> Iterable[Finding]:
    """A finding for each problem, or one for all if there are many: they have one cause, flannel here."""
    hint = "kubectl -n kube-flannel rollout restart ds/kube-flannel-ds"
    if len(problems) <= _SEPARATE:
        return [Finding(f"{kind}-{name}", message, hint) for name, message in problems.items()]
    return [Finding(f"{kind}-many", f"{sentence} {shortened(problems)}", hint)]


def across(context: DoctorContext) -> Iterable[Finding]:
    """CoreDNS pods on other nodes answer through the pod network."""
    has_flannel = context.spec.networking.has_flannel
    hint = "open UDP 8472" if has_flannel else "open the ports of your pod network"
    pods = context.list_objects("Pod", "kube-system", "k8s-app=kube-dns")
    for pod in pods:
        node, ip = pod.get("spec", {}).get("nodeName", ""), pod.get("status", {}).get("podIP", "")
        if ip and node not in ("", context.name):
            try:
                context.host.dial(ip, 53, 2.0).close()
            except OSError as error:
                yield Finding(
                    f"PodUnreachable-{node}",
                    f"{pod['metadata']['name']} at {ip} on {node} does not answer: {error}",
                    f"{hint} between the machines in both directions; run kubeboot doctor there too",
                )


def overlay(context: DoctorContext) -> Iterable[Finding]:
    """Every route through flannel.1 has a neighbour entry. It needs no API."""
    if not context.spec.networking.has_flannel:
        return ()
    neighbours = {row[0] for row in _arp(context.host)}
    problems = {
        network: f"the route to {network} goes through flannel.1, which has no neighbour entry for it"
        for network in sorted(ipv4_routes(context.host) - neighbours)
    }
    return _findings("Overlay", problems, "flannel.1 has routes, and no neighbour entries, for")


def free_addresses(context: DoctorContext) -> Iterable[Finding]:
    """This Node's ranges have addresses for new pods, and none has leaked."""
    if not context.spec.networking.has_flannel:
        return
    reserved, leaked = pod_addresses.reserved(context.host), pod_addresses.leaked(context.host)
    own = (
        part
        for node in context.nodes
        if node["metadata"]["name"] == context.name
        for part in pod_ranges(node)
    )
    full = [part for part in own if _count_free(part, reserved) <= 0]
    problems = [f"{part} has no free address, so no further pod can start here" for part in full]
    hint = "move pods to other Nodes, and set kubelet.maxPods to the number of addresses in a Node's range"
    if leaked:
        problems.append(
            f"no sandbox uses {len(leaked)} of the {len(reserved)} addresses in {pod_addresses.DIRECTORY}"
        )
        hint = f"{context.rerun_command}: it frees the leaked addresses"
    if problems:
        yield Finding("PodAddresses", "; ".join(problems), hint, "error" if full else "warning")


def _count_free(pod_range: str, reserved: Iterable[str]) -> int:
    """Pods get neither the network's address, nor the bridge's, nor the IPv4 broadcast address."""
    network = ipaddress.ip_network(pod_range)
    used = sum(ipaddress.ip_address(address) in network for address in reserved)
    return network.num_addresses - (3 if network.version == 4 else 2) - used


def removed_packet_rules(context: DoctorContext) -> Iterable[Finding]:
    """The rules of kube-proxy, flannel and kube-network-policies are in nftables."""
    programs = packet_rules.lost(context.host, context.spec)
    if _are_flushed(programs):
        yield Finding(
            "PacketRules",
            f"nftables has no rules of {', '.join(programs)}: a firewall that was restarted, or `nft flush "
            "ruleset`, has removed them, so Services, DNS and NetworkPolicies do not work on this machine",
            f"{context.rerun_command}; {packet_rules.UNIT} does it within seconds, if it runs",
        )


def _are_flushed(programs: Iterable[str]) -> bool:
    """Whether more than the rules of kube-network-policies is missing, which has reasons of its own."""
    return bool(set(programs) - {policies.PROGRAM})


def network_policies(context: DoctorContext) -> Iterable[Finding]:
    """Where kube-network-policies runs, it has rules in nftables and answers the kernel's questions."""
    if not policies.is_used(context.spec):
        return
    host, name = context.host, policies.NAME
    has_rules, answers = policies.TABLE in host.nft_tables(), policies.answers(host)
    if has_rules and not answers:
        refuses = context.spec.network_policies.when_down == "refuse"
        yield Finding(
            "NetworkPolicies",
            f"{name} does not answer on this machine, so pods that a NetworkPolicy selects "
            f"{'get and make no new connections' if refuses else 'accept all connections'}",
            f"kubectl -n kube-system describe pods -l {policies.LABELS}; "
            f"nft delete table {' '.join(policies.TABLE)} opens these pods until it runs again",
        )
    elif policies.runs(host) and not has_rules and not _are_flushed(packet_rules.lost(host, context.spec)):
        yield Finding(
            "NetworkPolicies",
            f"{name} has no rules in nftables, so this machine enforces no NetworkPolicy",
            f"kubectl -n kube-system logs ds/{name}; modprobe {policies.MODULE}, which it needs",
        )


def pod_ranges(node: Object) -> tuple[str, ...]:
    """The pod ranges of a Node, one for each IP family."""
    spec = node.get("spec", {})
    return tuple(spec.get("podCIDRs") or filter(None, (spec.get("podCIDR"),)))


def _neighbours(host: HostView) -> frozenset[str]:
    return frozenset(row[3] for row in _arp(host))


def _arp(host: HostView) -> list[list[str]]:
    rows = (line.split() for line in (host.read("/proc/net/arp") or b"").decode().splitlines()[1:])
    return [row for row in rows if len(row) > 5 and row[5] == "flannel.1"]


def ipv4_routes(host: HostView) -> frozenset[str]:
    """The networks to which the machine sends packets through flannel.1."""
    rows = (line.split() for line in (host.read("/proc/net/route") or b"").decode().splitlines()[1:])
    return frozenset(
        ".".join(str(byte) for byte in bytes.fromhex(row[1])[::-1]) for row in rows if row[0] == "flannel.1"
    )


# The load balancer

_SERVER = re.compile(r"^\s*server (\S+) (\S+)", re.MULTILINE)


def balancer(context: DoctorContext) -> Iterable[Finding]:
    """This machine's haproxy, if it runs one."""
    if not context.runs_haproxy:
        return ()
    port = health_port(context.spec)
    return haproxy(context.host, loopback(context.address), port)


def virtual_address(context: DoctorContext) -> Iterable[Finding]:
    """An API server answers at the virtual IP, on whichever machine that is."""
    address, port = endpoint.virtual_ip(context.spec), context.spec.load_balancer.port
    if not address:
        return
    problem = _readiness(context.host, addresses.url(address, port))
    if problem:
        yield Finding(
            "VirtualIP",
            f"no API server answers at the virtual address {address}: {problem}",
            "see /var/log/pods/kube-system_keepalived-* on the machines that run it; check that IP protocol "
            "112 (VRRP) is open between them",
        )


def haproxy(host: HostView, address: str, port: int) -> Iterable[Finding]:
    """haproxy answers, and each of its API servers passes its health check.

    One that the cluster does not name any more, as the former address of a machine, stays listed for an hour.
    """
    try:
        host.dial(address, port, 1.0).close()
    except OSError as error:
        yield Finding(
            "LoadBalancer",
            f"haproxy does not answer on port {port}: {error}",
            "see /var/log/pods/kube-system_haproxy-*; kubectl -n kube-system get pods",
        )
    config, gone = ((host.read(path) or b"").decode(errors="replace") for path in (CONFIG, UNNAMED_SERVERS))
    unnamed = {line.split()[0] for line in gone.splitlines() if line}
    for name, address in _SERVER.findall(config):
        problem = None if address in unnamed else _readiness(host, f"https://{address}")
        if problem:
            yield Finding(
                f"Backend-{name}",
                f"the API server {name} at {address} is out of haproxy's rotation: {problem}",
                f"see /var/log/pods/kube-system_kube-apiserver-* on {name}; is TCP {address} open?",
            )


def _readiness(host: HostView, server: str) -> str | None:
    """Why an API server is not ready, by the request of haproxy's health check; None if it is."""
    authority = host.read(f"{profiles.PKI_DIRECTORY}/ca.crt") or b""
    return client.readiness_problem(Endpoint(server, authority, tls_server_name=profiles.SERVER_NAME))
