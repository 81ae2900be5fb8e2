"""Checks ports, the machine's address, links, name servers and search domains."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Mapping, Sequence

from kubeboot.base.quoting import arg
from kubeboot.components.kubelet import kubelet_service, search_domains
from kubeboot.components.kubelet.config import parse_flags
from kubeboot.components.network import providers
from kubeboot.components.network.flannel_backends import WIREGUARD
from kubeboot.config import endpoint, node_cidrs, syntax
from kubeboot.host.model import Listener, is_reachable_by_pods, machine_addresses
from kubeboot.pki.addresses import is_ip
from kubeboot.preflight import sysctls
from kubeboot.preflight.model import Check, Finding, PreflightContext, on_member

PORTS = {
    "control_plane": {
        6443: "kube-apiserver", 2379: "etcd", 2380: "etcd", 2381: "etcd", 10250: "kubelet",
        10248: "kubelet", 10257: "kube-controller", 10259: "kube-scheduler", 8443: "haproxy", 8444: "haproxy",
        10249: "kube-proxy", 10256: "kube-proxy",
    },
    "worker": {
        10250: "kubelet", 10248: "kubelet", 8443: "haproxy", 8444: "haproxy",
        10249: "kube-proxy", 10256: "kube-proxy",
    },
    "etcd": {2379: "etcd", 2380: "etcd", 2381: "etcd", 10248: "kubelet"},
    "load_balancer": {10248: "kubelet", 8443: "haproxy", 8444: "haproxy"},
}  # fmt: skip
MIN_MTU = 1280
NAT_NETWORKS = ("10.0.2.0/24", "192.168.121.0/24", "192.168.122.0/24")
"""The default NAT networks of VirtualBox, vagrant-libvirt and libvirt."""
PORT_SETTINGS = {"haproxy": "loadBalancer: {{port: {}}}", "kube-apiserver": "apiServer: {{bindPort: {}}}"}
"""The settings that change a component's port when the cluster is created."""
ALTERNATIVE_PORTS = (9443, 10443, 11443, 12443)


@on_member("adapt")
def ports(context: PreflightContext) -> Iterable[Finding]:
    """Check that the required ports are free, or used by this cluster's own processes.

    A process that is just exiting no longer has a name.
    """
    used = {listener.port: listener for listener in context.host.listeners() if listener.protocol == "tcp"}
    for port, component in needed(context).items():
        listener = used.get(_configured_port(context, port))
        if listener is not None and not (
            context.is_managed
            and (not listener.pid or listener.process.startswith(component[:15]))  # Linux truncates names
        ):
            yield _port_finding(listener, component, _suggest_port(context, component, frozenset(used)))


def needed(context: PreflightContext) -> Mapping[int, str]:
    """Return the ports that this machine needs, and the component that uses each."""
    runs = {
        "etcd": context.runs_etcd,
        "haproxy": endpoint.runs_haproxy(context.spec, context.node.role),
        "kube-proxy": context.spec.networking.kube_proxy,
    }
    of_network = providers.of(context.spec).listeners(context.node) if context.node.is_node else {}
    ports = {**PORTS[context.node.role], **of_network}
    return {port: component for port, component in ports.items() if runs.get(component, True)}


def _configured_port(context: PreflightContext, default: int) -> int:
    balancer = context.spec.load_balancer.port
    configured = {6443: context.spec.api_server.bind_port, 8443: balancer, 8444: balancer + 1}
    return configured.get(default, default)


def _suggest_port(context: PreflightContext, component: str, used: frozenset[int]) -> str:
    """Suggest another port for the component, unless the cluster exists and its ports cannot change."""
    free = next((port for port in ALTERNATIVE_PORTS if not {port, port + 1} & used), None)
    if context.is_member or context.cluster is not None or free is None or component not in PORT_SETTINGS:
        return ""
    setting = PORT_SETTINGS[component].format(free)
    return f"; or leave it running, and set another port for {component} in the configuration: {setting}"


