"""Every plan works with another pod network or without kube-proxy, and installs no disabled component."""

from __future__ import annotations

import itertools

import pytest

from kubeboot.config.spec import ClusterSpec, LoadBalancer, Networking, NetworkPolicies
from kubeboot.engine import plan as engine_plan
from kubeboot.plans import upgrade
from tests.plans.test_ip_families import machine, plans

NETWORKS = (("none", True), ("none", False), ("flannel", False))
SPECS = [
    ClusterSpec(
        networking=Networking(pod_network=network, kube_proxy=has_proxy),  # type: ignore[arg-type]
        load_balancer=LoadBalancer(mode=mode),  # type: ignore[arg-type]
        network_policies=NetworkPolicies(enforced=network == "flannel"),
        control_plane_endpoint="k8s.example.org:8443",
        open_firewall=True,
    )
    for (network, has_proxy), mode in itertools.product(NETWORKS, ("local", "external"))
]


@pytest.mark.parametrize("spec", SPECS, ids=lambda s: f"{s.networking.pod_network}-{s.load_balancer.mode}")
def test_no_command_installs_flannel_or_kube_proxy_if_disabled(spec: ClusterSpec) -> None:
    networking, made = spec.networking, plans(spec)
    node = machine(spec, 12, "control_plane")
    made = {**made, "upgrade": upgrade.plan_cluster_objects(made["up: control plane"])}
    made = {**made, "upgrade of a machine": upgrade.plan_machine(made["up: control plane"], node, "v1.37.3")}
    for name, plan in made.items():
        assert engine_plan.topological_order(engine_plan.predecessors(plan)), name
        ids = {step.id for step in plan.steps}
        has_flannel = {each for each in ids if "flannel" in each or each.startswith("network/")}
        assert not has_flannel or networking.pod_network == "flannel", name
        assert networking.kube_proxy or "proxy/daemonset-kube-proxy" not in ids, name
