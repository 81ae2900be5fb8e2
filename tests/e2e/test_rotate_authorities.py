"""Rotate the Kubernetes CA and the etcd CA while the cluster is in use."""

from __future__ import annotations

import pytest

from tests.e2e.support.harness import Lab, await_health, eventually
from tests.e2e.support.kube import FETCH, KUBECTL
from tests.e2e.support.rotating import PKI, in_use, killed_at, rotate, starts
from tests.e2e.support.traffic import using
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=3, workers=2)]


def workloads(lab: Lab) -> dict[str, str]:
    """Return the container start times of the workload pods."""
    return {name: started for name, started in starts(lab).items() if name.startswith("web-")}


def knows_new_services(lab: Lab) -> None:
    """Assert that system pods can open new API connections: a new Service must resolve and respond."""
    cp = lab["cp-1"]
    cp.run("pkill", "-x", "kube-apiserver")
    expose = (*KUBECTL, "expose", "deployment", "web", "--name=late", "--port=80")
    eventually("a new Service", 120, lambda: cp.run(*expose, check=False).code == 0)
    ask = (*KUBECTL, "exec", "deployment/web", "--", *FETCH, "http://late")
    eventually("its name", 60, lambda: cp.run(*ask, check=False).code == 0)
    cp.run(*KUBECTL, "delete", "service", "late")


def test_the_kubernetes_ca_is_rotated_without_a_failed_request(lab: Lab) -> None:
    kubeboot(lab, "up")
    cp = lab["cp-1"]
    cp.run("cp", "/etc/kubernetes/admin.conf", "/root/old.conf")
    authority = cp.run("cat", f"{PKI}/ca.crt").out
    with in_use(lab):
        pods = workloads(lab)
        rotate(lab, "ca", "--until", "trust")
        lab["worker-1"].run("systemctl", "stop", "kubelet")  # the state that a killed run leaves
        rotate(lab, "ca")
        assert workloads(lab) == pods
    require_whole(lab)
    assert cp.run("cat", f"{PKI}/ca.crt").out != authority
    old = cp.run("kubectl", "--kubeconfig", "/root/old.conf", "get", "nodes", check=False)
    assert old.code != 0
    knows_new_services(lab)
    logs = (*KUBECTL, "logs", "deployment/web")
    eventually("logs", 10, lambda: cp.run(*logs, check=False).code == 0)  # needs a new kubelet connection


def test_the_etcd_ca_rotation_is_rolled_back_and_repeated_without_a_failed_request(lab: Lab) -> None:
    kubeboot(lab, "up")
    cp, name = lab["cp-1"], f"{PKI}/etcd/ca.crt"
    authority = cp.run("cat", name).out
    with in_use(lab), using(cp, "api") as api:
        pods = workloads(lab)
        rotate(lab, "etcd-ca", "--until", "sign")
        rotate(lab, "etcd-ca", "--undo")
        assert cp.run("cat", name).out == authority
        killed_at(lab, "✓ cp-2  Stop the static pods", "etcd-ca", "-v")
        rotate(lab, "etcd-ca")
        assert workloads(lab) == pods
    print(f"API: {len(api.good)} writes, {len(api.failed)} failed, longest gap {api.gap:.1f} s")
    assert api.gap < 5
    require_whole(lab)
    [rotated] = {machine.run("cat", name).out for machine in lab.machines[:3]}
    assert rotated != authority


def require_whole(lab: Lab) -> None:
    """Assert that the cluster is healthy and that `plan` finds no changes.

    The wait allows for a scheduler, which exits and restarts when no API server responds.
    """
    await_health(lab["cp-1"], seconds=180)
    kubeboot(lab, "plan")
