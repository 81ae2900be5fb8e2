"""Objects for the user's applications. `pods.Hazards` has what else can happen to them.

cluster.put(workload("StatefulSet", "db", starts_in=60, **one_per_node("db")))
assert cluster.run("os reboot --yes").replicas("db").lowest == 2
"""

from __future__ import annotations

from typing import Any

_HOSTNAME = "kubernetes.io/hostname"
_VERSIONS = {"Job": "batch/v1", "Database": "example.org/v1"}
DATABASES = {
    "apiVersion": "apiextensions.k8s.io/v1",
    "kind": "CustomResourceDefinition",
    "metadata": {"name": "databases.example.org"},
    "spec": {
        "group": "example.org",
        "scope": "Namespaced",
        "names": {"kind": "Database", "plural": "databases"},
        "versions": [{"name": "v1", "served": True, "storage": True}],
    },
}
"""The definition of the kind Database, whose operator is part of the controller manager."""


def workload(
    kind: str,
    name: str,
    replicas: int = 3,
    *,
    namespace: str = "default",
    starts_in: int = 0,
    container: Any = None,
    **pod: Any,
) -> dict[str, Any]:
    """Return a Deployment, StatefulSet, DaemonSet, Job or Database. Its image and `app` are its name."""
    probe = {"readinessProbe": {"tcpSocket": {"port": 80}, "initialDelaySeconds": starts_in}}
    mounts = [{"name": each["name"], "mountPath": f"/{each['name']}"} for each in pod.get("volumes", ())]
    main = {"name": name, "image": name, "volumeMounts": mounts}
    containers = [main | (probe if starts_in else {}) | (container or {})]
    labels, policy = {"app": name}, "Never" if kind == "Job" else "Always"
    own = {"containers": containers, "restartPolicy": policy, **pod}
    spec: dict[str, Any] = {"template": {"metadata": {"labels": labels}, "spec": own}}
    if kind == "Database":
        spec["instances"] = replicas
    else:
        spec |= {"selector": {"matchLabels": labels}} | (
            {} if kind in ("DaemonSet", "Job") else {"replicas": replicas}
        )
    spec |= {"podManagementPolicy": "OrderedReady"} if kind == "StatefulSet" else {}
    meta = {"name": name, "namespace": namespace}
    return {"apiVersion": _VERSIONS.get(kind, "apps/v1"), "kind": kind, "metadata": meta, "spec": spec}


def one_per_node(name: str) -> dict[str, Any]:
    """Return the pod's fields for a required anti-affinity."""
    term = {"labelSelector": {"matchLabels": {"app": name}}, "topologyKey": _HOSTNAME}
    return {"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}}


def budget(name: str, **limit: object) -> dict[str, Any]:
    meta, spec = {"name": name, "namespace": "default"}, {"selector": {"matchLabels": {"app": name}}, **limit}
    return {"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": meta, "spec": spec}


def local_volume(claim: str, node: str) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return a PersistentVolume on one Node, and the claim that is bound to it."""
    term = {"matchExpressions": [{"key": _HOSTNAME, "operator": "In", "values": [node]}]}
    meta = {"name": claim, "namespace": "default"}
    spec = {
        "local": {"path": "/data"},
        "claimRef": meta,
        "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
    }
    bound = {"apiVersion": "v1", "status": {"phase": "Bound"}}
    return (
        {**bound, "kind": "PersistentVolume", "metadata": {"name": claim}, "spec": spec},
        {**bound, "kind": "PersistentVolumeClaim", "metadata": meta, "spec": {"volumeName": claim}},
    )
