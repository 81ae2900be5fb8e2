"""The rollout of an addon's workload is judged by its new pods, not by old ones that still run."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.components.optional_addons import apply
from kubeboot.components.optional_addons.health_check import AddonWorks
from kubeboot.config.addons import Question
from kubeboot.engine.step import Drift, View
from kubeboot.engine.values import Values
from kubeboot.kube.records.addon_records import ObjectKey
from kubeboot.steps.objects import ensure_object
from tests.fakes.api import FakeApi
from tests.fakes.charts import a_deployment, an_object
from tests.fakes.host import FakeHost

QUESTION = Question(ask="Does it answer?", path="/answer")
ON_DELETE = {"updateStrategy": {"type": "OnDelete"}}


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


MANUAL = [
    ("StatefulSet", ON_DELETE, "`kubectl -n mine delete pod web-0`"),
    ("DaemonSet", ON_DELETE, "`kubectl -n mine delete pod web-0`"),
    ("StatefulSet", {"updateStrategy": {"rollingUpdate": {"partition": 5}}}, "lower the partition"),
    ("Deployment", {"paused": True}, "`kubectl -n mine rollout resume deployment/web`"),
]


@pytest.mark.parametrize(("kind", "spec"), [case[:2] for case in MANUAL])
def test_old_pods_are_healthy_if_no_rollout_will_replace_them(kind: str, spec: dict[str, Any]) -> None:
    counts = {"replicas": 1, "desiredNumberScheduled": 1}
    assert problem(kind, {**counts, "availableReplicas": 1, "numberAvailable": 1}, **spec) is None
    assert problem(kind, counts, **spec) == f"{kind} mine/web: 0 of 1 pods are available"


def test_a_deployment_that_is_created_paused_needs_no_pods() -> None:
    assert problem("Deployment", {}, paused=True) is None


@pytest.mark.parametrize(("kind", "spec", "advice"), MANUAL)
def test_a_changed_template_says_how_to_update_the_pods(kind: str, spec: dict[str, Any], advice: str) -> None:
    meta = {"namespace": "mine", "labels": {"app": "web"}}
    old, new = a_deployment()["spec"], a_deployment(args=["new"])["spec"]

    def warning(before: dict[str, Any], after: dict[str, Any]) -> str:
        api = FakeApi(an_object("v1", "Namespace", "mine"), an_object("v1", "Pod", "web-0", meta))
        api.apply(an_object("apps/v1", kind, "web", meta, spec=before))
        step = ensure_object(an_object("apps/v1", kind, "web", meta, spec=after), step=apply.STEPS[kind])
        check = step.check(View(FakeHost("cp-1"), api), Values())
        assert isinstance(check, Drift)
        return check.warning

    assert advice in warning(old | spec, new | spec)
    assert warning(old, new) == warning(old | spec, old | spec | {"minReadySeconds": 1}) == ""
