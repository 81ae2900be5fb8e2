"""Who may connect to the pods of the addons that store the logs and metrics of all namespaces."""

from __future__ import annotations

import ipaddress
import itertools
from collections.abc import Iterable, Iterator
from typing import Any

from kubeboot.config import node_cidrs
from kubeboot.config.spec import ClusterSpec

STORES = ("victoria-logs", "victoria-metrics")
RESTRICTED, ALLOWED = "restricted", "allowedNamespaces"
"""The options of both."""
_MAX_NODE_RANGES = 4096
"""More would make the policy slow. Nodes get the lowest free ranges first."""


def admitted_peers(spec: ClusterSpec, allowed: Iterable[object]) -> list[dict[str, Any]]:
    """Return the peers of a store's NetworkPolicy, or none if it can have no policy.

    A policy must admit the API servers' proxies, which connect from the machines.
    """
    if not spec.networking.traits.policies_match_machines:
        return []
    namespaces = ({"kubernetes.io/metadata.name": str(name)} for name in allowed)
    return [
        {"podSelector": {}},
        *({"namespaceSelector": {"matchLabels": labels}} for labels in namespaces),
        *({"ipBlock": block} for block in _machine_blocks(spec)),
    ]


def _machine_blocks(spec: ClusterSpec) -> Iterator[dict[str, Any]]:
    """Yield the addresses that no pod has, in the IP family of the stores' Services.

    A machine connects from the first address of its Node's range through flannel's tunnel, and from the
    second through its bridge. All ranges are listed, because a control plane may join later.
    """
    pods = ipaddress.ip_network(spec.networking.pod_ranges[0], strict=False)
    yield {"cidr": str(pods.supernet(new_prefix=0)), "except": [str(pods)]}
    length = node_cidrs.node_prefix_length(spec, pods.version) or node_cidrs.DEFAULTS[pods.version]
    ranges: Iterator[node_cidrs.Network] = pods.subnets(new_prefix=max(length, pods.prefixlen))
    for node in itertools.islice(ranges, _MAX_NODE_RANGES):
        yield {"cidr": f"{node.network_address}/{node.max_prefixlen - 1}"}
