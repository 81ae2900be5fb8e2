"""Reads the proxy variables as Go does (golang.org/x/net/http/httpproxy), and so the kubelet and containerd.

Upper case is preferred. NO_PROXY is a comma-separated list of domains and addresses, both with an optional
port, subnets in CIDR notation, or `*`.
"""

from __future__ import annotations

import dataclasses
import ipaddress
import re
from collections.abc import Mapping

_WITH_PORT = re.compile(r"(?:\[([^][]*)\]|([^][:]*)):([^][:]*)")

Network = ipaddress.IPv4Network | ipaddress.IPv6Network


@dataclasses.dataclass(frozen=True)
class ProxyExemption:
    """One entry of NO_PROXY: a network, or a domain as a suffix with a dot.

    `matches_domain`: the domain itself is exempt too, not only its subdomains. An empty `port` means all.
    """

    network: Network | None = None
    suffix: str | None = None
    matches_domain: bool = False
    port: str = ""

    def covers(self, target: Network | str, port: str = "") -> bool:
        """Return whether requests to this network, name or domain (`.svc`) go directly."""
        if self.port not in ("", port):
            return False
        if isinstance(target, str):
            return self.suffix is not None and (
                target.endswith(self.suffix) or (self.matches_domain and target == self.suffix[1:])
            )
        return self.network is not None and _within(target, self.network)


def _within(inner: Network, outer: Network) -> bool:
    return (
        inner.version == outer.version
        and inner.prefixlen >= outer.prefixlen
        and inner.network_address in outer
    )


_ALL_EXEMPT = (
    ProxyExemption(ipaddress.ip_network("0.0.0.0/0")),
    ProxyExemption(ipaddress.ip_network("::/0")),
    ProxyExemption(suffix=""),
)


def proxy_variable(environ: Mapping[str, str], name: str) -> str:
    """Return a proxy variable, in upper or lower case."""
    return environ.get(name.upper()) or environ.get(name.lower()) or ""


def is_exempt(no_proxy: str, target: str, port: str = "") -> bool:
    """Return whether requests to a host, a domain (`.svc`) or a whole network (`10.0.0.0/8`) go directly.

    Without a `port`: those to every port.
    """
    name = target.lower()
    network = _parse_network(name)
    if name == "localhost" or (network is not None and network.is_loopback):
        return True
    return any(entry.covers(network or name, port) for entry in _parse_no_proxy(no_proxy))


def _parse_no_proxy(no_proxy: str) -> tuple[ProxyExemption, ...]:
    entries = [entry.strip().lower() for entry in no_proxy.split(",")]
    return _ALL_EXEMPT if "*" in entries else tuple(map(_parse_no_proxy_entry, filter(None, entries)))


def _parse_no_proxy_entry(text: str) -> ProxyExemption:
    if "/" in text and (network := _parse_network(text)) is not None:
        return ProxyExemption(network)
    host, port = text, ""
    if host_and_port := _WITH_PORT.fullmatch(text):
        host, port = host_and_port[1] or host_and_port[2] or "", host_and_port[3]
    if "/" not in host and (network := _parse_network(host)) is not None:
        return ProxyExemption(network, port=port)
    domain = host.removeprefix("*") if host.startswith("*.") else host
    if not domain:
        return ProxyExemption()
    return ProxyExemption(
        suffix=domain if domain[0] == "." else f".{domain}", matches_domain=domain[0] != ".", port=port
    )


def _parse_network(text: str) -> Network | None:
    """Return an address, or a subnet in CIDR notation."""
    try:
        return ipaddress.ip_network(text, strict=False)
    except ValueError:
        return None
