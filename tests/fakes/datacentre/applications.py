"""Objects for the user's applications. `pods.Hazards` has what else can happen to them.

cluster.put(workload("StatefulSet", "db", starts_in=60, **one_per_node("db")))
assert cluster.run("os reboot --yes").replicas("db").lowest == 2
"""

from __future__ import annotations

from typing import Any

_HOSTNAME = "kubernetes.io/hostname"
_VERSIONS = {"Job": "batch/v1", "Database": "example.org/v1", "Rollout": "argoproj.io/v1alpha1"}


def _definition(kind: str) -> dict[str, Any]:
    (group, version), plural = _VERSIONS[kind].split("/"), f"{kind.lower()}s"
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{plural}.{group}"},
        "spec": {
            "group": group,
            "scope": "Namespaced",
            "names": {"kind": kind, "plural": plural},
            "versions": [{"name": version, "served": True, "storage": True}],
        },
    }


DATABASES, ROLLOUTS = _definition("Database"), _definition("Rollout")
"""The definitions of the custom kinds, whose operators are part of the controller manager."""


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
    """Return a Deployment, StatefulSet, DaemonSet, Job, Database or Rollout.

    Its image and `app` are its name. An update of a Rollout pauses when half of its pods are new.
    """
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
    spec |= (
        {"strategy": {"canary": {"steps": [{"setWeight": 50}, {"pause": {}}]}}} if kind == "Rollout" else {}
    )
    meta = {"name": name, "namespace": namespace}
    return {"apiVersion": _VERSIONS.get(kind, "apps/v1"), "kind": kind, "metadata": meta, "spec": spec}


def restart(mark: object = 1) -> dict[str, Any]:
    """Return the patch of a spec that begins a rollout: `cluster.patch(resource, name, spec=restart())`."""
    return {"template": {"metadata": {"annotations": {"kubectl.kubernetes.io/restartedAt": str(mark)}}}}


def rolling(surge: int | str, unavailable: int | str) -> dict[str, Any]:
    """Return the part of a Deployment's spec with these limits for its updates."""
    limits = {"maxSurge": surge, "maxUnavailable": unavailable}
    return {"strategy": {"type": "RollingUpdate", "rollingUpdate": limits}}


def one_per_node(name: str) -> dict[str, Any]:
    """Return the pod's fields for a required anti-affinity."""
    return _affinity("podAntiAffinity", name)


def beside(name: str) -> dict[str, Any]:
    """Return the pod's fields for a required affinity to the Node of this application."""
    return _affinity("podAffinity", name)


def _affinity(kind: str, name: str) -> dict[str, Any]:
    term = {"labelSelector": {"matchLabels": {"app": name}}, "topologyKey": _HOSTNAME}
    return {"affinity": {kind: {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}}


def tolerating(key: str, value: str, effect: str = "NoSchedule") -> dict[str, Any]:
    return {"tolerations": [{"key": key, "operator": "Equal", "value": value, "effect": effect}]}


def mounting(claim: str) -> dict[str, Any]:
    """Return the pod's fields for a claim that all replicas share."""
    return {"volumes": [{"name": claim, "persistentVolumeClaim": {"claimName": claim}}]}


def budget(name: str, **limit: object) -> dict[str, Any]:
    meta, spec = {"name": name, "namespace": "default"}, {"selector": {"matchLabels": {"app": name}}, **limit}
    return {"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": meta, "spec": spec}


def local_volume(claim: str, node: str) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return a PersistentVolume on one Node, and the claim that is bound to it."""
    term = {"matchExpressions": [{"key": _HOSTNAME, "operator": "In", "values": [node]}]}
    return _bound(claim, local={"path": "/data"}, nodeAffinity={"required": {"nodeSelectorTerms": [term]}})


def disk(claim: str, mode: str = "ReadWriteOnce") -> tuple[dict[str, Any], dict[str, Any]]:
    """Return a PersistentVolume that can be attached to any Node, and the claim that is bound to it."""
    return _bound(claim, mode, csi={"driver": "csi.example.org", "volumeHandle": claim})


def _bound(claim: str, mode: str = "ReadWriteOnce", **source: Any) -> tuple[dict[str, Any], dict[str, Any]]:
    meta, modes = {"name": claim, "namespace": "default"}, {"accessModes": [mode]}
    bound, spec = {"apiVersion": "v1", "status": {"phase": "Bound"}}, {**source, "claimRef": meta, **modes}
    return (
        {**bound, "kind": "PersistentVolume", "metadata": {"name": claim}, "spec": spec},
        {**bound, "kind": "PersistentVolumeClaim", "metadata": meta, "spec": {"volumeName": claim, **modes}},
    )
