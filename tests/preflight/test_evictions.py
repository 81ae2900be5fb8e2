"""Pods that an upgrade evicts: PodDisruptionBudgets as the API server applies them, and eviction risks."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.preflight import evictions
from kubeboot.preflight.model import Finding
from tests.preflight.cluster import context, controller, edited, node, owned_by, pod


def budget(allowed: int, name: str = "web", policy: str = "", app: str = "web", **status: Any) -> Any:
    spec = {"selector": {"matchLabels": {"app": app}}}
    spec |= {"unhealthyPodEvictionPolicy": policy} if policy else {}
    counts = {"expectedPods": 2, "disruptionsAllowed": allowed, "currentHealthy": 2, "desiredHealthy": 2}
    meta = {"name": name, "namespace": "default"}
    return {"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": meta, "spec": spec,
            "status": {**counts, **status}}  # fmt: skip


def findings(*objects: Any, **changed: Any) -> list[Finding]:
    made = context(*objects, **changed)
    return [finding for check in evictions.CHECKS for finding in check(made)]


CRASHING = {"currentHealthy": 0, "desiredHealthy": 1}


def without_controller(owner: str) -> Any:
    return edited(pod("a"), metadata={"ownerReferences": [{**owned_by(owner), "controller": False}]})


@pytest.mark.parametrize(
    ("objects", "expected"),
    [
        ((pod("a"), budget(1)), {}),
        ((pod("a"), budget(0)), {"BlockedBudget": "error"}),
        ((pod("a"), budget(0, app="api")), {}),
        ((pod("a", ready=False), budget(0, **CRASHING)), {"BlockedBudget": "error"}),
        ((pod("a", ready=False), budget(0, policy="AlwaysAllow", **CRASHING)), {}),
        ((pod("a"), pod("b", ready=False), budget(0, policy="AlwaysAllow", **CRASHING)),
         {"BlockedBudget": "error"}),
        ((pod("a", ready=False), budget(0, currentHealthy=2, desiredHealthy=2)), {}),
        ((pod("a"), budget(1), budget(1, "all")), {"SeveralBudgets": "error"}),
        ((pod("a"), budget(1), budget(0, "all", **CRASHING)), {"SeveralBudgets": "error"}),
        ((pod("a"), budget(0, expectedPods=0)), {"BlockedBudget": "error"}),
        ((pod("a", owner=""),), {"UnmanagedPods": "error"}),
        ((without_controller("ConfigMap"),), {"UnmanagedPods": "error"}),
        ((without_controller("Node"),), {}),
        ((pod("a", terminationGracePeriodSeconds=3600),), {"SlowPods": "warning"}),
        ((pod("a", volumes=[{"name": "x", "emptyDir": {}}]),), {"LocalData": "warning"}),
    ],
)  # fmt: skip
def test_blocked_and_disruptive_evictions_are_reported(
    objects: tuple[Any, ...], expected: dict[str, str]
) -> None:
    assert {finding.name: finding.level for finding in findings(*objects)} == expected


def test_the_pods_and_both_of_their_budgets_are_named() -> None:
    (finding,) = findings(pod("a"), pod("b"), budget(1), budget(1, "all"))
    assert "default/a (all and web), default/b (all and web)" in finding.message


@pytest.mark.parametrize(
    ("status", "reason"),
    [
        ({}, "it requires all 2 pods to be healthy"),
        ({"currentHealthy": 0, "desiredHealthy": 1}, "0 of 1 required pods are healthy"),
        (
            {"conditions": [{"reason": "SyncFailed", "message": "no scale"}]},
            "it is not in effect yet: no scale",
        ),
    ],
)
def test_the_finding_explains_why_a_budget_allows_no_disruption(status: dict[str, Any], reason: str) -> None:
    (finding,) = findings(pod("a"), budget(0, **status))
    assert reason in finding.message


def test_pods_that_are_not_evicted_cause_no_findings() -> None:
    stays = (pod("a", owner=""), budget(0))
    assert findings(*stays, machines=frozenset()) == []
    new = (node("cp-1", version="v1.37.3"), node("w-1", version="v1.37.3"))
    assert findings(*stays, *new) == []


def test_budgets_are_compared_only_with_the_pods_of_their_namespace(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    compared: list[object] = []
    monkeypatch.setattr(evictions, "selects_labels", lambda selector, labels: bool(compared.append(labels)))
    far = [{**budget(0, f"b-{n}"), "metadata": {"name": f"b-{n}", "namespace": f"n-{n}"}} for n in range(50)]
    near = [pod(f"p-{n}", namespace=f"n-{n}") for n in range(50)]
    findings(*far, *near)
    assert len(compared) == 50


def test_a_warning_names_the_node_whose_pods_no_other_node_can_take() -> None:
    """The control plane's taint excludes the worker's pods, but the worker can take the control plane's."""
    tainted = node("cp-1", control_plane=True, taint="node-role.kubernetes.io/control-plane")
    (finding,) = findings(tainted, pod("a"))
    assert (finding.name, finding.level) == ("PodsStay", "warning")
    assert "the pods of w-1" in finding.message and "which Kubernetes does not support" in finding.message
    assert findings(tainted, pod("a"), node("w-2")) == []
    assert findings(tainted, pod("a"), target="v1.36.9") == []


def test_a_budget_must_allow_all_pods_that_cannot_leave_a_drained_node() -> None:
    pinned = [pod(name, nodeSelector={"gpu": "yes"}) for name in "ab"]
    assert findings(*pinned, budget(2)) == []
    (finding,) = findings(*pinned, budget(1))
    assert (finding.name, finding.level) == ("BlockedBudget", "error")
    assert "would block the drain of w-1" in finding.message


OPERATED = {"ownerReferences": [owned_by("Cluster")]}
OF_DEPLOYMENT = {
    "labels": {"pod-template-hash": "5d78"},
    "ownerReferences": [owned_by("ReplicaSet", "x-5d78")],
}
OSDS = [edited(pod(name, nodeSelector={"osd": "yes"}), metadata=OF_DEPLOYMENT) for name in "ab"]


@pytest.mark.parametrize(
    ("objects", "level"),
    [
        ((pod("a"), edited(budget(0), metadata=OPERATED)), "warning"),
        ((pod("a", owner="InstanceManager"), budget(0)), "warning"),
        ((*OSDS, edited(controller("Deployment"), metadata=OPERATED), budget(1)), "warning"),
        ((*OSDS, controller("Deployment"), budget(1)), "error"),
        ((pod("a"), edited(budget(0), metadata={"ownerReferences": [owned_by("Deployment")]})), "error"),
    ],
    ids=["of the budget", "of the pod", "of the workload", "none", "built in"],
)
def test_a_closed_budget_is_waited_for_only_if_a_custom_kind_is_an_owner(
    objects: tuple[Any, ...], level: str
) -> None:
    (finding,) = findings(*objects)
    assert (finding.name, finding.level) == ("BlockedBudget", level)
    if level == "warning":
        assert "--drain-timeout" in finding.hint and "--no-drain" not in finding.hint


def test_an_operators_pod_with_two_budgets_is_still_refused() -> None:
    found = findings(pod("a", owner="Cluster"), budget(1), budget(1, "all"))
    assert [(each.name, each.level) for each in found] == [("SeveralBudgets", "error")]
