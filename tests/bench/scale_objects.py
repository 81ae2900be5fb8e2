"""The objects of a simulated cluster, with the fields and sizes that a real API server returns."""

from __future__ import annotations

import dataclasses
import functools
import json
import uuid
from typing import Any

Json = dict[str, Any]

OPERATOR = "databases.example/v1"
_TIME = "2026-01-01T00:00:00Z"
_HASH = "5d8f7c9b64"
_ZONE = "topology.kubernetes.io/zone"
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
        return OPERATOR if self.kind == "Database" else "apps/v1"

    @property
    def has_volumes(self) -> bool:
        """Whether each pod has a claim, and must not share its Node with another replica."""
        return self.kind in ("StatefulSet", "Database")

    @property
    def selector(self) -> dict[str, str]:
        return {"app.kubernetes.io/name": self.name}


def workload(of: Workload, ready: int) -> Json:
    template = {"metadata": {"labels": of.selector}, "spec": _pod_spec(of, "")}
    spec: Json = {"selector": {"matchLabels": of.selector}, "template": template}
    if of.kind == "DaemonSet":
        status = {"currentNumberScheduled": of.size, "desiredNumberScheduled": of.size, "numberReady": ready}
    else:
        spec["replicas"], status = of.size, {"replicas": of.size, "readyReplicas": ready}
    meta = {**_meta(of.name), "namespace": of.namespace, "generation": 1, "managedFields": _managed(spec)}
    return {"apiVersion": of.api_version, "kind": of.kind, "metadata": meta, "spec": spec, "status": status}


@functools.cache
def pod_template(of: Workload) -> str:
    """Return a pod as JSON with %-placeholders, which is far cheaper to fill than to encode each pod."""
    is_deployment = of.kind == "Deployment"
    kind, name = ("ReplicaSet", f"{of.name}-{_HASH}") if is_deployment else (of.kind, of.name)
    owner = {"apiVersion": of.api_version, "kind": kind, "name": name, "uid": _uid(name), "controller": True}
    revision = "pod-template-hash" if is_deployment else "controller-revision-hash"
    labels = {**of.selector, revision: _HASH, "app.kubernetes.io/version": "2.14.1", "team": "payments"}
    spec = _pod_spec(of, "%(name)s")
    conditions = ("PodReadyToStartContainers", "Initialized", "ContainersReady", "PodScheduled")
    container = {"name": "main", "imageID": _SHA, "containerID": "containerd://%(container)064x"}
    status = {
        "phase": "Running",
        "conditions": [
            *({"type": each, "status": "True", "lastTransitionTime": _TIME} for each in conditions),
            {"type": "Ready", "status": "%(ready)s", "lastTransitionTime": "%(since)s"},
        ],
        "hostIP": "10.0.0.1",
        "podIP": "10.128.0.1",
        "startTime": _TIME,
        "containerStatuses": [{**container, "state": {"running": {"startedAt": _TIME}}, "restartCount": 0}],
        "qosClass": "Burstable",
    }
    meta = {**_meta("%(name)s"), "uid": "%(uid)036x", "namespace": of.namespace, "labels": labels}
    meta |= {"ownerReferences": [owner], "annotations": {"checksum/config": _SHA}}
    meta["managedFields"] = _managed({"metadata": meta, "spec": spec}, {"status": status})
    return json.dumps({"metadata": meta, "spec": {**spec, "nodeName": "%(node)s"}, "status": status})


def _pod_spec(of: Workload, claim: str) -> Json:
    probe = {"httpGet": {"path": "/healthz", "port": 8080}, "periodSeconds": 10, "failureThreshold": 3}
    token = {"sources": [{"serviceAccountToken": {"expirationSeconds": 3607, "path": "token"}}]}
    volumes: list[Json] = [
        {"name": "token", "projected": token},
        {"name": "etc", "configMap": {"name": of.name}},
    ]
    spec: Json = {}
    if of.has_volumes:
        volumes.append({"name": "data", "persistentVolumeClaim": {"claimName": f"data-{claim}"}})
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


def node(name: str) -> Json:
    """Return a Ready Node. Most of its size is the list of images, which a kubelet limits to 50."""
    labels = {"kubernetes.io/hostname": name, "kubernetes.io/os": "linux", _ZONE: "a"}
    images = [
        {
            "names": [f"registry.example/app-{n}@{_SHA}", f"registry.example/app-{n}:2.14.1"],
            "sizeBytes": 1 << 27,
        }
        for n in range(50)
    ]
    states = {"MemoryPressure": "False", "DiskPressure": "False", "PIDPressure": "False", "Ready": "True"}
    conditions = [
        {"type": kind, "status": state, "lastHeartbeatTime": _TIME, "lastTransitionTime": _TIME}
        for kind, state in states.items()
    ]
    status = {"conditions": conditions, "nodeInfo": {"kubeletVersion": "v1.36.8"}}
    meta = {**_meta(name), "labels": labels, "managedFields": _managed(labels, status)}
    return {"metadata": meta, "spec": {"podCIDR": "10.128.0.0/24"}, "status": {**status, "images": images}}


def volume(namespace: str, pod: str) -> Json:
    """Return the zonal PersistentVolume of a pod."""
    terms = [{"matchExpressions": [{"key": _ZONE, "operator": "In", "values": ["a"]}]}]
    spec = {
        "capacity": {"storage": "10Gi"},
        "csi": {"driver": "disks.example", "volumeHandle": _uid(pod)},
        "claimRef": {"namespace": namespace, "name": f"data-{pod}"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": terms}},
    }
    meta = {**_meta(f"pvc-{_uid(pod)}"), "managedFields": _managed(spec)}
    return {"metadata": meta, "spec": spec, "status": {"phase": "Bound"}}


def _meta(name: str) -> Json:
    return {"name": name, "uid": _uid(name), "resourceVersion": "1234567", "creationTimestamp": _TIME}


def _uid(name: str) -> str:
    return str(uuid.uuid5(uuid.NAMESPACE_DNS, name))


def _managed(*parts: Json) -> list[Json]:
    """Return managedFields, which repeat the structure of an object."""

    def fields(value: object) -> Json:
        if isinstance(value, list):
            return {f"k:{n}": fields(each) for n, each in enumerate(value)}
        return {f"f:{key}": fields(each) for key, each in value.items()} if isinstance(value, dict) else {}

    return [{"manager": "kubelet", "operation": "Update", "fieldsV1": fields(part)} for part in parts]
