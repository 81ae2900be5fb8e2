"""Adopt a cluster with kubespray's layout using its kubespray inventory, and upgrade it."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.e2e.support import adoption, calico, kubespray_cluster
from tests.e2e.support.adoption import without_failed_requests
from tests.e2e.support.harness import Lab, Machine, await_health
from tests.e2e.support.kube import kubectl
from tests.e2e.support.kubespray_cluster import DNS_CACHE, KUBELET, OPEN_FILES
from tests.e2e.support.upgrading import NEW, OLD, require_version
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1, since="1.36")]

OWNERS = (
    "systemctl show -p MainPID etcd; readlink /etc/kubernetes/pki; "
    "find /etc/ssl/etcd /etc/containerd/config.toml /etc/kubernetes/manifests/*.yml -printf '%p %u %m %T@\\n'"
)
WORKLOADS = ("ds/kube-proxy", "ds/nodelocaldns", "ds/calico-node", "deployment/coredns", "service/coredns")
NAMED = ("etcd", "pod network", "cluster DNS", "KubeProxy", "nodelocaldns", "nginx-proxy")
BUDGET = ("create", "poddisruptionbudget", "web", "--selector=app=web", "--min-available=1")


@pytest.fixture(scope="module")
def hosts(lab: Lab, place: Path) -> Path:
    return kubespray_cluster.write_inventory(lab, place)


def owners_parts(lab: Lab) -> list[str]:
    """Return the user-managed state that neither the adoption nor the upgrade may change."""
    return [
        kubectl(lab["cp-1"], "-n", "kube-system", "get", *WORKLOADS, "-o", "jsonpath={.items[*].spec}"),
        *(machine.run("sh", "-c", OWNERS, check=False).out for machine in lab.machines),
        *map(calico.state, lab.machines),
    ]


def require_working(lab: Lab, cp: Machine) -> None:
    await_health(*lab.machines)
    script = "cat /etc/resolv.conf; ulimit -Hn; wget -qO- web.default.svc.cluster.local"
    seen = kubectl(cp, "exec", "deployment/web", "--", "sh", "-c", script)
    assert DNS_CACHE in seen and f"\n{OPEN_FILES}\n" in seen and "It works" in seen
    for machine in lab.machines:
        config = json.loads(kubectl(cp, "get", "--raw", f"/api/v1/nodes/{machine.name}/proxy/configz"))
        assert config["kubeletconfig"]["kubeReserved"] == KUBELET["kubeReserved"]
        assert "--runtime-cgroups=" in machine.run("pgrep", "-ax", "kubelet").out


def test_the_plan_reports_kubespray_and_the_components_that_stay_user_managed(lab: Lab, hosts: Path) -> None:
    kubespray_cluster.make(lab, OLD)
    adoption.deploy(lab["cp-1"])
    kubectl(lab["cp-1"], *BUDGET)
    plan = adoption.preview(lab, inventory=hosts)
    assert adoption.errors(plan) == set()
    assert [name for name in ("kubespray", *NAMED) if name not in json.dumps(plan["findings"])] == []


def test_the_cluster_is_adopted_without_a_failed_request(
    lab: Lab, cp: Machine, hosts: Path, place: Path
) -> None:
    before = owners_parts(lab), adoption.started(cp)
    with without_failed_requests(lab["worker-1"]):
        kubeboot(lab, "adopt", inventory=hosts)
        adoption.decide_vxlan(lab, place, is_restricted=True, inventory=hosts)
    assert (owners_parts(lab), adoption.started(cp)) == before
    require_working(lab, cp)
    adoption.require_nothing_left(lab, inventory=hosts)


def test_the_cluster_is_upgraded_without_a_failed_request(lab: Lab, cp: Machine, hosts: Path) -> None:
    before = owners_parts(lab)
    plan = kubeboot(lab, "upgrade", "plan", "1.37", "-o", "json", inventory=hosts, code=10).out
    assert [name for name in (*NAMED, "LimitNOFILE") if name not in plan] == []
    with without_failed_requests(lab["worker-1"]):
        kubeboot(lab, "upgrade", "apply", "1.37", inventory=hosts)
    require_version(lab, NEW, hosts)
    assert owners_parts(lab) == before
    require_working(lab, cp)


def test_a_reset_keeps_the_user_managed_etcd(cp: Machine) -> None:
    script = "systemctl show -p MainPID etcd && ls /var/lib/etcd/member/snap/db /etc/ssl/etcd/ssl"
    before = cp.run("sh", "-c", script).out
    cp.run("kubeboot", "reset", "--yes", "--force")
    assert cp.run("sh", "-c", script).out == before
