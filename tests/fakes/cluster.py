"""An in-memory cluster created by the cluster steps, for tests of those steps."""

from __future__ import annotations

import datetime
from typing import Any

from kubeboot.components.cluster import cluster_info
from kubeboot.components.credentials import certificates
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Ok, Step, Target
from kubeboot.engine.values import Secret, Values
from kubeboot.host.model import Unit
from kubeboot.kube.objects.cluster import CONTROL_PLANE_LABEL
from kubeboot.pki import tokens
from kubeboot.steps.restarts import KUBELET_UNIT
from tests.fakes import tls
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost
from tests.fakes.signer import sign_cluster_info

WHERE = "10.0.0.11:8443"
CP = NodeSettings(
    name="cp-1",
    address="10.0.0.11",
    role="control_plane",
    labels=(("rack", "7"),),
    taints=((CONTROL_PLANE_LABEL, "", "NoSchedule"),),
)
NOON = datetime.datetime(2026, 11, 20, 12, tzinfo=datetime.UTC)
GIVEN = tokens.parse("abcdef.0123456789abcdef")


def known() -> Values:
    vals = Values()
    vals.put(certificates.CA, Secret(tls.authority()))
    return vals


def on(api: FakeApi, host: FakeHost | None = None) -> Target:
    """Return a Target for steps. The default host has a running kubelet."""
    if host is None:
        host = FakeHost()
        host.systemd.units[KUBELET_UNIT] = Unit(KUBELET_UNIT, active="active")
    return Target(host, api)


def run(steps: tuple[Step, ...], api: FakeApi) -> None:
    for step in steps:
        if step.check(on(api).view, known()) != Ok():
            step.apply(on(api), known())


def made(spec: ClusterSpec | None = None) -> tuple[Step, ...]:
    return cluster_info.steps(spec or ClusterSpec(), WHERE, {"kind": "KubeletConfiguration"})


def a_node(*taints: dict[str, str], machine: str = "m1", ready: str = "True") -> dict[str, Any]:
    return {
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": "cp-1", "labels": {"kubernetes.io/os": "linux"}},
        "spec": {"taints": list(taints)} if taints else {},
        "status": {
            "nodeInfo": {"machineID": machine},
            "conditions": [{"type": "Ready", "status": ready, "message": "cni plugin not initialized"}],
        },
    }


NOT_READY = {"key": "node.kubernetes.io/not-ready", "effect": "NoSchedule"}


def sign(api: FakeApi, token: tokens.BootstrapToken) -> None:
    """Sign cluster-info with the token, as kube-controller-manager does."""
    info = api.get("v1", "ConfigMap", "cluster-info", "kube-public")
    assert info is not None
    signature = sign_cluster_info(info["data"]["kubeconfig"], token)
    api.patch_merge(
        "v1",
        "ConfigMap",
        "cluster-info",
        {"data": {tokens.SIGNATURE_PREFIX + token.id: signature}},
        "kube-public",
    )
