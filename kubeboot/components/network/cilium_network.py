"""Cilium as an implementation of the pod network's interface."""

from __future__ import annotations

from kubeboot.components.network.cilium_agent import CiliumAgent
from kubeboot.components.network.interface import PodNetwork


class Cilium(PodNetwork):
    """Cilium from its chart, which replaces kube-proxy and enforces NetworkPolicies."""

    before_ready = frozenset({"@cluster:addons/cilium/daemonset-kube-system-cilium"})
    agent = CiliumAgent()

    def describe(self) -> str:
        return "Cilium"
