"""Workloads whose controllers leave some or all pods on the old template until the user acts."""

from __future__ import annotations

from kubeboot.base.quoting import arg
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.objects.selectors import label_selector
from kubeboot.kube.records.addon_records import ObjectKey


def is_paused(workload: Object) -> bool:
    """Return whether this is a paused Deployment."""
    return bool((workload.get("spec") or {}).get("paused"))


def is_on_delete(workload: Object) -> bool:
    """Return whether a pod is updated only when someone deletes it."""
    return bool(_strategy(workload).get("type") == "OnDelete")


def partition(workload: Object) -> int:
    """Return how many pods of a StatefulSet are excluded from a rolling update."""
    return int((_strategy(workload).get("rollingUpdate") or {}).get("partition") or 0)


def _strategy(workload: Object) -> Object:
    return (workload.get("spec") or {}).get("updateStrategy") or {}


def advice(api: ApiView, workload: Object) -> str:
    """Return how a changed template reaches the existing pods, or nothing if their controller does that."""
    key = ObjectKey.of(workload)
    kubectl = f"kubectl -n {arg(key.namespace)}"
    if is_paused(workload):
        return (
            f"{key} is paused: to update its pods, run `{kubectl} rollout resume deployment/{arg(key.name)}`"
        )
    if is_on_delete(workload):
        pods = api.list("v1", "Pod", key.namespace, label_selector(workload))
        if names := sorted(pod["metadata"]["name"] for pod in pods if _is_owned(pod, key)):
            return (
                f"{key} has the update strategy OnDelete: to update its pods ({shortened(names)}),"
                f" delete them one at a time, as in `{kubectl} delete pod {arg(names[-1])}`"
            )
    elif count := partition(workload):
        return f"{key} has the partition {count}: to update the pods below it, lower the partition"
    return ""


def _is_owned(pod: Object, key: ObjectKey) -> bool:
    """Selectors may overlap. A pod without an owner is about to be adopted."""
    owners = pod["metadata"].get("ownerReferences") or ()
    return not owners or any((owner["kind"], owner["name"]) == (key.kind, key.name) for owner in owners)
