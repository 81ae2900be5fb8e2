"""Operate, upgrade and roll back an adopted cluster of the oldest minor version, which has etcd 3.5."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.e2e.support import kubeadm_cluster
from tests.e2e.support.harness import Lab, Machine, await_health, members
from tests.e2e.support.kube import images, kubectl, versions
from tests.e2e.support.workstation import kubeboot
from tests.e2e.test_upgrade_minors import ETCD, OLDEST, PLANES, VERSIONS, watching_etcd

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=3, workers=1)]

QUOTA = 4 << 30
SETTINGS = f"""
apiVersion: kubeboot.io/v1alpha1
kind: Cluster
profile: default
etcd:
  featureGates: {{CompactHashCheck: true}}
  extraArgs: [{{name: quota-backend-bytes, value: "{QUOTA}"}}, {{name: corrupt-check-time, value: 5h}}]
"""
"""These settings use the names from later etcd versions."""


def require_whole(lab: Lab, version: str) -> None:
    """Assert that all machines run this version and are healthy, and that `plan` finds no changes."""
    assert versions(lab) == {machine.name: version for machine in lab.machines}
    assert members(lab["cp-1"]) == dict.fromkeys(PLANES, True)
    await_health(*lab.machines)
    kubeboot(lab, "plan")


@contextmanager
def stale_bridge(machine: Machine) -> Iterator[None]:
    """Give the bridge an earlier pod CIDR, as `kubeadm reset` leaves it, and assert that it is removed."""
    address = "10.244.99.1/24"
    machine.run("ip", "link", "add", "cni0", "type", "bridge", check=False)  # a pod may have created it
    machine.run("ip", "address", "add", address, "dev", "cni0")
    yield
    assert address not in machine.run("ip", "address").out


def test_the_cluster_is_adopted(lab: Lab) -> None:
    kubeadm_cluster.make(lab, OLDEST)
    with stale_bridge(lab["worker-1"]):
        assert "StalePodCIDR" in kubeboot(lab, "adopt").err
    require_whole(lab, OLDEST)


def test_up_resets_a_pod_network_with_a_stale_pod_cidr(lab: Lab) -> None:
    with stale_bridge(lab["worker-1"]):
        kubeboot(lab, "up")
    await_health(lab["worker-1"])


def test_up_applies_new_settings(lab: Lab, cp: Machine, tmp_path: Path) -> None:
    (tmp_path / "cluster.yaml").write_text(SETTINGS)
    kubeboot(lab, "up", "--config", str(tmp_path / "cluster.yaml"))
    assert "--experimental-corrupt-check-time=5h" in cp.run("pgrep", "-ax", "etcd").out
    assert "--authentication-config=" in cp.run("pgrep", "-ax", "kube-apiserver").out
    status = json.loads(cp.run("kubeboot", "etcd", "status", "-o", "json").out)
    assert [each["dbQuotaBytes"] for each in status["members"]] == [QUOTA] * 3


def test_certificates_are_renewed(cp: Machine) -> None:
    files = ("/etc/kubernetes/pki/apiserver.crt", "/etc/kubernetes/pki/etcd/server.crt")
    before = {cp.run("cat", path).out for path in files}
    cp.run("kubeboot", "certs", "renew")
    assert before.isdisjoint(cp.run("cat", path).out for path in files)
    await_health(cp)


def test_a_snapshot_is_restored_and_the_other_machines_join_again(lab: Lab, cp: Machine) -> None:
    kubectl(cp, "create", "configmap", "kept")
    cp.run("kubeboot", "etcd", "snapshot", "save")
    kubectl(cp, "delete", "configmap", "kept")
    cp.run("kubeboot", "etcd", "snapshot", "restore", "latest", "--yes")
    kubectl(cp, "get", "configmap", "kept")
    assert members(cp) == {"cp-1": True}
    for name in (*PLANES[1:], "worker-1"):
        lab[name].run("kubeboot", "reset", "--yes")
    kubeboot(lab, "up")
    require_whole(lab, OLDEST)


def test_abort_rolls_back_both_kubernetes_and_etcd_after_a_minor_upgrade(lab: Lab, cp: Machine) -> None:
    with watching_etcd(lab, ETCD[1], ETCD[2], ETCD[1]):
        kubeboot(lab, "upgrade", "apply", "1.34")
        require_whole(lab, VERSIONS["1.34"])
        kubectl(cp, "create", "configmap", "later")
        kubeboot(lab, "upgrade", "abort")
    require_whole(lab, OLDEST)
    assert VERSIONS["1.34"] not in images(lab)
    kubectl(cp, "get", "configmap", "later")
