"""Checks that the cluster can recreate the pods that an upgrade evicts, by creating copies in a dry run.

An admission webhook may not respond even though its pods are Ready, or may deny a pod that it once admitted.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from kubeboot.kube.clients.api import ApiAccessDenied, ApiError, ApiView, Object
from kubeboot.kube.objects.selectors import selects_labels
from kubeboot.preflight.model import Finding
from kubeboot.preflight.upgrade_context import PodState, UpgradeContext

KINDS = ("ValidatingWebhookConfiguration", "MutatingWebhookConfiguration")
_FAILED = re.compile(r'failed calling webhook "([^"]+)": (.*)', re.DOTALL)
_DENIED = re.compile(r'admission webhook "([^"]+)" denied the request:? ?(.*)', re.DOTALL)
_AT_ONCE = 8


@dataclasses.dataclass(frozen=True)
class _Refusal:
    """The reason why a pod cannot be created. `is_down` means that the webhook does not respond."""

    webhook: str
    reason: str
    pod: str
    is_down: bool


def webhooks(context: UpgradeContext) -> Iterator[Finding]:
    """Check for webhooks that reject the new pods, or that will do so while their only pod is evicted."""
    required = list(_required_webhooks(context.api))
    yield from _refused_pods(context, required)
    for configuration, webhook in required:
        service = (webhook.get("clientConfig") or {}).get("service")
        if service and context.drained and context.backends[f"{service['namespace']}/{service['name']}"] == 1:
            yield Finding(
                "SingleWebhook",
                f"webhook {webhook['name']} of {configuration} has only one ready pod, so API requests that"
                " need the webhook are rejected while that pod is rescheduled",
                "run the webhook with two replicas", "warning",
            )  # fmt: skip


def _required_webhooks(api: ApiView) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield each webhook with the failure policy Fail, together with the name of its configuration."""
    for kind in KINDS:
        for configuration in api.list("admissionregistration.k8s.io/v1", kind):
            for webhook in configuration.get("webhooks") or ():
                if webhook.get("failurePolicy", "Fail") == "Fail":
                    yield configuration["metadata"]["name"], webhook


def _refused_pods(
    context: UpgradeContext, required: Sequence[tuple[str, Mapping[str, Any]]]
) -> Iterator[Finding]:
    concerned = [webhook for _, webhook in required if _sees_new_pods(webhook)]
    if not concerned:
        return
    labels = dict(context.api.list("v1", "Namespace", keep=_read_namespace))
    samples = {pod.full_name: pod for each in concerned if (pod := _sample(each, context.pods, labels))}
    with ThreadPoolExecutor(_AT_ONCE, thread_name_prefix="admission") as pool:
        answers = pool.map(lambda pod: _try_copy(context.api, pod), samples.values())
        refusals = {refusal.webhook: refusal for refusal in answers if refusal}
    configurations = {webhook["name"]: configuration for configuration, webhook in required}
    for refusal in refusals.values():
        where = f"webhook {refusal.webhook} of {configurations.get(refusal.webhook, 'the cluster')}"
        if refusal.is_down:
            yield Finding(
                "WebhookDown",
                f"{where} does not respond, so pods such as {refusal.pod} cannot be created: "
                f"{refusal.reason}",
                "start the webhook's pods, or delete the webhook configuration",
            )
        else:
            yield Finding(
                "PodDenied",
                f"{where} will deny the pod {refusal.pod} when the pod is recreated: {refusal.reason}",
                "change the pod, or the webhook's rules",
            )


def _sees_new_pods(webhook: Mapping[str, Any]) -> bool:
    """Return whether one of the webhook's rules matches the creation of pods."""
    return any(
        {"", "*"} & set(rule.get("apiGroups") or ())
        and {"pods", "*", "*/*"} & set(rule.get("resources") or ())
        and {"CREATE", "*"} & set(rule.get("operations") or ())
        for rule in webhook.get("rules") or ()
    )


def _read_namespace(namespace: Object) -> tuple[str, Mapping[str, str]]:
    return namespace["metadata"]["name"], dict(namespace["metadata"].get("labels") or {})


def _sample(
    webhook: Mapping[str, Any], pods: Iterable[PodState], labels: Mapping[str, Mapping[str, str]]
) -> PodState | None:
    """Return the first pod that matches the webhook's selectors."""
    namespaces, objects = webhook.get("namespaceSelector") or {}, webhook.get("objectSelector") or {}
    return next(
        (
            pod
            for pod in pods
            if selects_labels(objects, pod.labels)
            and selects_labels(namespaces, labels.get(pod.namespace, {}))
        ),
        None,
    )


def _try_copy(api: ApiView, pod: PodState) -> _Refusal | None:
    """Create a copy of the pod with a dry run.

    Errors that mention no webhook are irrelevant to the upgrade, such as a quota that the old pod still uses
    or a pod that has been deleted in the meantime.
    """
    live = api.get("v1", "Pod", pod.name, pod.namespace)
    try:
        if live is not None:
            api.dry_run(_copy(live))
    except (ApiError, ApiAccessDenied) as error:
        for pattern, is_down in ((_FAILED, True), (_DENIED, False)):
            if match := pattern.search(error.message):
                return _Refusal(match[1], match[2].strip() or "no reason given", pod.full_name, is_down)
    return None


def _copy(pod: Object) -> Object:
    """Return a copy of the pod that is not bound to a Node."""
    meta = pod["metadata"]
    kept = {
        name: meta[name] for name in ("namespace", "labels", "annotations", "ownerReferences") if name in meta
    }
    left = ("nodeName", "ephemeralContainers")
    spec = {name: value for name, value in pod["spec"].items() if name not in left}
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {**kept, "name": f"{meta['name'][:200].rstrip('.-')}-dry-run"},
        "spec": spec,
    }


CHECKS = (webhooks,)
