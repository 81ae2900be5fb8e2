"""Controllers move to the control planes, follow their taints, and keep old pods while they have no room."""

from __future__ import annotations

import base64
import dataclasses
import json
import random
import ssl
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from kubeboot.components.optional_addons import controller_move
from kubeboot.config import addons
from tests.fakes.api import FakeApi
from tests.fakes.datacentre import clusters, pods, scheduler
from tests.fakes.datacentre.clusters import Cluster
from tests.fakes.datacentre.copies import built_once
from tests.fakes.datacentre.store import name_of
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

GATEWAY = addons.shipped()["gateway"]
CONTROLLER, OLD_ACCOUNT = "projectcontour/contour-controller", "projectcontour/contour"
CORDON = "node.kubernetes.io/unschedulable"
PER_NODE = """\
apiVersion: v1
kind: Namespace
metadata: {name: projectcontour}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: contour, namespace: projectcontour}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: contour}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: contour}
subjects: [{kind: ServiceAccount, name: contour, namespace: projectcontour}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: contour, namespace: projectcontour}
spec:
  selector: {matchLabels: {app: contour}}
  template:
    metadata: {labels: {app: contour}}
    spec:
      serviceAccountName: contour
      containers: [{name: contour, image: {{ images.contour }}}]
"""
"""The essentials of the gateway in version 1.3."""
ANYWHERE = GATEWAY.template.replace("{{ control_planes }}", "{kubernetes.io/os: linux}")
"""A controller that may run on any Node, as those of the other addons did in version 1.3."""
EARLIER = {"per Node": PER_NODE, "anywhere": ANYWHERE, "current": GATEWAY.template}


@built_once
def enabled(version: str = "current") -> Cluster:
    cluster = clusters.created("cp-1 w-1")
    with mock.patch.dict(addons.shipped(), gateway=dataclasses.replace(GATEWAY, template=EARLIER[version])):
        cluster.run("addon enable gateway --no-wait").require_success()
    return cluster


def gateway_pods(cluster: Cluster) -> dict[str, Any]:
    return {name_of(each): each for each in pods.selected(cluster.store, "projectcontour", {})}


def accounts_on(cluster: Cluster, node: str) -> set[str]:
    specs = (each["spec"] for each in gateway_pods(cluster).values())
    return {each["serviceAccountName"] for each in specs if each.get("nodeName") == node}


def exposures(cluster: Cluster) -> tuple[str, ...]:
    resources = ("configmaps", "secrets", "serviceaccounts", "daemonsets", "deployments", "pods")
    objects = (obj for each in resources for obj in cluster.store.list(each))
    return controller_move.exposures(FakeApi(*json.loads(json.dumps(list(objects)))), GATEWAY)


def require_moved(cluster: Cluster) -> None:
    assert accounts_on(cluster, "w-1") == {"envoy"}
    assert "contour-controller" in accounts_on(cluster, "cp-1")
    assert not cluster.store.get("serviceaccounts", OLD_ACCOUNT)
    assert not cluster.store.get("clusterrolebindings", "contour")
    assert exposures(cluster) == ()


@pytest.mark.parametrize("version", [long("per Node"), "anywhere"])
def test_one_up_takes_the_token_from_the_workers(version: str) -> None:
    cluster = enabled(version)
    assert exposures(cluster)
    assert "would exit with 1" not in cluster.run("plan").text
    assert cluster.run("up").require_success().warnings == []
    require_moved(cluster)
    assert not cluster.run("up").require_success().changed


def require_decision(cluster: Cluster, command: str) -> None:
    result = cluster.run(command)
    assert (result.code, result.last["reason"]) == (1, "KB_DECISION")
    assert "gateway keeps its old pods" in result.text and " on w-1" in result.text


def cordon(cluster: Cluster, is_on: bool) -> None:
    cluster.patch("nodes", "cp-1", spec={"unschedulable": is_on})


@pytest.mark.parametrize("version", ["per Node", long("anywhere")])
def test_without_room_the_old_pods_stay(version: str) -> None:
    cluster = enabled(version)
    cordon(cluster, True)
    before = gateway_pods(cluster)
    for command in ("addon enable gateway", "up"):
        require_decision(cluster, command)
    assert gateway_pods(cluster) == before
    assert bool(cluster.store.get("serviceaccounts", OLD_ACCOUNT)) == (version == "per Node")
    assert exposures(cluster)
    assert cluster.run("status").last["missing"] == []
    cordon(cluster, False)
    cluster.run("addon enable gateway").require_success()
    require_moved(cluster)