def _port_finding(listener: Listener, component: str, alternative: str) -> Finding:
    pid = listener.pid
    return Finding(
        f"Port-{listener.port}",
        f"{component} needs port {listener.port}, which {listener.process or 'another process'}"
        f"{f' (pid {pid})' if pid else ''} uses on {listener.place}",
        f"{_stop_hint(listener)}{alternative}",
    )


def _stop_hint(listener: Listener) -> str:
    if not listener.pid:
        return f"stop the process that `ss -ltnp sport = :{arg(listener.port)}` shows"
    if listener.pid == 1:
        return "disable the socket that `systemctl list-sockets` shows: systemctl disable --now UNIT"
    return (
        f"if that process is not needed: kill {arg(listener.pid)}; or, "
        f"if `systemctl status {arg(listener.pid)}` shows that it is a service: systemctl disable --now UNIT"
    )


def _udp_listener(context: PreflightContext, port: int) -> Listener | None:
    return next(
        (each for each in context.host.listeners() if (each.protocol, each.port) == ("udp", port)), None
    )


@on_member("adapt")
def vxlan_port(context: PreflightContext) -> Iterable[Finding]:
    """Check the ports of the tunnel. The kernel's own sockets have no process."""
    network = providers.of(context.spec)
    if not context.node.is_node or context.backend is WIREGUARD:
        return
    names = network.link_names()
    kind = "geneve" if names and "geneve" in names.kinds.values() else "vxlan"
    for port in network.udp_ports():
        listener = _udp_listener(context, port)
        if listener is None or (context.is_managed and not listener.pid):
            continue
        if port == network.vxlan_port:
            user = f"another {kind.upper()} link"
            hint = f"delete the leftover link that `ip -d link show type {kind}` lists: ip link delete LINK"
        else:
            user, hint = "another interface", "give the interface that `wg show` lists another ListenPort"
        yield Finding(
            f"Port-{port}",
            f"{context.spec.networking.pod_network} needs UDP port {port}, which "
            f"{listener.process or user} uses",
            _stop_hint(listener) if listener.pid else hint,
        )


@on_member("same")
def wireguard_ports(context: PreflightContext) -> Iterable[Finding]:
    """A WireGuard device cannot be up without its port, so the port is flannel's if its device is up."""
    if context.backend is not WIREGUARD:
        return
    kinds = {link.name: link.kind for link in context.host.links() if link.up}
    others = [
        name for name, kind in kinds.items() if kind == WIREGUARD.name and not name.startswith("flannel")
    ]
    for device in map(WIREGUARD.device_for, context.spec.networking.pod_ranges):
        listener = _udp_listener(context, device.port)
        if listener is None or device.name in kinds:
            continue
        user = f"{listener.process} (pid {listener.pid})" if listener.pid else "another process"
        hint = f"stop the process that `ss -lunp sport = :{arg(device.port)}` shows, or give it another port"
        if others and not listener.pid:
            user = f"the WireGuard interface {' or '.join(others)}"
            hint = (
                "give that interface another ListenPort, and update the Endpoint on its peers; if the Nodes' "
                "addresses are on it, pod traffic is already encrypted without networking.encryption"
            )
        yield Finding(f"Port-{device.port}", f"flannel needs UDP port {device.port}, which {user} uses", hint)


