"""Finds the users' objects that wait for a provider which the cluster lacks, and names the addon for it.

Without metrics-server, autoscalers wait; without gateway, Ingresses and Gateways; without cert-manager, their
certificates. `waiting_objects.py` has local-path and metallb. Nothing waits for the other addons.
"""

from __future__ import annotations

import functools
from collections.abc import Iterator, Mapping

from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects import object_status
from kubeboot.operations.doctor.waiting_objects import GATEWAY_API, Survey
from kubeboot.preflight.model import Finding

_ENABLE = "run `kubeboot addon enable {}`"
_METRICS = "metrics.k8s.io"
_METRICS_APIS = {
    "Resource": _METRICS,
    "ContainerResource": _METRICS,
    "Pods": f"custom.{_METRICS}",
    "Object": f"custom.{_METRICS}",
    "External": f"external.{_METRICS}",
}
"""The API group that serves each type of an autoscaler's metrics."""
_CONTOUR = "contour"
_CERT_MANAGER = "cert-manager.io"


def _finding(prefix: str, obj: Object, problem: str, hint: str) -> Finding:
    name = f"{obj['metadata']['namespace']}/{obj['metadata']['name']}"
    return Finding(f"{prefix}-{name}", f"the {obj['kind']} {name} {problem}", hint, "warning")


def _annotations(obj: Object) -> Mapping[str, str]:
    return obj["metadata"].get("annotations") or {}


def autoscalers(survey: Survey) -> Iterator[Finding]:
    """Report autoscalers whose metrics nothing serves. An unavailable APIService has its own finding."""
    scalers = list(survey.settled(survey.autoscalers))
    services = survey.api.list("apiregistration.k8s.io/v1", "APIService") if scalers else ()
    served = {each["metadata"]["name"].partition(".")[2] for each in services}
    for scaler in scalers:
        types = [each.get("type") for each in scaler["spec"].get("metrics") or ()] or ["Resource"]
        missing = sorted({_METRICS_APIS[each] for each in types if each in _METRICS_APIS} - served)
        if missing:
            hints = (
                _ENABLE.format("metrics-server")
                if group == _METRICS
                else f"install an adapter that serves {group}, such as prometheus-adapter or KEDA"
                for group in missing
            )
            problem = f"cannot scale, because nothing serves the metrics API {' or '.join(missing)}"
            yield _finding("Autoscaler", scaler, problem, ", and ".join(hints))
        elif "missing request for" in (object_status.condition_message(scaler, "ScalingActive") or ""):
            problem = "cannot scale, because a container has no request for the resource that it measures"
            yield _finding(
                "Autoscaler", scaler, problem, "set resources.requests in each container of its pods"
            )


def routes_without_class(survey: Survey) -> Iterator[Finding]:
    """Report Ingresses and Gateways that have no address, and whose class does not exist."""

    @functools.cache
    def classes(version: str, kind: str) -> list[str]:
        return sorted(each["metadata"]["name"] for each in survey.api.list(version, f"{kind}Class"))

    for obj in survey.settled((*survey.ingresses, *survey.gateways)):
        status, kind = obj.get("status") or {}, obj["kind"]
        if status.get("addresses") or (status.get("loadBalancer") or {}).get("ingress"):
            continue
        field = "gatewayClassName" if obj["apiVersion"] == GATEWAY_API else "ingressClassName"
        wanted = obj["spec"].get(field) or _annotations(obj).get("kubernetes.io/ingress.class")
        existing = classes(obj["apiVersion"], kind)
        if wanted in existing or (existing and not wanted):
            continue
        hint = _ENABLE.format("gateway")
        if wanted and wanted != _CONTOUR:
            others = " or ".join(existing) or f"{_CONTOUR}, and {hint}"
            hint = f"install the controller of that class, or set its {field} to {others}"
        lack = f"the {kind}Class {wanted} does not exist" if wanted else f"there is no {kind}Class"
        yield _finding("NoController", obj, f"is not served, because {lack}", hint)


def routes_without_issuer(survey: Survey) -> Iterator[Finding]:
    """Report Ingresses and Gateways that ask for a certificate from an issuer which does not exist."""

    @functools.cache
    def issuers(kind: str) -> set[tuple[str | None, str]]:
        listed = survey.api.list(f"{_CERT_MANAGER}/v1", kind)
        return {(each["metadata"].get("namespace"), each["metadata"]["name"]) for each in listed}

    for obj in survey.settled((*survey.ingresses, *survey.gateways)):
        notes = _annotations(obj)
        name = notes.get(f"{_CERT_MANAGER}/cluster-issuer") or notes.get(f"{_CERT_MANAGER}/issuer")
        is_global = f"{_CERT_MANAGER}/cluster-issuer" in notes
        kind = notes.get(f"{_CERT_MANAGER}/issuer-kind") or ("ClusterIssuer" if is_global else "Issuer")
        if not name or notes.get(f"{_CERT_MANAGER}/issuer-group", _CERT_MANAGER) != _CERT_MANAGER:
            continue
        namespace = None if kind == "ClusterIssuer" else obj["metadata"]["namespace"]
        if kind not in ("Issuer", "ClusterIssuer") or (namespace, name) in issuers(kind):
            continue
        if existing := sorted(each for _, each in issuers("ClusterIssuer")):
            hint = f"create that issuer, or name one of these ClusterIssuers: {', '.join(existing)}"
        else:
            hint = f"{_ENABLE.format('cert-manager')}, and create that issuer unless the addon has it"
        problem = f"gets no certificate, because the {kind} {name} does not exist"
        yield _finding("NoIssuer", obj, problem, hint)
