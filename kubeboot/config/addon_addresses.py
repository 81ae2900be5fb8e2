"""The addresses and ports that the addons `metallb` and `gateway` take over, according to their options."""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping
from typing import Any

from kubeboot.config import syntax

METALLB, GATEWAY = "metallb", "gateway"
GATEWAY_PORTS = (80, 443)

Options = Mapping[str, Any]


def containing_range(metallb: Options, address: str) -> str | None:
    """Return the entry of MetalLB's pool that contains this address."""
    ip = syntax.parse_ip(address)
    entries = map(str, metallb.get("addresses") or ())
    return next((entry for entry in entries if ip is not None and _contains(entry, ip)), None)


def _contains(entry: str, ip: syntax.Address) -> bool:
    ends = parse_range(entry)
    return ends is not None and ends[0].version == ip.version and int(ends[0]) <= int(ip) <= int(ends[1])


def parse_range(entry: str) -> tuple[syntax.Address, syntax.Address] | None:
    """Return the first and last address. Like MetalLB, accept spaces in a range, and host bits in a CIDR."""
    try:
        if "-" not in entry:
            network = ipaddress.ip_network(entry, strict=False)
            return network[0], network[-1]
        first, last = (ipaddress.ip_address(end.strip()) for end in entry.split("-"))
    except ValueError:
        return None
    return (first, last) if first.version == last.version and int(first) <= int(last) else None


def uses_node_addresses(gateway: Options) -> bool:
    """Return whether the gateway takes over its ports on the Nodes' own addresses."""
    return gateway.get("nodeAddresses") is True


def takes_ports(gateway: Options, labels: Mapping[str, str]) -> bool:
    """Return whether the gateway takes over its ports on a Node with these labels."""
    return uses_node_addresses(gateway) and all(
        labels.get(name) == (value if isinstance(value, str) else str(value).lower())
        for name, value in (gateway.get("nodes") or {}).items()
    )
