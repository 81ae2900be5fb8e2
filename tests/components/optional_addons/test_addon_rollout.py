"""The rollout of an addon's workload is judged by its new pods, not by old ones that still run."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.components.optional_addons.health_check import AddonWorks
from kubeboot.config.addons import Question
from kubeboot.kube.records.addon_records import ObjectKey
from tests.fakes.api import FakeApi

QUESTION = Question(ask="Does it answer?", path="/answer")


def problem(kind: str, status: dict[str, int | str], *others: dict[str, Any], **spec: Any) -> str | None:
    """Return the problem reported for a workload whose controller has updated its status."""
    meta = {"name": "web", "namespace": "mine", "generation": 2}
    workload = {"apiVersion": "apps/v1", "kind": kind, "metadata": meta, "spec": spec}
    api = FakeApi({**workload, "status": {"observedGeneration": 2, **status}}, *others)
    api.answers["/answer"] = {"items": []}
    return AddonWorks("mine", QUESTION, (ObjectKey("apps/v1", kind, "web", "mine"),)).problem(api)


def test_a_powered_off_machine_needs_no_pod() -> None:
    silent = {"conditions": [{"type": "Ready", "status": "Unknown"}]}
    node = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "worker-1"}, "status": silent}
    counts = {"desiredNumberScheduled": 3, "updatedNumberScheduled": 3, "numberAvailable": 2}
    assert problem("DaemonSet", counts) == "DaemonSet mine/web: 2 of 3 pods are available"
    assert problem("DaemonSet", counts, node) is None


@pytest.mark.parametrize(
    ("kind", "status", "spec", "words"),
    [
        ("Deployment", {"replicas": 1, "updatedReplicas": 1, "availableReplicas": 1}, {"replicas": 1}, ""),
        (
            "Deployment",
            {"replicas": 2, "updatedReplicas": 1, "availableReplicas": 1},
            {"replicas": 1},
            "Deployment mine/web: 1 old pods are still running",
        ),
        (
            "Deployment",
            {"replicas": 2, "updatedReplicas": 1, "availableReplicas": 2},
            {"replicas": 2},
            "1 of 2",
        ),
        (
            "Deployment",
            {"replicas": 2, "updatedReplicas": 2, "availableReplicas": 1},
            {"replicas": 2},
            "1 of 2",
        ),
        ("Deployment", {}, {"replicas": 0}, ""),
        (
            "DaemonSet",
            {"desiredNumberScheduled": 3, "updatedNumberScheduled": 2, "numberAvailable": 3},
            {},
            "2 of 3",
        ),
        (
            "StatefulSet",
            {"replicas": 3, "updatedReplicas": 1, "availableReplicas": 3, "currentRevision": "a"},
            {"replicas": 3},
            "1 of 3",
        ),
        (
            "StatefulSet",
            {"replicas": 3, "updatedReplicas": 1, "availableReplicas": 3},
            {"replicas": 3, "updateStrategy": {"rollingUpdate": {"partition": 2}}},
            "",
        ),
    ],
)
def test_a_rollout_is_complete_by_the_same_rules_as_in_kubectl(
    kind: str, status: dict[str, int | str], spec: dict[str, Any], words: str
) -> None:
    """The rules are those of `kubectl rollout status` (polymorphichelpers/rollout_status.go)."""
    found = problem(kind, status, **spec)
    assert words in (found or "") and bool(words) == (found is not None)
