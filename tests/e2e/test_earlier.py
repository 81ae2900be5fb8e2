"""The current kubeboot manages a cluster that an earlier kubeboot created with custom settings."""

from __future__ import annotations

import json
from typing import Any

import pytest
from lablib import lock

from tests.e2e.support import earlier
from tests.e2e.support.earlier import NEWEST, PATIENT
from tests.e2e.support.harness import Lab, Machine, difference, eventually, snapshot
from tests.e2e.support.kube import ADMIN, kubectl
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=2)]

MANAGER = "/etc/kubernetes/manifests/kube-controller-manager.yaml"
OWN = f"""{NEWEST}
clusterName: prod
networking: {{podSubnet: 10.50.0.0/16, serviceSubnet: 10.97.0.0/16}}
single: true
kubelet: {{maxPods: 60}}
node: {{labels: {{disk: ssd}}}}
"""
TAINTED = f"{NEWEST}\nnode: {{taints: [{{key: gpu, value: 'yes', effect: NoSchedule}}]}}\n"


@pytest.fixture(scope="module")
def lab(lab: Lab) -> Lab:
    """Install the earlier kubeboot, with custom settings, on cp-1 and worker-1."""
    earlier.share_bundle(lab, lock.load())
    for name, config in (("cp-1", OWN), ("worker-1", TAINTED)):
        earlier.install(lab[name], earlier.OLDEST, config)
    return lab


@pytest.fixture(scope="module")
def before(lab: Lab) -> dict[str, dict[str, str]]:
    return {machine.name: snapshot(machine) for machine in lab.machines}


@pytest.fixture(scope="module")
def was(lab: Lab, before: dict[str, dict[str, str]]) -> dict[str, Any]:
    """Create the cluster and return its initial settings."""
    cp = lab["cp-1"]
    earlier.make_cluster(cp, lab["worker-1"])
    kubectl(cp, "create", "configmap", "kept", "--from-literal=a=b")
    found = settings(cp)
    assert found["ranges"] == ["--cluster-cidr=10.50.0.0/16", "--service-cluster-ip-range=10.97.0.0/16"]
    assert found["taints"] == {"cp-1": [], "worker-1": ["gpu"]}
    return found


def settings(cp: Machine) -> dict[str, Any]:
    """Return everything that later runs must preserve. Wait for the API, as haproxy may be restarting."""
    ready = ("kubectl", "--kubeconfig", ADMIN, "get", "--raw", "/readyz")
    eventually("the API server", 60, lambda: cp.run(*ready, check=False).code == 0)
    manager = cp.run("cat", MANAGER).out.replace('"', "").split()
    nodes = [n for n in json.loads(kubectl(cp, "get", "nodes", "-o", "json"))["items"]
             if n["metadata"]["name"] != "worker-2"]  # fmt: skip
    return {
        "ranges": sorted(w for w in manager if w.startswith(("--cluster-cidr", "--service-cluster-ip"))),
        "taints": {
            n["metadata"]["name"]: [t["key"] for t in n["spec"].get("taints", ()) if "/" not in t["key"]]
            for n in nodes
        },
        "leading taints": [t for t in nodes[0]["spec"].get("taints", ()) if "control-plane" in t["key"]],
        "ids": {n["metadata"]["name"]: n["metadata"]["uid"] for n in nodes},
        "disk": nodes[0]["metadata"]["labels"].get("disk"),
        "pods": [n["status"]["capacity"]["pods"] for n in nodes],
        "data": kubectl(cp, "get", "configmap", "kept", "-o", "jsonpath={.metadata.uid} {.data}"),
        "authority": cp.run("sha256sum", "/etc/kubernetes/pki/ca.crt", "/etc/kubernetes/pki/sa.key").out,
    }


def test_status_and_doctor_work_on_the_old_cluster(lab: Lab, was: dict[str, Any]) -> None:
    status = json.loads(lab["cp-1"].run("kubeboot", "status", "-o", "json").out)
    assert {node["name"] for node in status["nodes"] if node["ready"]} == {"cp-1", "worker-1"}
    for name in ("cp-1", "worker-1"):
        told = lab[name].run("kubeboot", "doctor", check=False).out.splitlines()
        errors = [line for line in told if "[ERROR" in line and "[ERROR Disk" not in line]
        assert [line for line in errors if "[ERROR Drift-" not in line] == []


def test_init_without_flags_keeps_the_settings(lab: Lab, was: dict[str, Any]) -> None:
    lab["cp-1"].run("kubeboot", "init", *PATIENT)
    assert settings(lab["cp-1"]) == was
    assert "nothing changed" in lab["cp-1"].run("kubeboot", "init", *PATIENT).err


def test_an_existing_worker_and_a_new_worker_join(lab: Lab, was: dict[str, Any]) -> None:
    command = lab["cp-1"].run("kubeboot", "token", "create", "--print-join-command").out.split()
    for name in ("worker-1", "worker-2"):
        lab[name].run(*command, *PATIENT)
    assert settings(lab["cp-1"]) == was
    assert "worker-2" in kubectl(lab["cp-1"], "get", "nodes", "-o", "name")


def test_up_takes_over_the_cluster_and_keeps_the_settings(lab: Lab, was: dict[str, Any]) -> None:
    kubeboot(lab, "up", *PATIENT)
    assert settings(lab["cp-1"]) == was


def test_the_api_server_verifies_kubelets_once_all_have_certificates(lab: Lab, was: dict[str, Any]) -> None:
    manifest = lab["cp-1"].run("cat", "/etc/kubernetes/manifests/kube-apiserver.yaml").out
    assert "--kubelet-certificate-authority=" in manifest
    for node in ("cp-1", "worker-1", "worker-2"):
        kubectl(lab["cp-1"], "get", "--raw", f"/api/v1/nodes/{node}/proxy/healthz")


def test_reset_removes_the_changes_of_both_kubeboot_versions(
    lab: Lab, before: dict[str, dict[str, str]], was: Any
) -> None:
    for machine in reversed(lab.machines):
        machine.run("kubeboot", "reset", "--yes", *PATIENT)
        left = difference(before[machine.name], snapshot(machine))
        # An earlier journal does not distinguish the kubelet's state from files that were already there.
        assert [line for line in left if not line.startswith("+ files: /var/lib/kubelet/")] == []
