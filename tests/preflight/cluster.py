"""Kubernetes objects of a cluster before an upgrade."""

from __future__ import annotations

from typing import Any

from kubeboot.preflight.upgrade_context import UpgradeContext
from tests.fakes.api import FakeApi
from tests.fakes.etcd import FakeEtcd

READY = [{"type": "Ready", "status": "True"}]
NOT_READY = [{"type": "Ready", "status": "False"}]


def node(
    name: str, *, ready: bool = True, version: str = "v1.36.8", control_plane: bool = False, taint: str = ""
) -> Any:
    labels = {"node-role.kubernetes.io/control-plane": ""} if control_plane else {}
    conditions = READY if ready else [{"type": "Ready", "status": "Unknown", "message": "it is off"}]
    status = {"conditions": conditions, "nodeInfo": {"kubeletVersion": version}}
    spec = {"taints": [{"key": taint, "effect": "NoSchedule"}]} if taint else {}
    meta = {"name": name, "labels": labels}
    return {"apiVersion": "v1", "kind": "Node", "metadata": meta, "spec": spec, "status": status}


def pod(
    name: str, *, owner: str = "ReplicaSet", ready: bool = True, namespace: str = "default", **spec: Any
) -> Any:
    owners = [{"kind": owner, "controller": True, "name": "x"}] if owner else []
    meta = {"name": name, "namespace": namespace, "labels": {"app": "web"}, "ownerReferences": owners}
    status = {"phase": "Running", "conditions": READY if ready else NOT_READY}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": meta, "spec": {"nodeName": "w-1", **spec},
            "status": status}  # fmt: skip


def context(*objects: Any, etcd: FakeEtcd | None = None, **changed: Any) -> UpgradeContext:
    """Return the context for upgrading one control plane and one worker from 1.36 to 1.37."""
    api = changed.pop("api", None) or FakeApi()
    for each in (node("cp-1", control_plane=True), node("w-1"), *objects):
        api.put(each)
    given = {"source": "v1.36.8", "target": "v1.37.3", "machines": frozenset({"cp-1", "w-1"}), **changed}
    return UpgradeContext(api, etcd=etcd, etcd_version="3.7.3", **given)
