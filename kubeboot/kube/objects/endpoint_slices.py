"""The endpoints of a Service."""

from __future__ import annotations

from kubeboot.kube.clients.api import Object


def ready_endpoints(endpoint_slice: Object) -> tuple[Object, ...]:
    """Return the ready endpoints of an EndpointSlice. An endpoint without the condition counts as ready."""
    endpoints = endpoint_slice.get("endpoints") or ()
    return tuple(each for each in endpoints if (each.get("conditions") or {}).get("ready", True))
