"""Pending and refused CertificateSigningRequests for kubelet serving certificates."""

from __future__ import annotations

import dataclasses
import datetime
from collections.abc import Collection

from kubeboot.base import clocks
from kubeboot.kube.clients.api import ApiView, Object

SIGNER = "kubernetes.io/kubelet-serving"
REFUSED = "kubeboot.io/refused"
"""The annotation with which the approver on a control plane says why it does not approve a request."""
_USER_PREFIX = "system:node:"
_LONGEST = 300


@dataclasses.dataclass(frozen=True)
class ServingRequest:
    """The newest request of a kubelet. `refusal` says why it was refused, and is empty if it is pending."""

    node: str
    name: str
    created: datetime.datetime | None = None
    refusal: str = ""


def read(api: ApiView, nodes: Collection[str]) -> tuple[ServingRequest, ...]:
    """Return the newest request of each of these Nodes, unless its certificate is there."""
    requests = api.list("certificates.k8s.io/v1", "CertificateSigningRequest")
    newest: dict[str, Object] = {}
    for request in sorted(requests, key=_created):
        spec = request.get("spec", {})
        node = str(spec.get("username", "")).removeprefix(_USER_PREFIX)
        if spec.get("signerName") == SIGNER and node in nodes:
            newest[node] = request
    return tuple(
        ServingRequest(node, request["metadata"]["name"], clocks.parse(_created(request)), _refusal(request))
        for node, request in sorted(newest.items())
        if not request.get("status", {}).get("certificate")
    )


def _created(request: Object) -> str:
    return str(request["metadata"].get("creationTimestamp") or "")


def _refusal(request: Object) -> str:
    """Whoever made the request could write this too, so it is shortened."""
    conditions = request.get("status", {}).get("conditions") or ()
    denials = (c for c in conditions if c.get("type") in ("Denied", "Failed"))
    denied = (str(c.get("message") or c.get("reason") or "denied") for c in denials)
    annotation = (request["metadata"].get("annotations") or {}).get(REFUSED, "")
    return next(denied, str(annotation))[:_LONGEST]
