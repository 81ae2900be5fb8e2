"""Adopt and upgrade a cluster whose owner keeps managing its load balancer, etcd, pod network and Docker.

The first attempt is refused, and the second is killed at the last control plane and rolled back.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.e2e.support import (
    adoption,
    own_parts,
)
from tests.e2e.support.adoption import Event, without_failed_requests
from tests.e2e.support.debian_packages import RELEASE
from tests.e2e.support.harness import Lab, Machine, eventually
from tests.e2e.support.kube import (
    ADMIN,
    KUBECTL,
    items,
    kubectl,
)
from tests.e2e.support.own_parts import RANGES, own_files, virtual_address
from tests.e2e.support.power import boot, power
from tests.e2e.support.upgrading import (
    NEW,
    OLD,
    require_version,
    without_lost_writes,
)
from tests.e2e.support.workstation import kubeboot

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=2, workers=1, etcd=1, debian=(RELEASE,), since="1.36"),
]

NEWER_COREDNS = "CoreDNSUnsupportedPlugins,CoreDNSMigration"
"""The lab has a CoreDNS version that kubeadm does not know yet."""


@pytest.fixture(scope="module")
def hosts(lab: Lab, place: Path) -> Path:
    return adoption.without(lab, place, "etcd-1")


@pytest.fixture(scope="module")
def external(place: Path) -> tuple[str, ...]:
    """Return the options that the finding recommends."""
    return ("--config", adoption.write_config(place / "cluster.yaml", loadBalancer={"mode": "external"}))


def require_docker(cp: Machine) -> None:
    """Assert that Docker runs the pods, and that the owner's container has never stopped."""
    assert cp.run("docker", "ps", "--quiet", "--filter=name=k8s_kube-proxy").out
    cp.run("test", "!", "-e", "/etc/containerd/kept-by-kubeboot", "-a", "!", "-e", "/usr/local/bin/ctr")
    cp.run("docker", "exec", "canary", "/bin/sleep", "0")


def test_conflicting_static_pod_names_and_port_block_the_adoption(lab: Lab, hosts: Path) -> None:
    own_parts.make(lab)
    before = adoption.files(lab)
    refused = kubeboot(lab, "adopt", inventory=hosts, code=3).err
    for text in ("haproxy.yaml", "keepalived.yaml", "8443", "loadBalancer: {mode: external}"):
        assert text in refused
    assert adoption.files(lab) == before


def test_a_partial_adoption_is_rolled_back(
    lab: Lab, cp: Machine, hosts: Path, external: tuple[str, ...], tmp_path: Path
) -> None:
    def is_at_the_last(event: Event) -> bool:
        return (event.get("stage"), event.get("machine")) == ("replacing the API server", "cp-2")

    before = adoption.files(lab)
    with without_failed_requests(lab["worker-1"]):
        assert not adoption.adopt_until(lab, is_at_the_last, *external, inventory=hosts, home=tmp_path)
        kubeboot(lab, "adopt", "--undo", inventory=hosts)
    assert adoption.files(lab) ^ before == set()
    assert "kubeboot" not in kubectl(cp, "get", f"{adoption.KINDS},daemonsets", "-A")
    assert "kubeboot" not in kubectl(cp, "get", "nodes", "--show-labels")
    assert cp.run("sh", "-c", "readlink /proc/$(pgrep -x kubelet)/exe").out == "/usr/bin/kubelet\n"
    cp.run("kubeadm", "certs", "check-expiration")
    cp.run("kubeadm", "upgrade", "plan", OLD, f"--ignore-preflight-errors={NEWER_COREDNS}")


def test_the_virtual_ip_and_the_kubelets_respond_throughout_the_adoption(
    lab: Lab, cp: Machine, hosts: Path, external: tuple[str, ...], place: Path
) -> None:
    before, worker = (own_files(lab), adoption.started(cp)), lab["worker-1"]
    worker.put(ADMIN, cp.run("cat", ADMIN).out.encode())
    with (
        without_failed_requests(worker),
        adoption.reaching_kubelets(worker),
        without_lost_writes(cp, virtual_address(lab), "8443") as api,
    ):
        kubeboot(lab, "adopt", *external, inventory=hosts)
    worker.run("rm", ADMIN)
    assert api.gap < 5, "one API server must always be available"
    assert (own_files(lab), adoption.started(cp)) == before
    adoption.decide_vxlan(lab, place, is_restricted=False, inventory=hosts)
    adoption.require_nothing_left(lab, *RANGES, inventory=hosts)
    require_docker(cp)


def test_a_static_pod_that_mounts_admin_conf_gets_the_renewed_one(lab: Lab, hosts: Path) -> None:
    machine, pod = lab["cp-2"], ("-n", "kube-system", "exec", "reader-cp-2", "--", "cat", "/admin.conf")
    machine.run("kubeboot", "certs", "renew")
    renewed = machine.run("cat", ADMIN).out
    assert kubectl(machine, *pod) != renewed
    machine.run("systemctl", "start", "kubeboot-certificates.service")
    eventually("its restart", 120, lambda: machine.run(*KUBECTL, *pod, check=False).out == renewed)


def test_the_user_managed_pod_network_survives_a_reboot_and_an_upgrade(
    lab: Lab, cp: Machine, hosts: Path
) -> None:
    before, worker = own_files(lab), lab["worker-1"]
    power(lab, worker, "stop")
    boot(lab, worker.name)
    kubeboot(lab, "upgrade", "apply", "1.37", inventory=hosts)
    assert own_files(lab) == before
    assert not any("podCIDR" in each["spec"] for each in items(cp, "nodes"))
    assert "flannel" not in kubectl(cp, "get", "all,configmaps,clusterroles,namespaces", "-A", "-o", "name")
    assert "KUBE-SVC-" in worker.run("iptables-save", "-t", "nat").out
    assert worker.run("find", "/etc", "/opt/cni", "/run", "/sys/class/net", "-iname", "*flannel*").out == ""
    url = f"http://{worker.address}:{adoption.WEB_PORT}"
    eventually("the Service", 120, lambda: "It works" in cp.run("curl", "-sm2", url, check=False).out)
    require_version(lab, NEW, hosts)
    require_docker(cp)
