"""Rules for KubeProxyConfiguration, which reject settings that prevent kube-proxy from starting.

They follow kube-proxy's pkg/proxy/apis/config/validation for nftables and iptables mode.
"""

from __future__ import annotations

import dataclasses
import ipaddress
import math
from collections.abc import Collection, Iterator, Mapping, Sequence

from kubeboot.config import derived, syntax
from kubeboot.config.problems import Problem
from kubeboot.config.rules.settings import ComponentSettings, Rule, check

_RANGES: Mapping[str, tuple[float, float]] = {
    "clientConnection.burst": (0, math.inf),
    "iptables.masqueradeBit": (0, 31),
    "nftables.masqueradeBit": (0, 31),
    "oomScoreAdj": (-1000, 1000),
}
_CHOICES: Mapping[str, tuple[str, ...]] = {
    "detectLocalMode": ("ClusterCIDR", "NodeCIDR", "BridgeInterface", "InterfaceNamePrefix"),
    "logging.format": ("text", "json"),
}
_NODE_PORT_WORDS = ("primary", "localhost", "all")
_KUBEBOOT_DEFAULTS = {"nodePortAddresses": ["primary"], "iptables": {"localhostNodePorts": None}}
"""Defaults of kubeboot that differ from kube-proxy's, and that a rule checks."""
_LOOPBACK = ipaddress.ip_network("127.0.0.0/8")


def _seconds(text: str) -> float:
    return syntax.parse_go_duration(text) or 0.0


def _are_ranges(texts: Sequence[str]) -> bool:
    return all(text in _NODE_PORT_WORDS or _is_range(text) for text in texts)


def _is_range(text: str) -> bool:
    try:
        return "/" in text and bool(ipaddress.ip_network(text, strict=False))
    except ValueError:
        return False


def _is_allowed(texts: Sequence[str] | None, mode: str, on_loopback: object) -> bool:
    """In iptables mode, NodePorts on loopback addresses need a sysctl that is set only on request."""
    return mode != "iptables" or on_loopback is not None or not (not texts or any(map(_has_loopback, texts)))


def _has_loopback(text: str) -> bool:
    if text in _NODE_PORT_WORDS:
        return text != "primary"
    return _is_range(text) and ipaddress.ip_network(text, strict=False).overlaps(_LOOPBACK)


def _is_address(text: str) -> bool:
    """Return whether the text is an IP address, with or without a port."""
    host, colon, port = text.rpartition(":")
    if syntax.parse_ip(text.strip("[]")) is not None:
        return True
    return (
        bool(colon)
        and syntax.parse_ip(host.strip("[]")) is not None
        and port.isdecimal()
        and 0 < int(port) < 65536
    )


_RULES = (
    Rule(("bindAddress",), lambda text: syntax.parse_ip(text) is not None, "`{0}` is not an address"),
    Rule(("metricsBindAddress",), _is_address, "`{0}` is not an address with a port",
         "write it like 0.0.0.0:10249"),
    Rule(("configSyncPeriod",), lambda period: _seconds(period) > 0, "must be longer than 0, but is {0}"),
    Rule(("nftables.syncPeriod",), lambda period: _seconds(period) > 0, "must be longer than 0, but is {0}"),
    Rule(("nftables.minSyncPeriod", "nftables.syncPeriod"),
         lambda least, period: 0 <= _seconds(least) <= _seconds(period),
         "nftables.minSyncPeriod, {0}, must not be longer than nftables.syncPeriod, {1}"),
    Rule(("nodePortAddresses",), lambda texts: _are_ranges(texts or ()),
         f"must be ranges like 10.0.0.0/24, or {', '.join(_NODE_PORT_WORDS)}"),
    Rule(("nodePortAddresses", "mode", "iptables.localhostNodePorts"), _is_allowed,
         "contains loopback addresses, for which kube-proxy would have to set route_localnet",
         "omit it, or set iptables.localhostNodePorts: false, or true to let kubeboot set route_localnet"),
    Rule(("detectLocalMode", "detectLocal.bridgeInterface"),
         lambda mode, name: mode != "BridgeInterface" or name,
         "BridgeInterface needs detectLocal.bridgeInterface"),
    Rule(("detectLocalMode", "detectLocal.interfaceNamePrefix"),
         lambda mode, prefix: mode != "InterfaceNamePrefix" or prefix,
         "InterfaceNamePrefix needs detectLocal.interfaceNamePrefix"),
)  # fmt: skip


def problems(settings: ComponentSettings, broken: Collection[str]) -> Iterator[Problem]:
    """Yield the problems that prevent kube-proxy from starting. Fields in `broken` are already reported."""
    settings = dataclasses.replace(
        settings, defaults=derived.deep_merge(settings.defaults, _KUBEBOOT_DEFAULTS)
    )
    yield from check(settings, _RULES, _RANGES, _CHOICES, {}, broken)
