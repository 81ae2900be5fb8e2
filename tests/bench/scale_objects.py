"""The objects of a simulated cluster, with the fields and sizes that a real API server returns."""

from __future__ import annotations

import dataclasses
import enum
import functools
import itertools
import json
import re
from collections.abc import Iterator
from typing import Any

Json = dict[str, Any]

PODS_PER_NODE = 30
_TIME = "2026-01-01T00:00:00Z"
_HASH = "5d8f7c9b64"
_SHA = "sha256:" + "0123456789abcdef" * 4


@dataclasses.dataclass(frozen=True)
class Workload:
    """A Deployment, DaemonSet, StatefulSet, or an operator's Database."""

    kind: str
    namespace: str
    name: str
    size: int

    @property
    def api_version(self) -> str:
        return "example.org/v1" if self.kind == "Database" else "apps/v1"

    @property
    def has_volumes(self) -> bool:
        """Whether each pod has a claim, and must not share its Node with another replica."""
        return self.kind in ("StatefulSet", "Database")

    @property
    def selector(self) -> dict[str, str]:
        return {"app.kubernetes.io/name": self.name}

    @property
    def controller(self) -> str:
        """The name of its pods' owner."""
        return f"{self.name}-{_HASH}" if self.kind == "Deployment" else self.name


class Stage(enum.IntEnum):
    """How far a pod has come."""

    CREATED = enum.auto()
    BOUND = enum.auto()
    CREATING = enum.auto()
    STARTED = enum.auto()
    READY = enum.auto()
    ENDED = enum.auto()


