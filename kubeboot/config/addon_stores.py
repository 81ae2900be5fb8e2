"""Who may connect to the pods of the addons that store the logs and metrics of all namespaces."""

from __future__ import annotations

import ipaddress
import itertools
import re
from collections.abc import Iterable, Iterator
from typing import Any

from kubeboot.config import addons, cilium, node_cidrs
from kubeboot.config.spec import ClusterSpec

STORES = ("victoria-logs", "victoria-metrics")
RESTRICTED, ALLOWED = "restricted", "allowedNamespaces"
"""The options of both."""
_MAX_NODE_RANGES = 4096
"""More would make the policy slow. Nodes get the lowest free ranges first."""
_ENTITIES = ("host", "remote-node", "kube-apiserver")
_AGENT_OVERRIDES = ("extraConfig", "extraArgs", "extraEnv")
_AFFECTS_POLICIES = re.compile("policy|label", re.IGNORECASE)


def is_policy_enforced(spec: ClusterSpec) -> bool:
    """Return whether a policy is known to close a store. Otherwise the store requires a password.

    The policy must also admit the API servers' proxies, which connect from the machines.
    """
    if not spec.network_policies.enforced:
        return False
    return spec.networking.traits.policies_match_machines or bool(admitted_entities(spec))


def admitted_entities(spec: ClusterSpec) -> tuple[str, ...]:
    """Return Cilium's names for the machines, or none unless kubeboot's Cilium applies every policy.

    Its audit mode only reports violations, and a filter for labels can hide those that a policy selects.
    """
    if not (cilium.is_used(spec) and addons.is_managed(spec, cilium.NAME)):
        return ()
    values = cilium.given_values(spec)
    overrides = str([values.get(name) for name in _AGENT_OVERRIDES])
    is_unsure = values.get("policyAuditMode") or values.get("labels") or _AFFECTS_POLICIES.search(overrides)
    return () if is_unsure else _ENTITIES


def admitted_peers(spec: ClusterSpec, allowed: Iterable[object]) -> list[dict[str, Any]]:
    """Return the peers of a store's NetworkPolicy."""
    namespaces = ({"kubernetes.io/metadata.name": str(name)} for name in allowed)
    blocks = _machine_blocks(spec) if spec.networking.traits.policies_match_machines else ()
    return [
        {"podSelector": {}},
        *({"namespaceSelector": {"matchLabels": labels}} for labels in namespaces),
        *({"ipBlock": block} for block in blocks),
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
