"""Checks of aggregated APIs, and of namespaces whose deletion waits for such an API or for a finalizer."""

from __future__ import annotations

import datetime
from collections.abc import Iterable, Iterator

from kubeboot.base import clocks
from kubeboot.base.quoting import arg
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects.object_status import conditions
from kubeboot.operations.doctor.context import DoctorContext
from kubeboot.preflight.model import Finding

REGISTRATION = "apiregistration.k8s.io/v1"
_TERMINATION_GRACE = datetime.timedelta(minutes=2)
"""How long a namespace may be terminating before it is reported."""
_NORMAL = ("True", "Unknown")


def aggregated_apis(context: DoctorContext) -> Iterable[Finding]:
    """Report aggregated APIs whose server does not respond."""
    return unavailable_apis(context.list_objects("APIService", api_version=REGISTRATION))


def unavailable_apis(services: Iterable[Object]) -> Iterator[Finding]:
    """Yield a finding for each of these APIServices that is not available."""
    for service in services:
        found = [c for c in conditions(service) if c["type"] == "Available" and c["status"] not in _NORMAL]
        server = service["spec"].get("service")
        if found and server:
            name, where = service["metadata"]["name"], f"{server['namespace']}/{server['name']}"
            yield Finding(
                f"APIService-{name}",
                f"the API {name}, served by {where}, does not respond, so no namespace can be deleted:"
                f" {found[0].get('message', '')}",
                f"kubectl -n {arg(server['namespace'])} get pods -o wide; "
                f"if the server has been removed: kubectl delete apiservice {arg(name)}",
            )


def ending_namespaces(context: DoctorContext) -> Iterable[Finding]:
    """Report namespaces that are stuck in Terminating."""
    now = clocks.utc_now() - context.status.skew
    for namespace in context.list_objects("Namespace"):
        meta = namespace["metadata"]
        since = clocks.parse(meta.get("deletionTimestamp"))
        if not since or now - since < _TERMINATION_GRACE:
            continue
        if reasons := deletion_obstacles(namespace).values():
            yield Finding(
                f"Namespace-{meta['name']}",
                f"the namespace {meta['name']} is stuck in Terminating: {'; '.join(reasons)}",
                "start the controller that removes the remaining objects, or repair the unavailable API",
                "warning",
            )


def deletion_obstacles(namespace: Object) -> dict[str, str]:
    """Return the messages of the conditions that keep a namespace from being deleted, by their type."""
    return {each["type"]: each["message"] for each in conditions(namespace) if each["status"] == "True"}
