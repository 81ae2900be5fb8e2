"""Admission webhooks are checked by creating pods with a dry run, not by the state of the webhook's pods."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.kube.clients.api import ApiError, Object
from kubeboot.preflight import admission
from kubeboot.preflight.model import Finding
from tests.fakes.api import FakeApi
from tests.preflight.cluster import context, node, pod
from tests.preflight.test_evictions import backends

DOWN = (
    'the API server says: Internal error occurred: failed calling webhook "images.example.org": failed to '
    "call webhook: Post https://web.default.svc:443/check?timeout=2s: tls: first record does not look like "
    "a TLS handshake (500)"
)
DENIED = (
    'the API server says: admission webhook "images.example.org" denied the request: no latest images (403)'
)
CHECKED = {"matchLabels": {"checked": "yes"}}
QUOTA = "the API server says: pods is forbidden: exceeded quota: pods (403)"


class _Api(FakeApi):
    """A fake API server that refuses new pods with the given message."""

    def __init__(self, refusal: str = "") -> None:
        super().__init__()
        self.refusal = refusal
        self.tried: list[Object] = []

    def dry_run(self, obj: Object) -> Object:
        self.tried.append(obj)
        if self.refusal:
            raise ApiError(self.refusal, status=500)
        return super().dry_run(obj)


def webhook(resource: str = "pods", **fields: Any) -> Any:
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": [resource]}
    client = {"service": {"namespace": "default", "name": "web"}}
    hook = {"name": "images.example.org", "clientConfig": client, "rules": [rule], **fields}
    return {"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
            "metadata": {"name": "images"}, "webhooks": [hook]}  # fmt: skip


def namespace(name: str, **labels: str) -> Any:
    return {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}}


def findings(api: _Api, *objects: Any, **changed: Any) -> list[Finding]:
    return list(admission.webhooks(context(namespace("default"), *objects, api=api, **changed)))


@pytest.mark.parametrize(
    ("refusal", "name", "words"),
    [
        (DOWN, "WebhookDown", "webhook images.example.org of images does not respond"),
        (DENIED, "PodDenied", "will deny the pod default/a when the pod is recreated: no latest images"),
    ],
)
def test_a_webhook_that_refuses_a_copy_of_a_pod_is_named(refusal: str, name: str, words: str) -> None:
    """The webhook's own pods are Ready."""
    (finding,) = findings(_Api(refusal), pod("a"), webhook(), backends(2))
    assert (finding.name, finding.level) == (name, "error")
    assert words in finding.message


def test_a_webhook_without_ready_pods_is_no_problem_if_pods_can_be_created() -> None:
    assert findings(_Api(), pod("a"), webhook()) == []


def test_an_exceeded_quota_is_not_reported_as_a_webhook_problem() -> None:
    assert findings(_Api(QUOTA), pod("a"), webhook(), backends(2)) == []


def test_the_dry_run_copy_is_a_new_pod_without_a_node_name() -> None:
    api = _Api()
    findings(api, pod("a", containers=[{"name": "main", "image": "httpd"}]), webhook())
    (copy,) = api.tried
    assert copy["metadata"]["name"] == "a-dry-run" and copy["metadata"]["labels"] == {"app": "web"}
    assert copy["spec"] == {"containers": [{"name": "main", "image": "httpd"}]}
    assert not {"uid", "resourceVersion"} & set(copy["metadata"])


@pytest.mark.parametrize(
    ("objects", "tried"),
    [
        ((webhook("services"),), 0),
        ((webhook(failurePolicy="Ignore"),), 0),
        ((webhook(namespaceSelector=CHECKED),), 0),
        ((webhook(namespaceSelector=CHECKED), namespace("default", checked="yes")), 1),
        ((webhook(objectSelector={"matchLabels": {"app": "api"}}),), 0),
        ((webhook("*"),), 1),
    ],
)  # fmt: skip
def test_only_pods_that_match_a_webhook_are_tried(objects: tuple[Any, ...], tried: int) -> None:
    api = _Api()
    findings(api, pod("a"), pod("b"), *objects)
    assert len(api.tried) == tried


def test_system_pods_are_checked_for_a_patch_upgrade_too() -> None:
    proxy = pod("kube-proxy-x", owner="DaemonSet", namespace="kube-system")
    patch = {"source": "v1.36.4", "target": "v1.36.8"}
    (finding,) = findings(_Api(DOWN), namespace("kube-system"), proxy, webhook(), **patch)
    assert "kube-system/kube-proxy-x" in finding.message


def test_a_webhook_with_one_replica_gives_a_warning_if_its_pod_will_be_evicted() -> None:
    api = _Api()
    (finding,) = findings(api, pod("a"), webhook(), backends(1))
    assert (finding.name, finding.level) == ("SingleWebhook", "warning")
    new = (node("cp-1", version="v1.37.3"), node("w-1", version="v1.37.3"))
    assert findings(_Api(), *new, pod("a"), webhook(), backends(1)) == []
