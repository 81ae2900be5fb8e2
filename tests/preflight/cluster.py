"""Kubernetes objects of a cluster before an upgrade."""

from __future__ import annotations

from typing import Any

from kubeboot.preflight.upgrade_context import UpgradeContext
from tests.fakes.api import FakeApi, merge
from tests.fakes.etcd import FakeEtcd

READY = [{"type": "Ready", "status": "True"}]
NOT_READY = [{"type": "Ready", "status": "False"}]
_VERSIONS = {
    **dict.fromkeys(("DaemonSet", "Deployment", "ReplicaSet", "StatefulSet"), "apps/v1"),
    **dict.fromkeys(("Node", "ReplicationController"), "v1"),
    "Job": "batch/v1",
}


def node(
    name: str, *, ready: bool = True, version: str = "v1.36.8", control_plane: bool = False, taint: str = ""
) -> Any:
    labels = {"node-role.kubernetes.io/control-plane": ""} if control_plane else {}
    conditions = READY if ready else [{"type": "Ready", "status": "Unknown", "message": "it is off"}]
    status = {"conditions": conditions, "nodeInfo": {"kubeletVersion": version}}
    spec = {"taints": [{"key": taint, "effect": "NoSchedule"}]} if taint else {}
    meta = {"name": name, "labels": labels}
    return {"apiVersion": "v1", "kind": "Node", "metadata": meta, "spec": spec, "status": status}


def owned_by(kind: str, name: str = "x") -> dict[str, Any]:
    """Return the reference to a controller. A kind that is not built in belongs to an operator."""
    version = _VERSIONS.get(kind, "example.org/v1")
    return {"apiVersion": version, "kind": kind, "name": name, "uid": f"uid-{name}", "controller": True}


def pod(
    name: str, *, owner: str = "ReplicaSet", ready: bool = True, namespace: str = "default", **spec: Any
) -> Any:
    owners = [owned_by(owner)] if owner else []
    meta = {"name": name, "namespace": namespace, "labels": {"app": "web"}, "ownerReferences": owners}
    status = {"phase": "Running", "conditions": READY if ready else NOT_READY}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": meta, "spec": {"nodeName": "w-1", **spec},
            "status": status}  # fmt: skip


def edited(obj: Any, **fields: Any) -> Any:
    """Return a copy of the object, into which these top-level fields are merged."""
    return merge(obj, fields, drop_none=True)


def controller(kind: str, name: str = "x", **spec: Any) -> Any:
    """Return the controller of the pods that `pod` makes."""
    meta = {"name": name, "namespace": "default", "generation": 1}
    return {"apiVersion": owned_by(kind)["apiVersion"], "kind": kind, "metadata": meta,
            "spec": {"selector": {"matchLabels": {"app": "web"}}, **spec}}  # fmt: skip


def local_volume(claim: str, on: str) -> Any:
    """Return a bound PersistentVolume that only one Node can mount."""
    term = {"matchFields": [{"key": "metadata.name", "operator": "In", "values": [on]}]}
    spec = {
        "claimRef": {"namespace": "default", "name": claim},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
    }
    return {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": f"pv-{claim}"}, "spec": spec,
            "status": {"phase": "Bound"}}  # fmt: skip


def claiming(claim: str) -> list[Any]:
    """Return the volumes of a pod that uses this PersistentVolumeClaim."""
    return [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}]


def attachment(on: str, volume: str = "db") -> Any:
    spec = {"attacher": "csi.example.org", "nodeName": on, "source": {"persistentVolumeName": volume}}
    return {"apiVersion": "storage.k8s.io/v1", "kind": "VolumeAttachment",
            "metadata": {"name": f"csi-{volume}"}, "spec": spec}  # fmt: skip


def context(*objects: Any, etcd: FakeEtcd | None = None, **changed: Any) -> UpgradeContext:
    """Return the context for upgrading one control plane and one worker from 1.36 to 1.37."""
    api = changed.pop("api", None) or FakeApi()
    for each in (node("cp-1", control_plane=True), node("w-1"), *objects):
        api.put(each)
    given = {"source": "v1.36.8", "target": "v1.37.3", "machines": frozenset({"cp-1", "w-1"}), **changed}
    return UpgradeContext(api, etcd=etcd, etcd_version="3.7.3", **given)
