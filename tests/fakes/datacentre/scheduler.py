"""Places pods on Nodes, or says why none fits."""

from __future__ import annotations

import collections
from typing import Any

from tests.fakes.datacentre import pods
from tests.fakes.datacentre.store import Store, name_of

_REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"


def schedule(store: Store, hazards: pods.Hazards, now: float) -> None:
    for pod in store.list("pods"):
        is_known = "ownerReferences" in pod["metadata"] or pods.is_application(pod)
        if pod["spec"].get("nodeName") or not is_known:
            continue
        obstacles = {name_of(node): _obstacle(store, hazards, pod, node) for node in store.list("nodes")}
        names, missing = [name for name in obstacles if not obstacles[name]], _missing_claim(store, pod)
        if names and not missing:
            spec = {**pod["spec"], "nodeName": _emptiest(store, pod, names)}
            store.put("pods", {**pod, "spec": spec, "status": {"phase": "Pending"}})
            continue
        counts = collections.Counter(obstacles.values())
        reasons = missing or ", ".join(sorted(f"{count} {text}" for text, count in counts.items()))
        message = f"0/{len(obstacles)} nodes are available: {reasons}."
        condition = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": message}
        store.put("pods", {**pod, "status": {"phase": "Pending", "conditions": [condition]}})
        if pods.is_application(pod):
            pods.record_event(store, pod, "FailedScheduling", message, now)


def fits(spec: Any, node: Any) -> bool:
    """Return whether a DaemonSet with this pod spec runs on the Node."""
    return _tolerates(spec, node) and _wants(spec, node)


def _obstacle(store: Store, hazards: pods.Hazards, pod: Any, node: Any) -> str:
    spec, name = pod["spec"], name_of(node)
    if node["spec"].get("unschedulable"):
        return "node(s) were unschedulable"
    if not pods.is_ready(node) or not _tolerates(spec, node):
        return "node(s) had untolerated taint(s)"
    if not _wants(spec, node):
        return "node(s) didn't match Pod's node affinity/selector"
    if not pods.is_application(pod):
        return ""
    present = [each for each in store.list("pods") if each["spec"].get("nodeName") == name]
    if name in hazards.room and sum(map(pods.is_application, present)) >= hazards.room[name]:
        return "Insufficient cpu"
    claims = filter(None, _claims(store, pod).values())
    volumes = filter(
        None, (store.get("persistentvolumes", each["spec"].get("volumeName")) for each in claims)
    )
    if not all(_matches(each["spec"].get("nodeAffinity", {}).get("required"), node) for each in volumes):
        return "node(s) didn't match PersistentVolume's node affinity"
    for term in spec.get("affinity", {}).get("podAntiAffinity", {}).get(_REQUIRED, ()):
        if any(
            each in present
            for each in pods.selected(store, pod["metadata"]["namespace"], term["labelSelector"])
        ):
            return "node(s) didn't match pod anti-affinity rules"
    return ""


def _tolerates(spec: Any, node: Any) -> bool:
    tolerated = {each.get("key") for each in spec.get("tolerations", ())}
    taints = {
        each["key"] for each in node["spec"].get("taints") or () if each.get("effect") != "PreferNoSchedule"
    }
    return None in tolerated or taints <= tolerated


def _wants(spec: Any, node: Any) -> bool:
    has_labels = spec.get("nodeSelector", {}).items() <= node["metadata"]["labels"].items()
    return has_labels and _matches(spec.get("affinity", {}).get("nodeAffinity", {}).get(_REQUIRED), node)


def _matches(required: Any, node: Any) -> bool:
    return not required or any(
        pods.selects(term, pods.labels_of(node)) for term in required["nodeSelectorTerms"]
    )


def _claims(store: Store, pod: Any) -> dict[str, Any]:
    sources = filter(None, (each.get("persistentVolumeClaim") for each in pod["spec"].get("volumes", ())))
    names = (each["claimName"] for each in sources if pods.is_application(pod))
    return {
        each: store.get("persistentvolumeclaims", f"{pod['metadata']['namespace']}/{each}") for each in names
    }


def _missing_claim(store: Store, pod: Any) -> str:
    missing = (name for name, claim in _claims(store, pod).items() if not claim)
    return next((f'persistentvolumeclaim "{name}" not found' for name in missing), "")


def _emptiest(store: Store, pod: Any, nodes: list[str]) -> str:
    owners = pod["metadata"].get("ownerReferences")
    siblings = (each for each in store.list("pods") if each["metadata"].get("ownerReferences") == owners)
    return min(nodes, key=[each["spec"].get("nodeName") for each in siblings].count)
