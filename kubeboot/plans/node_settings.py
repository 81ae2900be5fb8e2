"""Derives a machine's settings from the spec and its facts: name, address, taints, resolver."""

from __future__ import annotations

import dataclasses
import ipaddress
import re

from kubeboot.base import errors, timeouts
from kubeboot.base.quoting import arg
from kubeboot.config import cri, derived, endpoint, memory, node_cidrs, pools, versions
from kubeboot.config.node import NODE_ROLES, OWN_RESOLV_CONF, RESOLVED_RESOLV_CONF, NodeSettings, Role
from kubeboot.config.spec import ClusterSpec
from kubeboot.host.model import Facts, Nic, is_reachable_by_pods

CONTROL_PLANE_TAINT = ("node-role.kubernetes.io/control-plane", "", "NoSchedule")

_NAT_RANGES = {
    "10.0.2.0/24": "VirtualBox's and QEMU's user network",
    "192.168.121.0/24": "vagrant-libvirt's management network",
    "192.168.122.0/24": "libvirt's default NAT network",
}
_VIRTUAL = re.compile(r"^(lo|docker\d+|br-[0-9a-f]+|veth.*|cni\d*|flannel[.-].*|virbr\d+|kube-.*)$")
_NAME = re.compile(r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$")


def derive(
    spec: ClusterSpec,
    facts: Facts,
    role: Role,
    address: str | None = None,
) -> NodeSettings:
    """Derive one machine's settings. `address` is the one from which it reaches the cluster to join."""
    chosen = spec.node.advertise_address or _own(spec, facts, address) or _default(spec, facts)
    ipv6_address = _second(spec, facts, chosen)
    resolv_conf, nameservers = choose_resolv_conf(facts, chosen)
    return NodeSettings(
        name=valid_node_name(spec.node.name or facts.hostname),
        address=chosen,
        role=role,
        pools=pools.resolve(spec, role),
        undoes_pools=facts.has_pool_changes and (spec.placement.is_listed or bool(facts.pool_record)),
        ipv6_address=ipv6_address,
        other_addresses=(ipv6_address,) if ipv6_address else (),
        interface=next((nic.name for nic in facts.nics if chosen in _hosts(nic)), ""),
        has_default_route=_has_default_route(spec, facts, chosen),
        has_ipv6_default_route=not ipv6_address or _has_default_route(spec, facts, ipv6_address),
        advertised_links=facts.advertised_links,
        cpus=facts.cpus,
        resolv_conf=resolv_conf,
        nameservers=nameservers,
        resolver_options=facts.resolver_options if nameservers else (),
        has_search_domains=facts.has_search_domains,
        cgroup_v2=facts.cgroup_v2,
        kernel_release=facts.kernel,
        has_selinux=facts.selinux != "disabled",
        can_lower_oom_score=facts.may_lower_oom_score,
        labels=tuple(sorted(spec.node.labels.items())),
        taints=_taints(spec, role),
        runs_haproxy=endpoint.runs_haproxy(spec, role),
        cri_socket=_cri_socket(spec, facts),
        has_docker="dockerd" in facts.commands or any(nic.name == "docker0" for nic in facts.nics),
        keeps_containerd=_keeps_containerd(spec, facts),
        keeps_containerd_config=bool(facts.kept_containerd),
        memory_variables=memory.service_variables(spec, role),
        raises_file_limit=spec.compatibility and role in NODE_ROLES,
        proxy_variables=derived.proxy_variables(spec, *filter(None, (chosen, ipv6_address))),
        kubelet_arguments=tuple((a.name, a.value) for a in spec.node.kubelet_extra_args),
        timeout_scale=timeouts.factor(),
    )


def outside_default_network(spec: ClusterSpec, facts: Facts, source: str) -> str | None:
    """Return the address that a Node can use in the network of `source`, unless that is the default route's.

    A floating address may move to another machine, so the first address of its network or interface is used.
    """
    nic = next((nic for nic in facts.nics if source in _hosts(nic) and not _VIRTUAL.match(nic.name)), None)
    if nic is None:
        return None
    version, ip = _service_version(spec), ipaddress.ip_address(source)
    own = map(ipaddress.ip_interface, nic.addresses)
    usable = [each for each in own if each.version == version and str(each.ip) != endpoint.virtual_ip(spec)]
    neighbours = [each for each in usable if ip in each.network and each.network.num_addresses > 1]
    hosts = [str(each.ip) for each in neighbours or usable]
    return hosts[0] if hosts and facts.default_route(version)[1] not in hosts else None


def _service_version(spec: ClusterSpec) -> int:
    return 6 if ":" in spec.networking.service_subnet.split(",")[0] else 4


def _cri_socket(spec: ClusterSpec, facts: Facts) -> str:
    """Return the CRI socket. Only a reset changes it, because pods would keep running in the old runtime."""
    wanted = cri.external_endpoint(spec.node.cri_socket or facts.cri_socket)
    if facts.cri_socket and wanted != cri.external_endpoint(facts.cri_socket):
        raise errors.ConfigInvalid(
            f"{spec.node.name or facts.hostname} uses the container runtime at {facts.cri_socket}, "
            f"which cannot be changed to {spec.node.cri_socket} while the machine is set up",
            hint=f"set this machine's criSocket to {facts.cri_socket}; or drain it, run `kubeboot reset` "
            "there, and add it again",
            reason="KB_RUNTIME",
        )
    return wanted


def _keeps_containerd(spec: ClusterSpec, facts: Facts) -> bool:
    """Return whether an adopted containerd is kept: until the next minor upgrade drains the machine."""
    adopted_with = facts.kept_containerd
    is_version = versions.parse(adopted_with) is not None
    return is_version and not versions.is_other_minor(adopted_with, spec.kubernetes_version)


def _has_default_route(spec: ClusterSpec, facts: Facts, address: str) -> bool:
    """Return whether connections to Services have a source address that pods can reply to.

    kube-proxy masquerades the address of another interface only if it knows the pod range.
    """
    source = facts.default_route(ipaddress.ip_address(address).version)[1]
    return bool(source) and (source == address or bool(spec.networking.pod_subnet))


def _own(spec: ClusterSpec, facts: Facts, address: str | None) -> str | None:
    """Return `address`, or another address of the same interface if it is the virtual IP, which moves."""
    if address is None or address != endpoint.virtual_ip(spec):
        return address
    return next((host for host in _beside(facts, address) if host != address), None)


def _beside(facts: Facts, address: str) -> tuple[str, ...]:
    """Return all addresses of the interface that has this address."""
    return next((_hosts(nic) for nic in facts.nics if address in _hosts(nic)), ())


def _second(spec: ClusterSpec, facts: Facts, first: str) -> str:
    """Return the IPv6 address next to an IPv4 address in a dual-stack cluster; empty if there is none."""
    if not node_cidrs.is_dual_stack(spec) or ":" in first:
        return ""
    if spec.node.ipv6_address:
        return spec.node.ipv6_address
    networks = [ipaddress.ip_network(text) for text in spec.networking.pod_ranges]
    usable = (host for host in _beside(facts, first) if ":" in host and host != endpoint.virtual_ip(spec))
    return next((host for host in usable if not any(ipaddress.ip_address(host) in n for n in networks)), "")


def _default(spec: ClusterSpec, facts: Facts) -> str:
    """Return the default address, ignoring those of an old pod network that is still configured."""
    subnets = (*spec.networking.pod_ranges, *spec.networking.service_ranges)
    cluster_networks = [ipaddress.ip_network(text) for text in subnets]
    nics = (nic for nic in facts.nics if not any(_within(nic, network) for network in cluster_networks))
    other_facts = dataclasses.replace(facts, nics=tuple(nics))
    version = _service_version(spec)
    # if there is no address of the services' IP version, preflight reports that
    has_any = facts.default_route(version)[1] or _candidates(other_facts, "", version)
    return default_address(other_facts, version if has_any else 10 - version)


def _within(nic: Nic, network: ipaddress.IPv4Network | ipaddress.IPv6Network) -> bool:
    return any(ipaddress.ip_address(host) in network for host in _hosts(nic))


def valid_node_name(requested: str) -> str:
    """Return a lower-case RFC 1123 Node name. Raise ConfigInvalid with a suggestion if it is invalid."""
    name = requested.lower()
    if _NAME.match(name) and len(name) <= 253:
        return name
    suggestion = re.sub(r"[^a-z0-9.]+", "-", name).strip("-.") or "node-1"
    raise errors.ConfigInvalid(
        f"{requested!r} is not a valid node name: use only lower-case letters, digits, `-` and `.`",
        hint=f"set a valid name with --node-name {arg(suggestion)}",
        reason="KB_NODE_NAME",
    )


def default_address(facts: Facts, version: int = 4) -> str:
    """Return the default route's source address or, on a hypervisor's NAT network, the only other address.

    `version`: the IP version of the services' addresses, which the API server's address must have as well.
    """
    nic, source = facts.default_route(version)
    nat_name = _nat(source) if source else None
    if source and nat_name is None:
        return source
    candidates = _candidates(facts, nic, version)
    usable = [candidate for candidate in candidates if _nat(candidate[1]) is None] or candidates
    if len(usable) == 1:
        return usable[0][1]
    if not source:
        raise _ambiguous(f"this machine has no default route for IPv{version}", candidates)
    if not candidates:
        return source
    raise _ambiguous(f"the default route uses {source}, {nat_name}", candidates)


def _ambiguous(reason: str, candidates: tuple[tuple[str, str], ...]) -> errors.PreflightFailed:
    listed = ", ".join(f"{address} ({name})" for name, address in candidates) or "none"
    first = next((a for _, a in candidates if _nat(a) is None), "ADDRESS")
    return errors.PreflightFailed(
        f"{reason}: which address do the other machines use for this one? candidates: {listed}",
        hint=f"set it with --apiserver-advertise-address {arg(first)}",
        reason="KB_NODE_ADDRESS",
    )


def _candidates(facts: Facts, excluded: str, version: int) -> tuple[tuple[str, str], ...]:
    physical = (nic for nic in facts.nics if nic.name != excluded and not _VIRTUAL.match(nic.name))
    matching = (
        (nic.name, [host for host in _hosts(nic) if (":" in host) == (version == 6)]) for nic in physical
    )
    return tuple((name, hosts[0]) for name, hosts in matching if hosts)


def _hosts(nic: Nic) -> tuple[str, ...]:
    """Return an interface's addresses, IPv4 before IPv6."""
    ips = [ipaddress.ip_interface(address).ip for address in nic.addresses]
    return tuple(str(ip) for ip in sorted(ips, key=lambda ip: ip.version))


def _nat(address: str) -> str | None:
    ip = ipaddress.ip_address(address)
    return next((name for net, name in _NAT_RANGES.items() if ip in ipaddress.ip_network(net)), None)


def choose_resolv_conf(facts: Facts, address: str) -> tuple[str, tuple[str, ...]]:
    """Return the kubelet's resolvConf, and the name servers to write to it if it is kubeboot's own file.

    Pods cannot use a loopback or link-local name server: with a loopback one CoreDNS would query itself. If
    there is no other, the machine's own address is used. Nothing listens there, so queries for names outside
    the cluster fail at once and do not loop.
    """
    own_servers = tuple(filter(is_reachable_by_pods, facts.nameservers))
    resolved_servers = tuple(filter(is_reachable_by_pods, facts.resolved_nameservers))
    if own_servers and own_servers == facts.nameservers:
        return "/etc/resolv.conf", ()
    if resolved_servers and resolved_servers == facts.resolved_nameservers:
        return RESOLVED_RESOLV_CONF, ()
    return OWN_RESOLV_CONF, own_servers or resolved_servers or (address,)


def _taints(spec: ClusterSpec, role: Role) -> tuple[tuple[str, str, str], ...]:
    if spec.node.taints is not None:
        return tuple((taint.key, taint.value, taint.effect) for taint in spec.node.taints)
    return (CONTROL_PLANE_TAINT,) if role == "control_plane" and not spec.single else ()
