"""Kubernetes' authority and etcd's change while a cluster is in use."""

from __future__ import annotations

import pytest

from tests.e2e.harness import Lab, await_health
from tests.e2e.test_cluster import FETCH
from tests.e2e.test_ha import eventually
from tests.e2e.test_rotate_ca import PKI, in_use, killed_at, rotate, starts
from tests.e2e.test_up import kubeboot
from tests.e2e.test_upgrade import KUBECTL, using

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=3, workers=2)]


def workloads(lab: Lab) -> dict[str, str]:
    """When the containers of the user's own pods were started."""
    return {name: started for name, started in starts(lab).items() if name.startswith("web-")}


def knows_new_services(lab: Lab) -> None:
    """The cluster's own pods reach the API by new connections: a new Service has a name, and answers."""
    cp = lab["cp-1"]
    cp.run("pkill", "-x", "kube-apiserver")
    expose = (*KUBECTL, "expose", "deployment", "web", "--name=late", "--port=80")
    eventually("a new Service", 120, lambda: cp.run(*expose, check=False).code == 0)
    ask = (*KUBECTL, "exec", "deployment/web", "--", *FETCH, "http://late")
    eventually("its name", 60, lambda: cp.run(*ask, check=False).code == 0)
    cp.run(*KUBECTL, "delete", "service", "late")


def test_kubernetes_authority_changes_without_a_failed_request(lab: Lab) -> None:
    kubeboot(lab, "up")
    cp = lab["cp-1"]
    cp.run("cp", "/etc/kubernetes/admin.conf", "/root/old.conf")
    authority = cp.run("cat", f"{PKI}/ca.crt").out
    with in_use(lab):
        pods = workloads(lab)
        rotate(lab, "ca", "--until", "trust")
        lab["worker-1"].run("systemctl", "stop", "kubelet")  # as a run that was killed there leaves it
        rotate(lab, "ca")
        assert workloads(lab) == pods
    require_whole(lab)
    assert cp.run("cat", f"{PKI}/ca.crt").out != authority
    old = cp.run("kubectl", "--kubeconfig", "/root/old.conf", "get", "nodes", check=False)
    assert old.code != 0
    knows_new_services(lab)
    logs = (*KUBECTL, "logs", "deployment/web")
    eventually("logs", 10, lambda: cp.run(*logs, check=False).code == 0)  # by a new connection to the kubelet


def test_etcds_authority_changes_and_returns_without_a_failed_request(lab: Lab) -> None:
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
    assert {machine.run("cat", name).out for machine in lab.machines[:3]} != {authority}


def require_whole(lab: Lab) -> None:
    """The cluster needs nothing. A scheduler ends when no API server answers, and starts again."""
    await_health(lab["cp-1"], seconds=180)
    kubeboot(lab, "plan")