def test_the_old_pods_stay_if_only_the_scheduler_sees_that_there_is_no_room() -> None:
    cluster = enabled("per Node")
    before, start = gateway_pods(cluster), cluster.centre.now
    with mock.patch.object(scheduler, "_obstacle", return_value="Too many pods"):
        require_decision(cluster, "addon enable gateway")
    assert cluster.centre.now - start < 30
    assert before.items() <= gateway_pods(cluster).items()
    assert cluster.store.get("clusterrolebindings", "contour")


def taints_file(cluster: Cluster, taints: dict[str, Any]) -> str:
    roles = {name: "control-plane" if name.startswith("cp") else "worker" for name in taints}
    hosts = [
        {"name": n, "role": roles[n], "address": cluster[n].address, "taints": taints[n]} for n in taints
    ]
    document = {"apiVersion": "kubeboot.io/v1alpha1", "kind": "Cluster", "hosts": hosts}
    return cluster.centre.write("taints.yaml", json.dumps(document))


def tolerated(cluster: Cluster) -> set[tuple[str, str]]:
    found = cluster.store.get("deployments", CONTROLLER)["spec"]["template"]["spec"]["tolerations"]
    return {(each["key"], each["effect"]) for each in found}


@pytest.mark.long
def test_the_controller_follows_the_control_planes_taints() -> None:
    cluster, chance = enabled(), random.Random(105)  # noqa: S311 - test cases
    for _ in range(2):
        taints = {
            name: [{"key": f"k{chance.randrange(999)}", "effect": chance.choice(("NoSchedule", "NoExecute"))}]
            for name in ("cp-1", "cp-2", "w-1")
        }
        line = f"up --config {taints_file(cluster, taints)}"
        cluster.run_on("workstation", line).require_success()
        expected = {name: (taint["key"], taint["effect"]) for name, [taint] in taints.items()}
        assert tolerated(cluster) & set(expected.values()) == {expected["cp-1"], expected["cp-2"]}
        assert not cluster.run_on("workstation", line).require_success().changed
    cordon(cluster, True)
    cluster.patch("nodes", "cp-1", spec={"taints": [{"key": CORDON, "effect": "NoSchedule"}]})
    assert cluster.run_on("cp-1", "addon enable gateway --no-wait").require_success().last["changed"] == 0


def context(cluster: Cluster, secret: str, directory: Path, *, is_server: bool) -> ssl.SSLContext:
    data = cluster.store.get("secrets", f"projectcontour/{secret}")["data"]
    assert data.keys() == {"ca.crt", "tls.crt", "tls.key"}
    (directory / secret).write_bytes(base64.b64decode(data["tls.crt"]) + base64.b64decode(data["tls.key"]))
    made = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
    made.verify_mode = ssl.CERT_REQUIRED
    made.verify_flags |= 0x200000  # X509_V_FLAG_NO_CHECK_TIME: the data centre has its own clock
    made.load_cert_chain(directory / secret)
    made.load_verify_locations(cadata=base64.b64decode(data["ca.crt"]).decode())
    return made


def shake_hands(cluster: Cluster, server: str, client: str, directory: Path) -> None:
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    caller = context(cluster, client, directory, is_server=False).wrap_bio(
        down, up, server_hostname="contour"
    )
    callee = context(cluster, server, directory, is_server=True).wrap_bio(up, down, server_side=True)
    for side in (caller, callee):
        with pytest.raises(ssl.SSLWantReadError):
            side.do_handshake()
    caller.do_handshake()
    callee.do_handshake()


def test_envoy_and_contour_accept_each_other_also_after_a_secret_was_lost(tmp_path: Path) -> None:
    cluster = enabled()
    shake_hands(cluster, "contour-xds", "envoy-xds", tmp_path)
    with pytest.raises(ssl.SSLCertVerificationError):  # a worker cannot pose as Contour
        shake_hands(cluster, "envoy-xds", "envoy-xds", tmp_path)
    cluster.store.delete("secrets", "projectcontour/envoy-xds")
    cluster.run("addon enable gateway").require_success()
    shake_hands(cluster, "contour-xds", "envoy-xds", tmp_path)


@pytest.mark.long
def test_an_upgrade_moves_the_controller() -> None:
    cluster = enabled("per Node")
    cluster.run(f"upgrade apply {clusters.NEW} --yes").require_success()
    require_moved(cluster)