@on_member("same")
def address(context: PreflightContext) -> Iterable[Finding]:
    if not context.node.interface:
        yield Finding(
            "NodeAddress",
            f"no interface of this machine has the address {context.node.address}",
            "set --apiserver-advertise-address to an address that `ip address` lists; behind NAT, use the "
            "private address, and put the public one in ssh.host or `kubeboot kubeconfig --server`; if the "
            "address belongs to a VPN, start the VPN",
        )
    ip = ipaddress.ip_address(context.node.address)
    if not syntax.is_reachable(ip):
        yield Finding(
            "NodeAddressScope",
            f"other machines cannot reach this one at {ip}, which is a loopback, link-local, multicast or "
            "unspecified address",
            "set the address at which other machines reach this one: --apiserver-advertise-address",
        )
    elif (
        any(ip in ipaddress.ip_network(network) for network in NAT_NETWORKS) and len(_addresses(context)) > 1
    ):
        yield Finding(
            "NodeAddressNAT",
            f"{ip} looks like the hypervisor's NAT address, which is the same on every virtual machine",
            f"choose another address with --apiserver-advertise-address: {', '.join(_addresses(context))}",
            "warning",
        )


@on_member("only")
def public_fallback(context: PreflightContext) -> Iterable[Finding]:
    """Check that a Node does not move to a public address only because its VPN or private link is down."""
    chosen = context.node.address
    if context.spec.node.advertise_address or not is_public(chosen):
        return
    own_flags, _ = parse_flags(context.text(kubelet_service.FLAGS))
    former = own_flags.get("node-ip", "")
    if is_ip(former) and not is_public(former) and former not in machine_addresses(context.facts):
        yield Finding(
            "NodeAddressLost",
            f"no interface has this Node's private address {former}, so the cluster's traffic would move to "
            f"the public address {chosen}",
            f"start the VPN or interface that has {former}; to move the Node, pass "
            f"--apiserver-advertise-address {arg(chosen)}, or set that address in the inventory",
        )


def is_public(address: str) -> bool:
    """Return whether an address, with or without a prefix length, is reachable from the internet."""
    return ipaddress.ip_interface(address).ip.is_global


@on_member("same")
def second_address(context: PreflightContext) -> Iterable[Finding]:
    """In a dual-stack cluster flannel needs both addresses, on one interface."""
    node = context.node
    is_needed = node_cidrs.is_dual_stack(context.spec) and context.node.is_node
    if not is_needed or not node.interface or ":" in node.address:
        return
    own = [
        address.partition("/")[0]
        for nic in context.facts.nics
        if nic.name == node.interface
        for address in nic.addresses
    ]
    if node.ipv6_address not in own:
        missing = f"the IPv6 address {node.ipv6_address}" if node.ipv6_address else "no IPv6 address"
        verb = "does not have" if node.ipv6_address else "has"
        yield Finding(
            "NodeIPv6Address",
            f"{node.interface}, which has {node.address}, {verb} {missing}, but the cluster is dual-stack",
            f"give {node.interface} a static IPv6 address that the other machines can reach: ip address add "
            f"ADDRESS/64 dev {arg(node.interface)} (also add it to the network configuration)",
        )


def _addresses(context: PreflightContext) -> list[str]:
    """Return the addresses of Ethernet and Wi-Fi interfaces."""
    return [
        a.split("/")[0]
        for nic in context.facts.nics
        for a in nic.addresses
        if nic.name.startswith(("e", "w"))
    ]


@on_member("same")
def links(context: PreflightContext) -> Iterable[Finding]:
    by_name = {link.name: link for link in context.host.links()}
    own, loopback = by_name.get(context.node.interface), by_name.get("lo")
    if loopback is not None and not (loopback.up and any(a.startswith("127.") for a in loopback.addresses)):
        yield Finding(
            "LoopbackDown",
            "the loopback interface lo is down, but the control plane needs it",
            "ip link set lo up",
        )
    if own is not None and not own.up:
        yield Finding(
            "LinkDown",
            f"{own.name}, which has {context.node.address}, is down",
            f"ip link set {arg(own.name)} up (also enable it in the network configuration)",
        )


