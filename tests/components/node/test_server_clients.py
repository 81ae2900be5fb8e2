"""What the clients of a removed server are known to use."""

from __future__ import annotations

import datetime
from typing import Any

import pytest

from kubeboot.components.network import flannel
from kubeboot.components.node.server_clients import CheckedClients, ClientsCanSwitch
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec, LoadBalancer
from kubeboot.engine.step import Drift, View
from kubeboot.engine.values import Values
from kubeboot.host.model import Process
from kubeboot.kube.objects import cluster, configmaps
from tests.fakes.host import FakeHost
from tests.operations.remove.test_reset_members import MINE, SECOND, api


def ready(kind: str, name: str, seconds: int, address: str = "", **meta: object) -> dict[str, Any]:
    since = datetime.datetime.now(datetime.UTC) - datetime.timedelta(seconds=seconds)
    condition = {"type": "Ready", "status": "True", "lastTransitionTime": f"{since:%Y-%m-%dT%H:%M:%SZ}"}
    status = {"conditions": [condition], "addresses": [{"type": "InternalIP", "address": address}]}
    metadata = {"name": name, "creationTimestamp": condition["lastTransitionTime"], **meta}
    return {"apiVersion": "v1", "kind": kind, "metadata": metadata, "status": status}


@pytest.mark.parametrize(
    ("node_age", "server_age", "checked", "waits"),
    [(200, 5, (), True), (200, 5, ("w-1",), False), (200, 100, (), False), (9000, 5, (), False)],
    ids=["just joined", "checked", "found by the timer", "only restarted"],
)
def test_a_removal_waits_only_for_an_api_server_that_has_just_joined(
    node_age: int, server_age: int, checked: tuple[str, ...], waits: bool
) -> None:
    server = api(MINE, SECOND)
    for obj in (
        configmaps.kubeboot_config(ClusterSpec(), f"{MINE}:8443"),
        ready("Node", "w-1", 9000),
        ready("Node", "cp-1", 9000, MINE),
        ready("Node", "cp-2", node_age, SECOND, labels={cluster.CONTROL_PLANE_LABEL: ""}),
        ready("Pod", "kube-apiserver-cp-2", server_age, namespace="kube-system"),
    ):
        server.put(obj)
    condition = ClientsCanSwitch("cp-1", (MINE,), CheckedClients(frozenset(checked)))
    assert bool(condition.unmet_reason(View(FakeHost(), server), Values())) == waits


def test_only_a_container_that_mounts_the_former_endpoint_is_restarted() -> None:
    spec = ClusterSpec(control_plane_endpoint="new:8443", load_balancer=LoadBalancer(mode="machines"))
    _, step = flannel.api_kubeconfig_steps(spec, NodeSettings("w-1", "192.0.2.21", "worker"))
    host = FakeHost()
    for pid, name, server in ((7, "kube-proxy", b"old"), (8, "flanneld", b"new")):
        host.process_table[pid] = Process(pid, name, "/kubepods.slice", (name,))
        host.write(f"/proc/{pid}/root{flannel.NODE_KUBECONFIG}", b"server: https://%s:8443\n" % server)
    expected = Drift("restart kube-proxy with the endpoint https://new:8443", "change")
    assert step.check(View(host, api()), Values()) == expected