def mix(nodes: int) -> Iterator[Workload]:
    """Yield workloads that, together with kube-proxy, have PODS_PER_NODE pods for each Node."""
    daemons = (("storage", "csi"), ("monitor", "logs"), ("monitor", "metrics"))
    yield from (Workload("DaemonSet", namespace, name, nodes) for namespace, name in daemons)
    large = [("Deployment", nodes * 3 // 2)] * 3 + [("Deployment", 50)] * (nodes // 25)
    stateful = [("StatefulSet", 3), ("StatefulSet", 5), ("Database", 3)] * (nodes // 5)
    small = (("Deployment", size) for size in itertools.cycle((1, 2, 2, 3, 3, 3, 5, 10)))
    left = nodes * (PODS_PER_NODE - len(daemons) - 1)
    for number, (kind, size) in enumerate(itertools.chain(large, stateful, small)):
        namespace = f"team-{number % 100}" if number % 5 == 4 else "production"
        yield Workload(kind, namespace, f"{kind.lower()}-{number}", min(size, left))
        if (left := left - size) <= 0:
            return


# Templates are JSON with %-placeholders, which is far cheaper to fill than to encode each object.


def _any(kind: str) -> Workload:
    return Workload(kind, "%(namespace)s", "%(workload)s", 0)


@functools.cache
def workload_template(kind: str) -> str:
    """Return the template of a workload, or of a Deployment's ReplicaSet."""
    of = _any("Deployment" if kind == "ReplicaSet" else kind)
    template = {"metadata": {"labels": of.selector}, "spec": _pod_spec(of, "")}
    spec: Json = {"selector": {"matchLabels": of.selector}, "template": template}
    if kind == "StatefulSet":
        spec["volumeClaimTemplates"] = [{"metadata": {"name": "data"}, "spec": {"storageClassName": "disks"}}]
    if kind == "DaemonSet":
        totals = ("currentNumberScheduled", "desiredNumberScheduled", "updatedNumberScheduled")
        ready = ("numberReady", "numberAvailable")
    else:
        spec["replicas"] = "%(size)d"
        totals, ready = ("replicas", "updatedReplicas"), ("readyReplicas", "availableReplicas")
    status = {"observedGeneration": 1} | dict.fromkeys(totals, "%(size)d") | dict.fromkeys(ready, "%(ready)d")
    meta = {**_meta(of.name), "namespace": of.namespace, "generation": 1}
    if kind == "ReplicaSet":
        meta |= {"name": of.controller, "ownerReferences": [_owner(of, of.kind, of.name)]}
    meta |= {"uid": _uid(meta["name"]), "managedFields": _managed(spec, status)}
    return _template(
        {"apiVersion": of.api_version, "kind": kind, "metadata": meta, "spec": spec, "status": status}
    )


@functools.cache
def pod_template(kind: str, stage: Stage, is_terminating: bool) -> str:
    of, is_deployment = _any(kind), kind == "Deployment"
    revision = "pod-template-hash" if is_deployment else "controller-revision-hash"
    labels = {**of.selector, revision: _HASH, "app.kubernetes.io/version": "2.14.1", "team": "payments"}
    spec, status = _pod_spec(of, "%(name)s"), _pod_status(stage)
    meta = {**_meta("%(name)s"), "uid": "%(uid)036x", "creationTimestamp": "%(created)s"}
    meta |= {"namespace": of.namespace, "labels": labels, "annotations": {"checksum/config": _SHA}}
    meta["ownerReferences"] = [_owner(of, "ReplicaSet" if is_deployment else kind, of.controller)]
    meta["managedFields"] = _managed({"metadata": meta, "spec": spec}, {"status": status})
    if is_terminating:
        meta |= {"deletionTimestamp": "%(deleted)s", "deletionGracePeriodSeconds": 30}
    spec |= {"nodeName": "%(node)s"} if stage > Stage.CREATED else {}
    return _template({"apiVersion": "v1", "kind": "Pod", "metadata": meta, "spec": spec, "status": status})


def _pod_status(stage: Stage) -> Json:
    if stage < Stage.CREATING:
        return {"phase": "Pending", "qosClass": "Burstable"}
    phase, state = {
        Stage.CREATING: ("Pending", {"waiting": {"reason": "ContainerCreating"}}),
        Stage.ENDED: ("Succeeded", {"terminated": {"exitCode": 0, "reason": "Completed"}}),
    }.get(stage, ("Running", {"running": {"startedAt": "%(started)s"}}))
    container = {"name": "main", "imageID": _SHA, "state": state, "ready": stage is Stage.READY}
    container |= {"restartCount": "%(restarts)d"}
    container |= {"containerID": "containerd://%(container)064x"} if stage > Stage.CREATING else {}
    met = dict.fromkeys(("PodReadyToStartContainers", "Initialized", "PodScheduled"), True)
    met |= dict.fromkeys(("ContainersReady", "Ready"), stage is Stage.READY)
    return {
        "phase": phase,
        "conditions": [
            {"type": each, "status": str(met[each]), "lastTransitionTime": "%(since)s"} for each in met
        ],
        "hostIP": "10.0.0.1",
        "podIP": "%(ip)s",
        "startTime": "%(created)s",
        "containerStatuses": [container],
        "qosClass": "Burstable",
    }


def _owner(of: Workload, kind: str, name: str) -> Json:
    return {"apiVersion": of.api_version, "kind": kind, "name": name, "uid": _uid(name), "controller": True}


def _template(obj: Json) -> str:
    return re.sub(r'"(%\(\w+\)d)"', r"\1", json.dumps(obj))


def _pod_spec(of: Workload, claim: str) -> Json:
    probe = {"httpGet": {"path": "/healthz", "port": 8080}, "periodSeconds": 10, "failureThreshold": 3}
    token = {"sources": [{"serviceAccountToken": {"expirationSeconds": 3607, "path": "token"}}]}
    volumes: list[Json] = [
        {"name": "token", "projected": token},
        {"name": "etc", "configMap": {"name": of.name}},
    ]
    spec: Json = {}
    if of.has_volumes:
        volumes += (
            [{"name": "data", "persistentVolumeClaim": {"claimName": f"data-{claim}"}}] if claim else []
        )
        term = {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": of.selector}}
        spec["affinity"] = {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}
    container = {
        "name": "main",
        "image": f"registry.example/{of.name}@{_SHA}",
        "env": [{"name": f"SETTING_{n}", "value": f"https://service-{n}.example:8443"} for n in range(16)],
        "ports": [{"name": "http", "containerPort": 8080, "protocol": "TCP"}],
        "resources": {"requests": {"cpu": "100m", "memory": "256Mi"}, "limits": {"memory": "512Mi"}},
        "volumeMounts": [{"name": each["name"], "mountPath": f"/var/{each['name']}"} for each in volumes],
        "livenessProbe": probe,
        "readinessProbe": probe,
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
    }
    tolerations = [
        {"key": f"node.kubernetes.io/{key}", "operator": "Exists", "effect": "NoExecute"}
        for key in ("not-ready", "unreachable")
    ]
    spec |= {"containers": [container], "volumes": volumes, "tolerations": tolerations}
    spec |= {"restartPolicy": "Always", "terminationGracePeriodSeconds": 30, "dnsPolicy": "ClusterFirst"}
    return {**spec, "serviceAccountName": of.name, "nodeSelector": {"kubernetes.io/os": "linux"}}


def padding() -> Json:
    """Return `Machine.padding`. Most of a Node is the list of images, which a kubelet limits to 50."""
    names = ([f"registry.example/app-{n}@{_SHA}", f"registry.example/app-{n}:2.14.1"] for n in range(50))
    owner = {"apiVersion": "v1", "kind": "Node", "name": "worker", "uid": _uid("worker")}
    spec = dict.fromkeys(("holderIdentity", "leaseDurationSeconds", "renewTime"))
    return {
        "status": {"images": [{"names": each, "sizeBytes": 1 << 27} for each in names]},
        "lease": {"ownerReferences": [owner], "managedFields": _managed({"metadata": owner}, {"spec": spec})},
    }


@functools.cache
def storage_template(resource: str) -> str:
    """Return the template of a pod's claim, of its volume, or of the attachment of that volume."""
    claim, volume = {"namespace": "%(namespace)s", "name": "data-%(name)s"}, "pvc-%(name)s"
    terms = [{"matchExpressions": [{"key": "kubernetes.io/os", "operator": "In", "values": ["linux"]}]}]
    disk = {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "10Gi"}}
    source = {"csi": {"driver": "disks.example", "volumeHandle": _uid(volume)}, "claimRef": claim}
    attached = {
        "attacher": "disks.example",
        "nodeName": "%(node)s",
        "source": {"persistentVolumeName": volume},
    }
    meta, spec = {
        "persistentvolumeclaims": (claim, disk | {"volumeName": volume}),
        "persistentvolumes": (
            {"name": volume},
            disk | source | {"nodeAffinity": {"required": {"nodeSelectorTerms": terms}}},
        ),
        "volumeattachments": ({"name": "csi-%(name)s"}, attached),
    }[resource]
    status = {"attached": True} if spec is attached else {"phase": "Bound"}
    meta = {**_meta(meta["name"]), **meta, "managedFields": _managed(spec)}
    return _template({"metadata": meta, "spec": spec, "status": status})


def _meta(name: str) -> Json:
    return {"name": name, "uid": _uid(name), "resourceVersion": "%(revision)s", "creationTimestamp": _TIME}


def _uid(name: str) -> str:
    return f"0f5c7e2a-91d4-{name}"


def _managed(*parts: Json) -> list[Json]:
    """Return managedFields, which repeat the structure of an object."""

    def fields(value: object) -> Json:
        if isinstance(value, list):
            return {f"k:{n}": fields(each) for n, each in enumerate(value)}
        return {f"f:{key}": fields(each) for key, each in value.items()} if isinstance(value, dict) else {}

    return [{"manager": "kubelet", "operation": "Update", "fieldsV1": fields(part)} for part in parts]