@on_member("adapt")
def mtu(context: PreflightContext) -> Iterable[Finding]:
    """Check that the Node's interface has room for the pods' packets and the headers of flannel's backend."""
    own = next((link for link in context.host.links() if link.name == context.node.interface), None)
    if own is None or not own.mtu:
        return
    backend, networking = context.backend, context.spec.networking
    if backend and networking.mtu and own.mtu < networking.mtu + backend.overhead:
        yield Finding(
            "PodMTU",
            f"networking.mtu is {networking.mtu} and {backend.title} adds {backend.overhead} bytes, but "
            f"{own.name} has an MTU of {own.mtu}",
            f"set networking.mtu to {own.mtu - backend.overhead} or less, or raise the MTU of {own.name}",
        )
    elif backend and ":" in networking.pod_subnet and own.mtu < MIN_MTU + backend.ipv6.overhead:
        yield Finding(
            "PodMTU",
            f"IPv6 pods need an MTU of {MIN_MTU} and {backend.title} adds {backend.ipv6.overhead} bytes, but "
            f"{own.name} has an MTU of {own.mtu}",
            f"raise the MTU of {own.name} to {MIN_MTU + backend.ipv6.overhead}, or use only IPv4 for pods",
            member_hint=f"raise the MTU of {own.name} to {MIN_MTU + backend.ipv6.overhead}",
        )
    if own.mtu < MIN_MTU:
        pods = f"pods get {backend.overhead} bytes less, and " if backend else ""
        yield Finding(
            "MTU",
            f"{own.name} has an MTU of {own.mtu}; {pods}IPv6 needs {MIN_MTU}",
            f"ip link set {arg(own.name)} mtu 1500 (also set it in the network configuration)",
            "warning",
        )


@on_member("adapt")
def ipv6(context: PreflightContext) -> Iterable[Finding]:
    networking = context.spec.networking
    uses_ipv6 = ":" in f"{context.node.address}{networking.pod_subnet}{networking.service_subnet}"
    services = networking.service_subnet.split(",")[0]
    if uses_ipv6 and context.host.sysctl("net.ipv6.conf.all.disable_ipv6") in (None, "1"):
        yield Finding(
            "IPv6Disabled",
            "the cluster uses IPv6, which is disabled in this kernel",
            "remove ipv6.disable=1 from the kernel's command line, and reboot"
            if context.host.sysctl("net.ipv6.conf.all.disable_ipv6") is None
            else " && ".join(
                sysctls.lasting(f"net.ipv6.conf.{link}.disable_ipv6", "0")
                for link in ("all", "default", "lo")
            ),
        )
    elif context.node.role == "control_plane" and (":" in context.node.address) != (":" in services):
        yield Finding(
            "NodeAddressFamily",
            f"the service subnet {services} and this machine's address {context.node.address} have different "
            "IP families, which prevents the API server from starting",
            "choose an address of the same family with --apiserver-advertise-address, or other subnets with "
            "--service-cidr and --pod-network-cidr",
            member_hint="choose an address of the same family with --apiserver-advertise-address",
        )


CHECKS: tuple[Check, ...] = (
    ports, vxlan_port, wireguard_ports, address, public_fallback, second_address, links, mtu, ipv6,
)  # fmt: skip


# Name servers and search domains, which pods inherit from the machine.

MAX_NAME_SERVERS = 3
MAX_SEARCH_DOMAINS, MAX_SEARCH_CHARACTERS = 32, 2048
"""The limits of what the kubelet passes to pods."""


_RESOLVED_STUB = "127.0.0.53"
_ADD_NAME_SERVER = (
    r"add a name server that pods can reach: printf '\nnameserver ADDRESS\n' >> /etc/resolv.conf "
    "(also add it to the network configuration)"
)


@on_member("same")
def resolver(context: PreflightContext) -> Iterable[Finding]:
    if context.node.is_node:
        yield from _check_usable(context)
    yield from _check_addresses(context.facts.nameservers)
    yield from _check_count(context)


