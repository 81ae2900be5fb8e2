"""Feature gates when the Kubernetes version of a cluster changes."""

from __future__ import annotations

import json

from kubeboot.base import yaml_text
from kubeboot.config.rules import all_rules, feature_gates
from kubeboot.config.spec import ClusterSpec

TEXT = """
kubernetesVersion: v1.36.8
featureGates: {SidecarContainers: true, GangScheduling: false, NodeSwap: true}
scheduler: {featureGates: {SchedulerQueueingHints: true}}
kubelet: {maxPods: 60, featureGates: {SidecarContainers: true}}
"""


def spec(text: str) -> ClusterSpec:
    return ClusterSpec.model_validate_json(json.dumps(yaml_text.load(text)))


def test_a_removed_gate_with_its_default_value_is_dropped() -> None:
    upgraded = feature_gates.drop_obsolete(spec(TEXT), "v1.37.3")
    assert upgraded.feature_gates == {"NodeSwap": True}
    assert (upgraded.scheduler.feature_gates, upgraded.kubelet["featureGates"]) == ({}, {})
    assert upgraded.kubelet["maxPods"] == 60
    assert all_rules.check(upgraded) == []


def test_a_removed_gate_with_a_non_default_value_is_kept_so_that_it_is_reported() -> None:
    upgraded = feature_gates.drop_obsolete(
        spec(TEXT.replace("GangScheduling: false", "GangScheduling: true")), "v1.37.3"
    )
    assert upgraded.feature_gates == {"NodeSwap": True, "GangScheduling": True}


def test_a_spec_without_removed_gates_changes_only_its_version() -> None:
    before = spec("kubernetesVersion: v1.36.8\nkubelet: {maxPods: 60}")
    assert feature_gates.drop_obsolete(before, "v1.37.3") == before.model_copy(
        update={"kubernetes_version": "v1.37.3"}
    )
