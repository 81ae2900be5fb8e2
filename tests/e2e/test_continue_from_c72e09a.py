"""An operator updates kubeboot from commit c72e09a, which wrote the first format of the journal.

A cluster with custom settings keeps them through a snapshot restore, `init`, `join` and `up`, and is then
reset. For a second cluster, the current kubeboot's first change is an upgrade.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
from lablib import lock

from tests.e2e.support import addons, earlier
from tests.e2e.support.earlier import NEWEST, PATIENT
from tests.e2e.support.harness import Lab, Machine, await_health, difference, eventually, snapshot
from tests.e2e.support.kube import KUBECTL, images, items, kubectl, ready, versions
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.restoring import write_inventory
from tests.e2e.support.upgrading import NEW, OLD
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=2, since="1.36")]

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
def before(lab: Lab) -> dict[str, dict[str, str]]:
    """Install the earlier kubeboot, and return the state of the machines."""
    earlier.share_bundle(lab, lock.load())
    for name, config in (("cp-1", OWN), ("worker-1", TAINTED)):
        earlier.install(lab[name], earlier.OLDEST, config)
    return {machine.name: snapshot(machine) for machine in lab.machines}


@pytest.fixture(scope="module")
def was(lab: Lab, before: dict[str, dict[str, str]]) -> dict[str, Any]:
    """Create the cluster and return its initial settings."""
    cp = lab["cp-1"]
    earlier.make_cluster(cp, lab["worker-1"])
    earlier.save_snapshot(cp)
    found = settings(cp)
    assert found["ranges"] == ["--cluster-cidr=10.50.0.0/16", "--service-cluster-ip-range=10.97.0.0/16"]
    assert found["taints"] == {"cp-1": [], "worker-1": ["gpu"]}
    return found


def settings(cp: Machine) -> dict[str, Any]:
    """Return everything that later runs must preserve. Wait for the API, as haproxy may be restarting."""
    eventually("the API server", 60, lambda: cp.run(*KUBECTL, "get", "--raw=/readyz", check=False).code == 0)
    manager = cp.run("cat", MANAGER).out.replace('"', "").split()
    nodes = [n for n in items(cp, "nodes") if n["metadata"]["name"] != "worker-2"]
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


def test_a_snapshot_is_restored_on_the_unchanged_machine(cp: Machine) -> None:
    earlier.restore_snapshot(cp)


def test_init_without_flags_keeps_the_settings(cp: Machine, was: dict[str, Any]) -> None:
    cp.run("kubeboot", "init", *PATIENT)
    assert settings(cp) == was
    assert "nothing changed" in cp.run("kubeboot", "init", *PATIENT).err


def test_the_snapshot_is_restored_after_all_machines_are_updated(lab: Lab, cp: Machine) -> None:
    lab["worker-1"].run(*join_command(cp), *PATIENT)
    cp.run("kubeboot", "init", *PATIENT)  # the API server verifies kubelets once all have a certificate
    await_health(cp, lab["worker-1"])
    earlier.restore_snapshot(cp)
    cp.run("kubeboot", "init", *PATIENT)


def test_an_existing_worker_and_a_new_worker_join(lab: Lab, cp: Machine, was: dict[str, Any]) -> None:
    for name in ("worker-1", "worker-2"):
        lab[name].run(*join_command(cp), *PATIENT)
    assert settings(cp) == was
    assert "worker-2" in ready(cp)


def test_up_keeps_the_settings_and_verifies_the_kubelets(lab: Lab, cp: Machine, was: dict[str, Any]) -> None:
    kubeboot(lab, "up", *PATIENT)
    assert settings(cp) == was
    cp.run("grep", "-e", "--kubelet-certificate-authority=", "/etc/kubernetes/manifests/kube-apiserver.yaml")
    for machine in lab.machines:
        kubectl(cp, "get", "--raw", f"/api/v1/nodes/{machine.name}/proxy/healthz")
    assert addons.enabled(cp) == []
    await_health(*lab.machines)


def test_reset_removes_the_changes_of_both_versions(lab: Lab, before: dict[str, dict[str, str]]) -> None:
    lab["cp-1"].run("rm", "-f", earlier.SNAPSHOT)
    for machine in reversed(lab.machines):
        machine.run("kubeboot", "reset", "--yes", *PATIENT)
        left = difference(before[machine.name], snapshot(machine))
        # An earlier journal does not distinguish the kubelet's state from files that were already there.
        assert [line for line in left if not line.startswith("+ files: /var/lib/kubelet/")] == []


def test_an_unchanged_cluster_is_upgraded_to_the_next_minor(lab: Lab, cp: Machine, place: Path) -> None:
    worker, inventory = lab["worker-1"], write_inventory(lab, place / "hosts.json", "cp-1", "worker-1")
    earlier.share_bundle(lab, lock.load(minor="1.36"))
    for machine in (cp, worker):
        # Remove the state of the newer kubelet, but keep the lab's eviction thresholds.
        machine.run("find", "/var/lib/kubelet", "-mindepth", "1", "!", "-path", "*/config.yaml.d*", "-delete")
        earlier.install(machine, earlier.OLDEST, f"{earlier.HEAD}kubernetesVersion: {OLD}\n")
    earlier.make_cluster(cp, worker)
    assert set(versions(lab).values()) == {OLD}
    kubectl(cp, "create", "configmap", "kept", "--from-literal=a=b")
    kubeboot(lab, "upgrade", "plan", code=10, inventory=inventory)
    kubeboot(lab, "upgrade", "apply", "1.37", inventory=inventory)
    assert set(versions(lab).values()) == {NEW} and OLD not in images(lab)
    assert kubectl(cp, "get", "configmap", "kept", "-o", "jsonpath={.data.a}") == "b"
    await_health(cp)
    kubeboot(lab, "up", inventory=inventory)
    kubeboot(lab, "plan", inventory=inventory)
