"""Keeps the endpoints of Services while a kubelet of version 1.34 or earlier restarts.

Such a kubelet reports each container with a readiness probe as not ready until it has probed it, up to one
period later (kubernetes#100277). A Service with all of its pods on that machine would refuse connections
meanwhile, so publishNotReadyAddresses is set on the Service for that time.
"""

from __future__ import annotations

import dataclasses
from collections import defaultdict
from collections.abc import Collection, Mapping

from kubeboot.components.workloads.replicas import replica_of
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.objects.endpoint_slices import ready_endpoints
from kubeboot.kube.objects.names import full_name, shortened

MARK = "kubeboot.io/endpoints-held"
"""The label of such a Service, by which any later run finds it."""
_OWNER = "kubernetes.io/service-name"


def read_probed_pods(api: ApiView, nodes: Collection[str]) -> frozenset[str]:
    """Return the ready pods (namespace/name) with a readiness probe on these Nodes."""
    found = (api.list("v1", "Pod", fields=f"spec.nodeName={node}", keep=replica_of) for node in nodes)
    pods = (pod for listed in found for pod in listed if pod.is_ready and pod.is_probed)
    return frozenset(f"{pod.workload.namespace}/{pod.name}" for pod in pods)


@dataclasses.dataclass(frozen=True)
class ServicePods:
    """A Service (namespace/name) and its pods. `is_local`: each Node uses only its own pods."""

    name: str
    pods: frozenset[str]
    is_local: bool = False

    def depends_on(self, pods: Collection[str]) -> bool:
        """Return whether the Service refuses connections while the given pods are not ready."""
        return not self.pods.isdisjoint(pods) if self.is_local else self.pods.issubset(pods)


def read_services(api: ApiView) -> tuple[ServicePods, ...]:
    """Return the Services whose pods are all ready. Others would route to a pod that cannot respond."""
    pods: dict[str, set[str]] = defaultdict(set)
    unready: set[str] = set()
    for name, ready, is_complete in api.list("discovery.k8s.io/v1", "EndpointSlice", keep=_slice_pods):
        pods[name] |= ready
        unready |= set() if is_complete else {name}
    services = api.list("v1", "Service", keep=_locality)
    return tuple(
        ServicePods(name, frozenset(pods[name]), is_local)
        for name, is_local in services
        if is_local is not None and pods[name] and name not in unready
    )


def _slice_pods(endpoint_slice: Object) -> tuple[str, set[str], bool]:
    meta, ready = endpoint_slice["metadata"], ready_endpoints(endpoint_slice)
    namespace = meta["namespace"]
    pods = {f"{namespace}/{each['targetRef']['name']}" for each in ready if "targetRef" in each}
    is_complete = len(ready) == len(endpoint_slice.get("endpoints") or ())
    return f"{namespace}/{(meta.get('labels') or {}).get(_OWNER)}", pods, is_complete


def _locality(service: Object) -> tuple[str, bool | None]:
    """Return the Service's name and whether it is node-local, or None if it ignores pod readiness."""
    spec = service["spec"]
    if not spec.get("selector") or spec.get("publishNotReadyAddresses"):
        return full_name(service), None
    return full_name(service), "Local" in (
        spec.get("externalTrafficPolicy"),
        spec.get("internalTrafficPolicy"),
    )


class HoldEndpoints(Step):
    """Ensures that exactly these Services are labelled and publish addresses that are not ready."""

    services: frozenset[str]

    def check(self, view: View, values: Values) -> Check:
        changes = self._changes(view.api)
        verb = "keep the endpoints of" if self.services else "stop publishing not-ready addresses for"
        return Drift(f"{verb} {shortened(sorted(changes))}", "change") if changes else Ok()

    def apply(self, target: Target, values: Values) -> None:
        for service, is_held in self._changes(target.api).items():
            namespace, _, name = service.partition("/")
            patch = {
                "metadata": {"labels": {MARK: "true" if is_held else None}},
                "spec": {"publishNotReadyAddresses": is_held or None},
            }
            target.api.patch_merge("v1", "Service", name, patch, namespace)

    def _changes(self, api: ApiView) -> Mapping[str, bool]:
        held = read_held(api)
        return {name: name in self.services for name in held ^ self.services}


def read_held(api: ApiView) -> frozenset[str]:
    """Return the Services that a run has labelled."""
    return frozenset(api.list("v1", "Service", labels=MARK, keep=full_name))
