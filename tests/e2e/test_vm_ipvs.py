"""A kubeadm cluster whose kube-proxy uses IPVS is adopted and upgraded.

IPVS needs kernel modules and a privileged pod, so these tests run in order on the virtual machine.
"""

from __future__ import annotations

import pytest

from tests.e2e.support import kubeadm_cluster, virtual
from tests.e2e.support.harness import Lab, Machine, await_health
from tests.e2e.support.kube import versions
from tests.e2e.support.upgrading import NEW, OLD
from tests.e2e.support.virtual import PATIENCE, SLOW, kubectl
from tests.e2e.support.vm_ipvs import SERVICE, undisturbed

pytestmark = [pytest.mark.vm, pytest.mark.machines(provider="qemu", since="1.36")]


@pytest.fixture(scope="module", autouse=True)
def cluster(lab: Lab, cp: Machine) -> None:
    cp.run("modprobe", "--all", "ip_vs", "ip_vs_rr")
    # The cluster gets Debian 12's containerd, whose pods reject signals from Debian 13's profile for runc.
    cp.run("apparmor_parser", "--remove", "/etc/apparmor.d/runc")
    kubeadm_cluster.make(lab, OLD, proxy_mode="ipvs")
    kubectl(cp, "taint", "nodes", "--all", "node-role.kubernetes.io/control-plane-")
    virtual.start(cp, virtual.pod("web", virtual.container("web")))
    kubectl(cp, "expose", "pod", "web", "--port=80", f"--cluster-ip={SERVICE}")
    virtual.eventually(
        "the Service", PATIENCE, lambda: not cp.run("curl", "-sfm9", SERVICE, check=False).code
    )


def test_the_cluster_is_adopted_without_a_failed_request(lab: Lab, cp: Machine) -> None:
    with undisturbed(cp):
        virtual.from_workstation(lab, "adopt", "--yes", *SLOW)


def test_the_cluster_is_upgraded_without_a_failed_request(lab: Lab, cp: Machine) -> None:
    with undisturbed(cp):
        virtual.from_workstation(lab, "upgrade", "apply", "1.37", "--yes", *SLOW)
    assert versions(lab) == {cp.name: NEW}
    virtual.eventually("DNS", PATIENCE, lambda: virtual.dns(cp) == "10.96.0.1")
    await_health(cp, seconds=300)
