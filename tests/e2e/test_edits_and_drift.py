"""`plan`, `doctor` and `status` detect edited files and deleted objects, and no manual edit is lost."""

from __future__ import annotations

import re

import pytest

from tests.e2e.support.harness import Lab, Machine, await_health
from tests.e2e.support.kube import kubectl
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=2, workers=1)]

CONFIG = "/etc/containerd/config.toml"
NEW_ROOT = "/var/lib/etcd/containerd"
"""A volume that a worker does not use: overlayfs does not work on a lab machine's root file system."""
MOVE_ROOT = f"""
systemctl stop kubelet
for task in $(ctr -n k8s.io tasks ls -q); do ctr -n k8s.io tasks rm -f "$task" || true; done
systemctl stop containerd
mkdir -p {NEW_ROOT} && mv /var/lib/containerd/* {NEW_ROOT}
sed -i 's|^version = 3|&\\nroot = "{NEW_ROOT}"|' {CONFIG}
systemctl start containerd kubelet
timeout 120 sh -c 'until pgrep -x kube-proxy && pgrep -x flanneld; do sleep 1; done'
"""


def kept_copy(machine: Machine, output: str, subject: str) -> str:
    found = re.search(rf"{subject} was edited.*? a copy was saved as ([^\s;]+)", output)
    assert found, output
    return machine.run("cat", found[1]).out


def test_every_machine_is_healthy_after_up(lab: Lab) -> None:
    assert "overwrites" not in kubeboot(lab, "up").err
    await_health(*lab.machines)
    lab["cp-2"].run("kubeboot", "status")


def test_a_joined_control_plane_detects_and_restores_deleted_cluster_objects(lab: Lab) -> None:
    joined = lab["cp-2"]
    kubectl(joined, "-n", "kube-system", "delete", "ds/kube-proxy", "cm/kubelet-config", "cm/kubeboot-config")
    kubectl(joined, "-n", "kube-public", "delete", "cm/cluster-info")
    status, doctor = (joined.run("kubeboot", name, check=False) for name in ("status", "doctor"))
    assert status.code == doctor.code == 1 and "kubeboot-config does not exist" in status.out
    for step in ("proxy/daemonset-kube-proxy", "cluster/kubelet-config", "cluster/info"):
        assert f"Drift-{step}" in doctor.out + doctor.err
    assert "KB_NO_CLUSTER_INFO" in joined.run("kubeboot", "token", "create", check=False).err
    processes = joined.run("pidof", "etcd", "kube-apiserver").out
    joined.run("kubeboot", "init")
    assert joined.run("pidof", "etcd", "kube-apiserver").out == processes
    await_health(lab["cp-1"], joined)
    kubeboot(lab, "plan")


def test_a_control_plane_that_joined_restores_its_api_server(lab: Lab) -> None:
    joined = lab["cp-2"]
    joined.run("rm", "/etc/kubernetes/manifests/kube-apiserver.yaml")
    joined.run("timeout", "90", "sh", "-c", "while pidof kube-apiserver; do sleep 1; done")
    doctor = joined.run("kubeboot", "doctor", check=False)
    assert "manifests/kube-apiserver.yaml" in doctor.out + doctor.err
    joined.run("kubeboot", "init")
    await_health(joined)


@pytest.mark.parametrize("name", ["cp-1", "cp-2"])
def test_a_deleted_etcd_manifest_is_restored_without_quorum(lab: Lab, name: str) -> None:
    machine = lab[name]
    machine.run("rm", "/etc/kubernetes/manifests/etcd.yaml")
    machine.run("timeout", "90", "sh", "-c", "while pidof etcd; do sleep 1; done")
    assert "manifests/etcd.yaml" in machine.run("kubeboot", "doctor", check=False).out
    machine.run("kubeboot", "init")
    await_health(lab["cp-1"], lab["cp-2"])


def test_manual_edits_are_reported_and_backed_up(lab: Lab, cp: Machine) -> None:
    worker = lab["worker-1"]
    worker.run("sh", "-c", "echo 'maxPods: 77' >>/var/lib/kubelet/config.yaml; echo >>/opt/cni/bin/portmap")
    removal = '[{"op": "remove", "path": "/spec/template/spec/containers/0/resources/limits"}]'
    kubectl(cp, "-n", "kube-system", "patch", "deployment/coredns", "--type=json", "-p", removal)
    planned = kubeboot(lab, "plan", code=10).out
    assert "config.yaml was edited" in planned and "resources.limits removed" in planned
    warned = kubeboot(lab, "up").err
    assert warned.count("overwrites") == 3, warned
    assert "maxPods: 77" in kept_copy(worker, warned, "config.yaml")
    assert "kind: Deployment" in kept_copy(cp, warned, "kube-system/coredns")


def test_containerds_moved_root_is_refused_until_it_is_in_a_drop_in(lab: Lab) -> None:
    worker = lab["worker-1"]
    worker.run("sh", "-ec", MOVE_ROOT)
    runtime = worker.run("pidof", "containerd").out
    assert "conf.d/50-local.toml" in kubeboot(lab, "up", code=1).err
    assert worker.run("pidof", "containerd").out == runtime
    worker.put("/etc/containerd/conf.d/50-local.toml", f'root = "{NEW_ROOT}"\n'.encode())
    assert NEW_ROOT in kept_copy(worker, kubeboot(lab, "up").err, "config.toml")
    await_health(worker)
    assert len(worker.run("pidof", "kube-proxy").out.split()) == 1
