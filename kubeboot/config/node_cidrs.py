"""The pod ranges of each node, as kube-controller-manager derives them from its flags."""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping

from kubeboot.config.spec import ClusterSpec

Network = ipaddress.IPv4Network | ipaddress.IPv6Network

ANY_FAMILY = "node-cidr-mask-size"
"""Equivalent to the flag for the subnet's IP family. kube-controller-manager rejects both together, and
rejects this one with two pod subnets."""
FLAGS: Mapping[int, str] = {4: "node-cidr-mask-size-ipv4", 6: "node-cidr-mask-size-ipv6"}
DEFAULTS: Mapping[int, int] = {4: 24, 6: 64}
LONGEST_PREFIX: Mapping[int, int] = {4: 30, 6: 126}
"""A longer prefix leaves no address for a pod besides the bridge's address."""


def is_dual_stack(spec: ClusterSpec) -> bool:
    """Return whether pods have an address of each IP family."""
    return len(spec.networking.pod_ranges or spec.networking.service_ranges) > 1


def flag_indexes(spec: ClusterSpec, version: int) -> dict[str, int]:
    """Return the index in extraArgs of each flag for an IP version. The last occurrence applies."""
    names = (FLAGS[version],) if is_dual_stack(spec) else (ANY_FAMILY, FLAGS[version])
    return {a.name: n for n, a in enumerate(spec.controller_manager.extra_args) if a.name in names}


def node_prefix_length(spec: ClusterSpec, version: int) -> int | None:
    """Return the prefix length of each node's range, or None if the flags are invalid."""
    values = [spec.controller_manager.extra_args[n].value for n in flag_indexes(spec, version).values()]
    lengths = [int(value) if value.isascii() and value.isdigit() else -1 for value in values]
    chosen = [length for length in lengths if length] or [DEFAULTS[version]]  # 0 means the default
    return chosen[0] if len(chosen) == 1 and 0 < chosen[0] <= LONGEST_PREFIX[version] else None


def has_room_for_second_node(spec: ClusterSpec) -> bool:
    """Return whether every pod range holds two Nodes. Without a range, there is no limit."""
    return all(max_nodes(spec, ipaddress.ip_network(pods)) > 1 for pods in spec.networking.pod_ranges)


def max_nodes(spec: ClusterSpec, pods: Network) -> int:
    """Return the number of nodes for which a pod range is large enough."""
    length = node_prefix_length(spec, pods.version) or DEFAULTS[pods.version]
    return 2 ** (length - pods.prefixlen) if length >= pods.prefixlen else 0
