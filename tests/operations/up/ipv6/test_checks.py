"""The checks that run before the first machine of an IPv4 cluster gets IPv6."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec, Networking
from kubeboot.operations.up.ipv6 import checks
from tests.fakes.api import FakeApi

BOTH = {"service_subnet": "10.96.0.0/12,fd00:96::/112"}


def node(name: str, **meta: Any) -> dict[str, Any]:
    return {"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, **meta}, "spec": {}}


def find(pods: str, *nodes: dict[str, Any], network: Any = "flannel", failed: str = "") -> dict[str, str]:
    """Return the findings for a run whose machines are cp-1 and w-1."""
    spec = ClusterSpec(networking=Networking(pod_subnet=pods, pod_network=network, **BOTH))
    cluster = SimpleNamespace(facts=SimpleNamespace(spec=spec), api=FakeApi(*nodes))
    results = SimpleNamespace(is_good=lambda name: name != failed)
    run: Any = SimpleNamespace(cluster=cluster, results=results)
    tasks: Any = {
        name: SimpleNamespace(name=name, node=NodeSettings(name, "192.0.2.1", "worker"))
        for name in ("cp-1", "w-1")
    }
    return {found.name: found.message for found in checks._find_in_cluster(run, tasks)}


def test_a_cluster_whose_machines_are_all_reachable_has_no_findings() -> None:
    assert find("10.244.0.0/16,fd00:244::/56", node("cp-1"), node("w-1")) == {}


def test_nodes_that_the_run_cannot_change_are_reported() -> None:
    found = find("10.244.0.0/16,fd00:244::/56", node("cp-1"), node("w-1"), node("w-2"), failed="w-1")
    assert list(found) == ["NodesMissing"] and "w-1, w-2 cannot be changed now" in found["NodesMissing"]


def test_a_custom_pod_network_finalizers_and_too_few_pod_cidrs_are_reported() -> None:
    nodes = (node("cp-1", finalizers=["example.org/x"]), node("w-1"))
    found = find("10.244.0.0/16,fd00:244::/64", *nodes, network="none")
    assert list(found) == ["PodNetwork", "NodeFinalizers", "CIDRFull"]
    assert "fd00:244::/64 has pod CIDRs for 1 Nodes, but the cluster has 2" in found["CIDRFull"]
