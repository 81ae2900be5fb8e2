"""Checks for firewalls, for rules that would drop the cluster's packets, and for exposed ports."""

from __future__ import annotations

import re
from collections.abc import Iterable

from kubeboot.components.network import docker_forwarding, firewall, providers, restricted_ports
from kubeboot.host.model import Chain, Rule
from kubeboot.preflight import config_dirs, other_clusters
from kubeboot.preflight.model import Check, Finding, PreflightContext, on_member
from kubeboot.preflight.network import is_public

UFW_CONFIG = "/etc/ufw/ufw.conf"
_PORTS = re.compile(r"\bdport (!= )?(?:\{([^}]*)\}|(\S+))")
_UNCONDITIONAL = re.compile(r"(counter( packets \d+ bytes \d+)? )?(drop|reject\b.*)")


@on_member("adapt")
def firewalls(context: PreflightContext) -> Iterable[Finding]:
    """Warn about firewalls. They are no error, because custom rules may accept the cluster's traffic."""
    if context.spec.open_firewall:
        return
    is_opened = context.host.stat(firewall.STATE) is not None
    off = {firewall.UFW} if re.search(r"^ENABLED=no", context.text(UFW_CONFIG), re.MULTILINE) else set()
    active = (context.host.active_units() - off) | firewall.loaded_firewalls(context.host)
    enabled = active | (config_dirs.enabled_units(context) - off)
    units = [] if is_opened else [unit for unit in firewall.FIREWALLS if unit in enabled]
    for unit in units:
        state = "is active" if unit in active else "starts at the next boot"
        yield _firewall_finding(context, f"Firewall-{unit.split('.')[0]}", f"{unit} {state}")
    if active.intersection(units):  # The loaded rules are that firewall's.
        return
    chains = (
        *firewall.closed_chains(context.host.nft_chains()),
        *(chain for chain in context.host.nft_chains() if chain.hook in ("output", "prerouting")),
    )
    dropping = (chain for chain in chains if chain.policy == "drop" and not _is_docker_chain(context, chain))
    closed = [f"{chain.family} {chain.table} {chain.name}" for chain in dropping]
    if closed:
        problem = f"the default policy of nftables is `drop` in {', '.join(closed)}"
        yield _firewall_finding(context, "Firewall-policy", problem)
    if is_opened:
        return
    rules = [rule for rule in context.host.nft_blocking_rules() if _drops_cluster_packets(context, rule)]
    if rules:
        first = rules[0]
        more = f", and {len(rules) - 1} more rules" if len(rules) > 1 else ""
        problem = f"{first.text!r} in {first.family} {first.table} {first.chain}{more}"
        yield _firewall_finding(context, "Firewall-rules", f"nftables blocks traffic with the rule {problem}")


def _is_docker_chain(context: PreflightContext, chain: Chain) -> bool:
    """Return whether this is Docker's FORWARD chain, to which a step adds rules for the pods."""
    if not (docker_forwarding.applies(context.spec, context.node) and chain.name == "FORWARD"):
        return False
    docker = (chain.family, chain.table, "DOCKER")
    return any((other.family, other.table, other.name) == docker for other in context.host.nft_chains())


def _drops_cluster_packets(context: PreflightContext, rule: Rule) -> bool:
    """Return whether a rule matches every packet, or a port that the cluster needs."""
    if firewall.is_cluster_table(rule.table):
        return False
    is_from_pods = rule.table in other_clusters.TABLES or rule.chain.startswith(other_clusters.CHAINS)
    if context.is_managed and is_from_pods:
        return False
    match = _PORTS.search(rule.text)
    if match is None:
        return _UNCONDITIONAL.fullmatch(rule.text) is not None
    spec, node = context.spec, context.node
    needed = (*firewall.ports(spec, node), *firewall.udp_ports(spec, node))
    ranges = [part.strip() for part in (match[2] or match[3]).split(",")]
    listed = [any(_is_in_range(port, ports) for ports in ranges) for port in needed]
    if match[1]:  # `dport != …`; the ports of a named set are unknown
        return not all(listed) and all(ports[:1].isdigit() for ports in ranges)
    return any(listed)


def _is_in_range(port: int, ports: str) -> bool:
    low, _, high = ports.partition("-")
    return low.isdigit() and int(low) <= port <= int(high if high.isdigit() else low)


def _firewall_finding(context: PreflightContext, name: str, problem: str) -> Finding:
    ports = ", ".join(map(str, firewall.ports(context.spec, context.node)))
    udp = ", ".join(map(str, firewall.udp_ports(context.spec, context.node)))
    others = f"UDP {udp}" if udp else "the ports of your pod network"
    for_pods = f", {others} and forwarding for pods" if context.node.is_node else ""
    exposed = "these ports" if _is_unrestricted(context) else "these TCP ports"
    return Finding(
        name,
        f"{problem}; the cluster needs TCP {ports}{for_pods}",
        "add your own rules that accept these packets, or run init, join or up with --open-firewall, "
        f"which opens {exposed} to every source address",
        "warning",
    )


@on_member("adapt")
def public_ports(context: PreflightContext) -> Iterable[Finding]:
    """Warn about a public address on any interface, because the internal ports listen on all of them."""
    if not (context.node.is_node and restricted_ports.ports(context.spec, context.node)):
        return
    public = [nic.name for nic in context.facts.nics if any(map(is_public, nic.addresses))]
    if public and _is_unrestricted(context):
        network = providers.of(context.spec)
        is_off = context.spec.networking.restrict_ports is False
        has_vxlan = is_off and network.vxlan_port in network.udp_ports()
        example = ", including the pod network's VXLAN port," if has_vxlan else ""
        yield Finding(
            "PublicPorts",
            f"{public[0]} has a public address and networking.restrictPorts is off, so internal ports "
            f"without authentication{example} are open to the internet unless a firewall blocks them",
            "run `kubeboot up --restrict-ports true` on your workstation; without one, run `sudo kubeboot "
            "init --restrict-ports true` on each control plane, then repeat `kubeboot join` on each worker",
            "warning",
        )


def _is_unrestricted(context: PreflightContext) -> bool:
    """Return whether the internal ports will accept every source.

    The setting is absent if a cluster has not chosen it, but also if there is none, or it cannot be read.
    """
    if (setting := context.spec.networking.restrict_ports) is not None:
        return not setting
    has_cluster = context.is_managed or context.cluster is not None
    if not has_cluster or restricted_ports.TABLE not in context.host.nft_tables():
        return has_cluster
    return restricted_ports.TUNNEL_ONLY in context.text(restricted_ports.UNIT_FILE)


@on_member("same")
def iptables(context: PreflightContext) -> Iterable[Finding]:
    """Check for mixed legacy and nftables rules. Both apply, but each tool shows only its own rules."""
    legacy = context.text("/proc/net/ip_tables_names").split()
    nftables = [
        name for family, name in context.host.nft_tables() if family == "ip" and name in ("filter", "nat")
    ]
    if legacy and nftables:
        yield Finding(
            "IptablesMixed",
            f"iptables rules exist both in legacy tables ({', '.join(legacy)}) and in nftables",
            "update-alternatives --set iptables /usr/sbin/iptables-nft; iptables-legacy -F; reboot",
            "warning",
        )


CHECKS: tuple[Check, ...] = (firewalls, public_ports, iptables)
