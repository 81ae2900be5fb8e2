"""An adopted dual-stack kubeadm cluster keeps both IPv4 and IPv6."""

from __future__ import annotations

import pytest

from tests.e2e.support import adoption, kubeadm_cluster
from tests.e2e.support.harness import Lab, Machine
from tests.e2e.support.ip_families import check_network
from tests.e2e.support.kube import kubectl
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1, ipv6=True)]

RANGES = {"podSubnet": "10.244.0.0/16,fd00:244::/56", "serviceSubnet": "10.96.0.0/12,fd00:96::/112"}
NETWORK = '"Network": "10.244.0.0/16",'
FORWARD = (
    "echo net.ipv6.conf.all.forwarding=1 >>/etc/sysctl.d/k8s.conf && sysctl -q -p /etc/sysctl.d/k8s.conf"
)


def test_the_cluster_is_adopted_without_a_failed_request(lab: Lab, cp: Machine) -> None:
    def before_init() -> None:
        both = f'{NETWORK} "EnableIPv6": true, "IPv6Network": "fd00:244::/56",'
        cp.run("sed", "-i", f"s|{NETWORK}|{both}|", "/etc/bench/flannel.yaml")
        for machine in lab.machines:
            machine.run("sh", "-c", FORWARD)

    kubeadm_cluster.make(lab, before_init=before_init, settings={"networking": RANGES})
    adoption.deploy(cp, "shop")
    before = adoption.started(cp)
    with adoption.without_failed_requests(lab["worker-1"]):
        kubeboot(lab, "adopt")
    assert adoption.started(cp) == before
    assert "kubeboot.io/inputs" in kubectl(cp, "-n", "kube-flannel", "get", "daemonset", "-o", "yaml")
    adoption.require_nothing_left(lab, "cp-1", "worker-1")
    check_network(lab, [4, 6])
