"""Which pods an upgrade tries in a dry run, and its warning of a webhook that has only one pod."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.preflight import admission
from kubeboot.preflight.model import Finding
from tests.preflight.cluster import context, edited, node, owned_by, pod
from tests.preflight.test_replacements import DOWN, Admitting

PATCH = {"source": "v1.36.4", "target": "v1.36.8"}


def backends(count: int) -> Any:
    meta = {"name": "web-1", "namespace": "default", "labels": {"kubernetes.io/service-name": "web"}}
    endpoints = [{"conditions": {"ready": True}}] * count
    return {"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": meta,
            "endpoints": endpoints}  # fmt: skip


def webhook(**fields: Any) -> Any:
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}
    client = {"service": {"namespace": "default", "name": "web"}}
    hook = {"name": "images.example.org", "clientConfig": client, "rules": [rule], **fields}
    return {"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
            "metadata": {"name": "images"}, "webhooks": [hook]}  # fmt: skip


def findings(api: Admitting, *objects: Any, **changed: Any) -> list[Finding]:
    made = context(*objects, api=api, **changed)
    return [finding for check in admission.CHECKS for finding in check(made)]


def test_a_webhook_that_fails_is_named_although_its_pods_are_ready() -> None:
    (finding,) = findings(Admitting(500, DOWN), pod("a"), webhook(), backends(2))
    assert (finding.name, finding.level) == ("WebhookDown", "error")
    assert "images.example.org" in finding.message


def test_a_webhook_without_ready_pods_is_no_problem_if_pods_can_be_created() -> None:
    assert findings(Admitting(), pod("a"), webhook()) == []


def test_only_system_pods_are_checked_for_a_patch_upgrade() -> None:
    owners = {"ownerReferences": [owned_by("DaemonSet", "kube-proxy")]}
    proxy = edited(pod("kube-proxy-x", namespace="kube-system"), metadata=owners)
    (finding,) = findings(Admitting(500, DOWN), proxy, pod("a"), webhook(), **PATCH)
    assert "DaemonSet kube-system/kube-proxy" in finding.message and "default/" not in finding.message


def test_an_evicted_pod_that_no_node_would_accept_again_is_refused() -> None:
    (finding,) = findings(Admitting(), pod("a", nodeSelector={"gpu": "yes"}))
    assert (finding.name, finding.level) == ("PodCannotStart", "error")
    assert "ReplicaSet default/x" in finding.message and "w-1 lacks the label gpu=yes" in finding.message


@pytest.mark.parametrize(
    ("objects", "expected"),
    [
        ((webhook(), backends(1)), [("SingleWebhook", "warning")]),
        ((webhook(), backends(2)), []),
        ((webhook(failurePolicy="Ignore"), backends(1)), []),
        ((webhook(), backends(1), node("cp-1", version="v1.37.3"), node("w-1", version="v1.37.3")), []),
    ],
)
def test_a_required_webhook_with_one_replica_gives_a_warning_if_pods_will_be_evicted(
    objects: tuple[Any, ...], expected: list[tuple[str, str]]
) -> None:
    assert [(each.name, each.level) for each in findings(Admitting(), pod("a"), *objects)] == expected
