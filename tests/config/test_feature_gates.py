"""Feature gates of a cluster that gets another version."""

from __future__ import annotations

import json

from kubeboot import render
from kubeboot.config.rules import all_rules, feature_gates
from kubeboot.config.spec import ClusterSpec

TEXT = """
kubernetesVersion: v1.36.8
featureGates: {SidecarContainers: true, GangScheduling: false, NodeSwap: true}
scheduler: {featureGates: {SchedulerQueueingHints: true}}
kubelet: {maxPods: 60, featureGates: {SidecarContainers: true}}
"""


def spec(text: str) -> ClusterSpec:
    return ClusterSpec.model_validate_json(json.dumps(render.load(text)))


def test_a_gate_that_is_gone_and_had_its_default_needs_no_word() -> None:
    upgraded = feature_gates.drop_obsolete(spec(TEXT), "v1.37.3")
    assert upgraded.feature_gates == {"NodeSwap": True}
    assert (upgraded.scheduler.feature_gates, upgraded.kubelet["featureGates"]) == ({}, {})
    assert upgraded.kubelet["maxPods"] == 60
    assert all_rules.check(upgraded) == []


def test_a_gate_that_is_gone_and_was_chosen_stays_to_be_found() -> None:
    upgraded = feature_gates.drop_obsolete(
        spec(TEXT.replace("GangScheduling: false", "GangScheduling: true")), "v1.37.3"
    )
    assert upgraded.feature_gates == {"NodeSwap": True, "GangScheduling": True}


def test_a_spec_without_such_gates_changes_its_version_alone() -> None:
    before = spec("kubernetesVersion: v1.36.8\nkubelet: {maxPods: 60}")
    assert feature_gates.drop_obsolete(before, "v1.37.3") == before.model_copy(
        update={"kubernetes_version": "v1.37.3"}
    )
