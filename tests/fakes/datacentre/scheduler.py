"""Places pods on Nodes, or says why none fits."""

from __future__ import annotations

import collections
from typing import Any

from tests.fakes.datacentre import clock, pods
from tests.fakes.datacentre.store import Store, name_of

_REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
CORDON = {"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"}
"""The pods of DaemonSets tolerate this taint, and the others are kept away by `spec.unschedulable`."""
_NOT_READY = {"key": "node.kubernetes.io/not-ready", "operator": "Exists"}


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
        earlier = pod.get("status", {}).get("conditions", [{}])[0]
        condition["lastTransitionTime"] = earlier.get("lastTransitionTime") or clock.timestamp(now)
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
    is_early = (
        _NOT_READY in spec.get("tolerations", ()) and node["status"]["conditions"][0]["status"] == "False"
    )
    if not (pods.is_ready(node) or is_early) or not _tolerates(spec, node):
        return "node(s) had untolerated taint(s)"
    if not _wants(spec, node):
        return "node(s) didn't match Pod's node affinity/selector"
    if not pods.is_application(pod):
        return _repulsion(store, pod, node) if spec.get("hostNetwork") else ""
    present = [each for each in store.list("pods") if each["spec"].get("nodeName") == name]
    if name in hazards.room and sum(map(pods.is_application, present)) >= hazards.room[name]:
        return "Insufficient cpu"
    required = (each["spec"].get("nodeAffinity", {}).get("required") for each in pods.volumes(store, pod))
    if not all(_matches(each, node) for each in required):
        return "node(s) didn't match PersistentVolume's node affinity"
    if not _is_attracted(store, pod, node):
        return "node(s) didn't match pod affinity rules"
    return _repulsion(store, pod, node)


def _repulsion(store: Store, pod: Any, node: Any) -> str:
    if any(_domain(node, term) in _domains(store, pod, term) for term in _terms(pod, "podAntiAffinity")):
        return "node(s) didn't match pod anti-affinity rules"
    return ""


def _terms(pod: Any, kind: str) -> list[Any]:
    return pod["spec"].get("affinity", {}).get(kind, {}).get(_REQUIRED, [])


def _domain(node: Any, term: Any) -> str | None:
    return node and pods.labels_of(node).get(term["topologyKey"])


def _domains(store: Store, pod: Any, term: Any) -> set[str | None]:
    """Return where the pods that the term selects are. They count until they have ended."""
    others = pods.selected(store, pod["metadata"]["namespace"], term["labelSelector"])
    nodes = (store.get("nodes", each["spec"].get("nodeName")) for each in others if not pods.has_ended(each))
    return {_domain(each, term) for each in nodes} - {None}


def _is_attracted(store: Store, pod: Any, node: Any) -> bool:
    """The first of several pods that need each other may start anywhere."""
    terms = _terms(pod, "podAffinity")
    found = [_domains(store, pod, term) for term in terms]
    if not any(found) and all(pods.selects(term["labelSelector"], pods.labels_of(pod)) for term in terms):
        return all(_domain(node, term) for term in terms)
    return all(_domain(node, term) in domains for term, domains in zip(terms, found, strict=True))


def _tolerates(spec: Any, node: Any) -> bool:
    return all(
        any(_is_tolerated(taint, each) for each in spec.get("tolerations", ()))
        for taint in node["spec"].get("taints") or ()
        if taint.get("effect") != "PreferNoSchedule" and taint != CORDON
    )


def _is_tolerated(taint: Any, toleration: Any) -> bool:
    """As ToleratesTaint in k8s.io/api/core/v1."""
    if any(toleration.get(each) and toleration[each] != taint.get(each) for each in ("key", "effect")):
        return False
    return toleration.get("operator") == "Exists" or toleration.get("value", "") == taint.get("value", "")


def _wants(spec: Any, node: Any) -> bool:
    has_labels = spec.get("nodeSelector", {}).items() <= node["metadata"]["labels"].items()
    return has_labels and _matches(spec.get("affinity", {}).get("nodeAffinity", {}).get(_REQUIRED), node)


def _matches(required: Any, node: Any) -> bool:
    return not required or any(
        pods.selects(term, pods.labels_of(node)) for term in required["nodeSelectorTerms"]
    )


def _missing_claim(store: Store, pod: Any) -> str:
    missing = (name for name, claim in pods.claims(store, pod).items() if not claim)
    return next((f'persistentvolumeclaim "{name}" not found' for name in missing), "")


def _emptiest(store: Store, pod: Any, nodes: list[str]) -> str:
    owners = pod["metadata"].get("ownerReferences")
    siblings = (each for each in store.list("pods") if each["metadata"].get("ownerReferences") == owners)
    return min(nodes, key=[each["spec"].get("nodeName") for each in siblings].count)