def _check_usable(context: PreflightContext) -> Iterable[Finding]:
    servers = context.facts.nameservers
    if not servers:
        yield Finding(
            "ResolverEmpty",
            "/etc/resolv.conf has no name server, so pods cannot resolve names outside the cluster",
            _ADD_NAME_SERVER,
            "warning",
        )
    elif not any(map(is_reachable_by_pods, servers)) and context.node.nameservers:
        yield Finding(
            "Resolver",
            f"/etc/resolv.conf has only {', '.join(servers)}, which pods cannot reach, so they cannot "
            "resolve names outside the cluster",
            "set DNS= in /etc/systemd/resolved.conf, then: systemctl restart systemd-resolved"
            if _RESOLVED_STUB in servers
            else _ADD_NAME_SERVER,
            "warning",
        )


def _check_addresses(servers: Sequence[str]) -> Iterable[Finding]:
    invalid = [server for server in servers if not is_ip(server)]
    if invalid:
        yield Finding(
            "ResolverInvalid",
            f"the name server {', '.join(invalid)} in /etc/resolv.conf is not an IP address",
            "list name servers by their IP addresses in /etc/resolv.conf",
            "warning",
        )


def _check_count(context: PreflightContext) -> Iterable[Finding]:
    servers = context.facts.nameservers
    if len(servers) > MAX_NAME_SERVERS:
        lines = enumerate(context.text("/etc/resolv.conf").splitlines(), 1)
        unused = [number for number, line in lines if line.startswith("nameserver")][MAX_NAME_SERVERS:]
        yield Finding(
            "ResolverLimit",
            f"/etc/resolv.conf has {len(servers)} name servers; pods get only the first {MAX_NAME_SERVERS}",
            f"sed -i.bak --follow-symlinks '{unused[0]:d},$s/^nameserver/#&/' /etc/resolv.conf "
            "(also remove them from the network configuration)"
            if unused
            else f"keep only {MAX_NAME_SERVERS} name servers in the network configuration",
            "warning",
        )


@on_member("same")
def search(context: PreflightContext) -> Iterable[Finding]:
    rows = [line.split() for line in context.text("/etc/resolv.conf").splitlines()]
    domains = next((row[1:] for row in reversed(rows) if row[:1] == ["search"]), [])
    characters = len(" ".join(domains))
    cluster_domains = 3  # default.svc.DOMAIN, svc.DOMAIN, DOMAIN
    if len(domains) + cluster_domains > MAX_SEARCH_DOMAINS or characters > MAX_SEARCH_CHARACTERS:
        yield Finding(
            "SearchDomains",
            f"/etc/resolv.conf has {len(domains)} search domains ({characters} characters) and the cluster "
            f"adds {cluster_domains}, but pods are limited to {MAX_SEARCH_DOMAINS} domains and "
            f"{MAX_SEARCH_CHARACTERS} characters",
            "keep only the domains that pods need in /etc/resolv.conf",
            "warning",
        )


@on_member("adapt")
def wildcards(context: PreflightContext) -> Iterable[Finding]:
    """Only a report waits for the name servers here. A run asks them in a step, beside its other work."""
    node = context.node
    if not (context.is_diagnosis and node.is_node and node.has_search_domains):
        return
    own = "\n".join(node.resolver_options)
    settings = {**context.spec.kubelet, **node.pools.kubelet}
    chosen = settings.get("resolvConf", None if node.nameservers else node.resolv_conf)
    domains = search_domains.parse_domains(own if chosen is None else chosen and context.text(str(chosen)))
    dropped = search_domains.read_dropped(context.host)
    domains = tuple(domain for domain in domains if domain not in dropped)
    answers = context.host.wildcards(domains) if domains and not context.spec.dns.wildcard_domains else {}
    if found := [domain for domain in domains if answers.get(domain)]:
        yield Finding(
            "SearchWildcard",
            search_domains.describe(found) + ("" if context.is_managed else "; a new cluster drops it"),
            search_domains.choices(found),
            "warning",
        )


RESOLVER_CHECKS: tuple[Check, ...] = (resolver, search, wildcards)
