"""Finds required admission webhooks that the API server cannot call, also before a workload notices."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from kubeboot.base import unknown
from kubeboot.base.quoting import arg
from kubeboot.components.workloads.replicas import Replica
from kubeboot.engine import known_causes
from kubeboot.kube.clients.api import ApiAccessDenied, ApiError, Object
from kubeboot.kube.objects.selectors import selects, selects_labels
from kubeboot.operations.doctor.waiting_objects import Refusal, Survey
from kubeboot.preflight.model import Finding
from kubeboot.preflight.upgrade_context import read_slice

_Webhook = Mapping[str, Any]
_WORKLOADS = {
    "": ("pods",),
    "apps": ("deployments", "replicasets", "statefulsets", "daemonsets"),
    "batch": ("jobs",),
}


def unreachable(survey: Survey, refusals: Sequence[Refusal]) -> Iterator[Finding]:
    """Yield one finding for each configuration. It is an error if the webhook keeps pods from existing."""
    for configuration in (each for each in survey.configurations if not survey.is_young(each)):
        required = (w for w in configuration.get("webhooks") or () if w.get("failurePolicy") != "Ignore")
        found = filter(None, (_examine(survey, configuration, each, refusals) for each in required))
        yield from sorted(found, key=lambda each: each.level != "error")[:1]


def _examine(
    survey: Survey, configuration: Object, webhook: _Webhook, refusals: Sequence[Refusal]
) -> Finding | None:
    kind, name = configuration["kind"], configuration["metadata"]["name"]
    failed = f'failed calling webhook "{webhook["name"]}"'
    refused = [each for each in refusals if failed in each.message]
    service = (webhook.get("clientConfig") or {}).get("service")
    pods = _pods_of(survey, service) if service else []
    if any(pod.since > survey.young_since for pod in pods):
        return None
    is_served = any(pod.is_ready for pod in pods)
    if service and not is_served and (lack := _lack_of(survey, service["namespace"], service["name"])):
        problem = f"its Service {service['namespace']}/{service['name']} {lack}"
        repair = f"start the webhook's pods: kubectl -n {arg(service['namespace'])} get pods,services"
    elif refused and failed in (answer := _try_again(survey, refused[0])):
        problem = answer.partition(f"{failed}: ")[2]
        repair = f"{known_causes.of_webhook(answer).meaning}: kubectl describe {arg(kind.lower(), name)}"
    else:
        return None
    stops_pods = bool(refused) or _intercepts_workloads(survey, webhook)
    effect = "new pods are refused" if stops_pods else "the requests that it selects are refused"
    if refused:
        effect = f"no pod of {', '.join(str(each.workload) for each in refused)} can be created"
    return Finding(
        f"Webhook-{name}",
        f"the webhook {webhook['name']} of {kind} {name} cannot be called, so {effect}: {problem}",
        f"{repair}; if its application has been removed: kubectl delete {arg(kind.lower(), name)}",
        "error" if stops_pods else "warning",
    )


def _pods_of(survey: Survey, reference: Mapping[str, str]) -> list[Replica]:
    service = survey.services.get((reference["namespace"], reference["name"]))
    if service is None or not (selector := service["spec"].get("selector")):
        return []
    pods = (pod for pod in survey.pods if pod.namespace == reference["namespace"])
    return [pod for pod in pods if selector.items() <= pod.labels.items()]


def _lack_of(survey: Survey, namespace: str, name: str) -> str:
    service = survey.services.get((namespace, name))
    if service is None:
        return "does not exist"
    if service["spec"].get("type") == "ExternalName":
        return ""
    labels = f"kubernetes.io/service-name={name}"
    slices = survey.api.list("discovery.k8s.io/v1", "EndpointSlice", namespace, labels, keep=read_slice)
    return "" if any(ready for _, ready in slices) else "has no ready pod"


def _try_again(survey: Survey, refusal: Refusal) -> str:
    """Return why the pod is refused now. A controller's last attempt may be a quarter of an hour old."""
    meta = {**refusal.template.get("metadata", {}), "namespace": refusal.workload.namespace}
    pod = {**refusal.template, "apiVersion": "v1", "kind": "Pod", "metadata": {**meta, "name": "dry-run"}}
    result = unknown.attempt(lambda: survey.api.dry_run(pod), ApiError, ApiAccessDenied)
    return result.why if isinstance(result, unknown.Unknown) else ""


def _intercepts_workloads(survey: Survey, webhook: _Webhook) -> bool:
    """Return whether an ordinary new workload in one of the namespaces needs the webhook."""
    has_rule = any(
        {"*", "CREATE"} & {*rule.get("operations", ())}
        and {"*", group} & {*rule.get("apiGroups", ())}
        and {"*", "*/*", *resources} & {*rule.get("resources", ())}
        for rule in webhook.get("rules") or ()
        for group, resources in _WORKLOADS.items()
    )
    is_general = not webhook.get("matchConditions") and selects_labels(webhook.get("objectSelector", {}), {})
    namespaces = survey.api.list("v1", "Namespace") if has_rule and is_general else ()
    return any(selects(webhook.get("namespaceSelector", {}), each) for each in namespaces)
