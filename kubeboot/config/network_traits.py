"""What each pod network needs and allows. The rest of the interface is in components/network/interface.py."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping


@dataclasses.dataclass(frozen=True, kw_only=True)
class Traits:
    """The facts about a pod network that depend on no other setting. None has a default."""

    is_managed: bool
    """kubeboot installs and upgrades it. So Nodes must become Ready, and any other network is a leftover."""
    addon: str | None
    """The addon that installs it, which kubeboot renders from a chart and always enables."""
    replaces_kube_proxy: bool
    """It forwards the traffic to Services itself, and reaches the API through each machine's haproxy."""
    enforces_policies: bool
    """It is known to enforce NetworkPolicies itself, so kube-network-policies never runs."""
    uses_node_ranges: bool
    """Pods get their addresses from their Node's part of `podSubnet`."""
    uses_bridge: bool
    """Pods are attached by kubeboot's own copies of the CNI plugins `bridge` and `host-local`."""
    uses_nftables: bool
    """It needs nftables, and does not need the kubelet's iptables chains."""
    needs_policy_enforcer: bool
    """It ignores NetworkPolicies, so a new cluster gets kube-network-policies."""
    policies_match_machines: bool
    """The addresses from which machines connect to pods are known, and an `ipBlock` matches them."""
    can_add_ipv6: bool
    """kubeboot can add a second IP family to a running cluster."""
    components: frozenset[str]
    """The binaries and images in artifacts/lock.yaml that only this network needs."""
    refused_settings: frozenset[str]
    """The fields of the Cluster file that do not apply to it."""


TRAITS: Mapping[str, Traits] = {
    "flannel": Traits(
        is_managed=True,
        addon=None,
        replaces_kube_proxy=False,
        enforces_policies=False,
        uses_node_ranges=True,
        uses_bridge=True,
        uses_nftables=True,
        needs_policy_enforcer=True,
        policies_match_machines=True,
        can_add_ipv6=True,
        components=frozenset({"flannel", "cni-flannel"}),
        refused_settings=frozenset(),
    ),
    "cilium": Traits(
        is_managed=True,
        addon="cilium",
        replaces_kube_proxy=True,
        enforces_policies=True,
        uses_node_ranges=True,
        uses_bridge=False,
        uses_nftables=False,
        needs_policy_enforcer=False,
        policies_match_machines=False,
        can_add_ipv6=False,
        components=frozenset(),
        refused_settings=frozenset({"networking.encryption", "networkPolicies.whenDown"}),
    ),
    "none": Traits(
        is_managed=False,
        addon=None,
        replaces_kube_proxy=False,
        enforces_policies=False,
        uses_node_ranges=False,
        uses_bridge=False,
        uses_nftables=False,
        needs_policy_enforcer=False,
        policies_match_machines=False,
        can_add_ipv6=False,
        components=frozenset(),
        refused_settings=frozenset({"networking.mtu", "networking.encryption"}),
    ),
}
"""The traits for each value of `networking.podNetwork`."""
COMPONENTS = frozenset(name for traits in TRAITS.values() for name in traits.components)
