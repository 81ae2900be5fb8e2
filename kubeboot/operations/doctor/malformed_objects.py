"""Names the objects with a value that the API server has accepted, and that the other checks ignore."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping

from kubeboot.base import clocks
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects import cluster, object_status
from kubeboot.kube.objects.names import shortened
from kubeboot.operations.doctor import network
from kubeboot.pki import addresses
from kubeboot.preflight.model import Finding

_TIMES = (
    "startTime", "startedAt", "finishedAt", "lastHeartbeatTime", "lastTransitionTime",
    "lastTimestamp", "eventTime", "lastObservedTime",
)  # fmt: skip
_HINT = (
    "no working kubelet writes such a value; check the clock of the machine that has written it, and who has "
    "access to that machine"
)


def findings(kind: str, flaws: Iterable[str]) -> Iterator[Finding]:
    """Yield one finding for all flaws of a kind, because a worker can create any number of objects."""
    if found := sorted(set(filter(None, flaws))):
        message = f"these values are malformed, and are ignored: {shortened(found, 3)}"
        yield Finding(f"Malformed-{kind}", message, _HINT, "warning")


def flaw(kind: str, obj: Object) -> str:
    """Describe the first malformed value of a Node, Pod or Event, or return ""."""
    for field in _FIELDS[kind](obj):
        meta = obj["metadata"]
        return f"{field} of {kind} {'/'.join(filter(None, (meta.get('namespace'), meta['name'])))}"
    return ""


def _times(*parts: Object | None) -> Iterator[str]:
    for part in filter(None, parts):
        yield from (key for key in _TIMES if part.get(key) and clocks.parse(part[key]) is None)


def _of_node(node: Object) -> Iterator[str]:
    yield from _times(*object_status.conditions(node))
    if not all(map(addresses.is_ip, cluster.node_addresses(node))):
        yield "status.addresses"
    if network.announced_mac(node) is None:
        yield network.VTEP


def _of_pod(pod: Object) -> Iterator[str]:
    status = pod.get("status") or {}
    containers = (*(status.get("initContainerStatuses") or ()), *(status.get("containerStatuses") or ()))
    states = (each.get(key) or {} for each in containers for key in ("state", "lastState"))
    yield from _times(status, *(detail for state in states for detail in state.values()))
    if status.get("podIP") and status["podIP"] not in object_status.pod_addresses(pod):
        yield "podIP"


def _of_event(event: Object) -> Iterator[str]:
    yield from _times(event, event.get("series"))
    about = event.get("involvedObject") or {}
    is_namespaced = event.get("reason") == "FailedCreate" or about.get("kind") == "Pod"
    if is_namespaced and not all(map(about.get, ("kind", "namespace", "name"))):
        yield "involvedObject"


_FIELDS: Mapping[str, Callable[[Object], Iterator[str]]] = {
    "Node": _of_node,
    "Pod": _of_pod,
    "Event": _of_event,
}
