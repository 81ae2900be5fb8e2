"""Adopt a kubeadm cluster of the oldest minor version, operate it, and upgrade it to the newest.

Its kubelets lose pod readiness when they restart, and it has etcd 3.5. It begins as a single machine, has
two control planes while etcd changes to 3.6 and back, and crosses the remaining versions with one.
"""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from lablib import lock

from tests.bench import machines
from tests.e2e.support import (
    adoption,
    kubeadm_cluster,
)
from tests.e2e.support.adoption import without_failed_requests
from tests.e2e.support.etcd_versions import KUBEADMS_ETCD, EtcdSeen, import_kubeadms_etcd, watching_etcd
from tests.e2e.support.harness import Lab, Machine, await_health, ill, members
from tests.e2e.support.kube import (
    get,
    images,
    kubectl,
    versions,
)
from tests.e2e.support.restoring import write_inventory
from tests.e2e.support.upgrading import (
    NEW,
    deploy_web,
    require_version,
    upgrading_until,
    without_lost_writes,
)
from tests.e2e.support.workstation import kubeboot

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=2, workers=2, since="1.33"),
]

VERSIONS = {minor: lock.load(minor=minor).kubernetes for minor in lock.earlier_minors()}
OLDEST = VERSIONS["1.33"]
PLANES, WORKERS = ("cp-1", "cp-2"), ("worker-1", "worker-2")
ALONE_PORT = 30081
API_SERVICE = ("10.96.0.1", "443")
"""Used before the adoption, when no machine has a local load balancer."""
REMOVE_POD_NETWORK = """
rm -f /etc/cni/net.d/* /run/flannel/subnet.env
[ ! -e /sys/class/net/cni0 ] || ip link delete cni0
"""
"""`kubeadm reset` leaves these behind, and new pods would get unreachable addresses of the old pod CIDR."""


def held(cp: Machine) -> str:
    return kubectl(cp, "get", "services", "-A", "-o", "jsonpath={..publishNotReadyAddresses}")


@contextmanager
def stale_bridge(machine: Machine) -> Iterator[None]:
    """Give the bridge an earlier pod CIDR, as `kubeadm reset` leaves it, and assert that it is removed."""
    address = "10.244.99.1/24"
    machine.run("ip", "link", "add", "cni0", "type", "bridge", check=False)  # a pod may have created it
    machine.run("ip", "address", "add", address, "dev", "cni0")
    yield
    assert address not in machine.run("ip", "address").out


@pytest.fixture(scope="module")
def hosts(lab: Lab, place: Path) -> Path:
    """Return the inventory, which the stages rewrite when machines come and go."""
    return write_inventory(lab, place / "hosts.json", *PLANES, "worker-1")


def test_a_single_machine_is_adopted_and_rolled_back(lab: Lab, cp: Machine, place: Path) -> None:
    kubeadm_cluster.make(
        dataclasses.replace(lab, machines=(cp,)),
        OLDEST,
        etcd_image=f"{KUBEADMS_ETCD}-0",
        before_init=lambda: import_kubeadms_etcd(cp, place),
        settings={"controlPlaneEndpoint": f"{cp.address}:6443"},
    )
    adoption.deploy(cp, "alone", 1, ALONE_PORT)
    before, started = adoption.files(lab), adoption.started(cp)
    preview = cp.run("kubeboot", "adopt", "--dry-run").out
    assert "depend on a single Node: default/alone, kube-system/kube-dns" in preview
    with without_failed_requests(cp, f"http://{cp.address}:{ALONE_PORT}/"):
        cp.run("kubeboot", "adopt")
        assert ill(cp) == []
        assert "already been adopted" in cp.run("kubeboot", "adopt").err
        cp.run("kubeboot", "adopt", "--undo")
    assert (adoption.files(lab) ^ before, adoption.started(cp), held(cp)) == (set(), started, "")


def test_kubeadm_joins_a_worker_and_a_control_plane(lab: Lab, cp: Machine, place: Path) -> None:
    for name in ("worker-1", "cp-2"):
        kubeadm_cluster.prepare(machines.of(lab.name)[name], kubeadm_cluster.read_catalog(OLDEST))
    kubeadm_cluster.join_worker(lab, "worker-1")
    kubeadm_cluster.wait_until_ready(machines.of(lab.name)["cp-1"])
    adoption.deploy(cp)
    import_kubeadms_etcd(lab["cp-2"], place)
    kubeadm_cluster.join_control_plane(lab, "cp-2")


def test_kubeadm_replaces_a_control_plane(lab: Lab, cp: Machine) -> None:
    """etcd 3.6 can resurrect members that were removed under 3.5."""
    before, after = EtcdSeen(), EtcdSeen()
    before.look(lab)
    lab["cp-2"].run("kubeadm", "reset", "--force")
    lab["cp-2"].run("sh", "-ec", REMOVE_POD_NETWORK)
    kubectl(cp, "delete", "node", "cp-2")
    kubeadm_cluster.join_control_plane(lab, "cp-2")
    adoption.await_api_servers(cp, lab["cp-2"])
    after.look(lab)
    assert list(after.versions.values()) == [[KUBEADMS_ETCD]] * 2
    assert len(before.versions.keys() - after.versions.keys()) == 1


def test_adoption_updates_etcd_and_disrupts_no_service(lab: Lab, cp: Machine, hosts: Path) -> None:
    started = adoption.started(cp)
    with (
        stale_bridge(lab["cp-2"]),
        watching_etcd(lab, KUBEADMS_ETCD, "3.5.33"),
        without_lost_writes(cp, *API_SERVICE),
        without_failed_requests(lab["worker-1"]),
        without_failed_requests(lab["worker-2"], f"http://{cp.address}:{ALONE_PORT}/"),
    ):
        assert "StalePodCIDR" in kubeboot(lab, "adopt", inventory=hosts).err
    assert (adoption.started(cp), held(cp)) == (started, "")
    require_version(lab, OLDEST, hosts)
    assert "already been adopted" in kubeboot(lab, "adopt", inventory=hosts).err
    kubectl(cp, "delete", "deployments,services", "alone", "web")


def test_an_adopted_worker_is_reset(lab: Lab, cp: Machine, hosts: Path) -> None:
    worker = lab["worker-1"]
    worker.run("kubeboot", "reset", "--yes")
    assert not worker.run("sh", "-c", "ls /etc/kubernetes/manifests; pgrep -x kubelet", check=False).out
    kubectl(cp, "delete", "node", worker.name, "--ignore-not-found")
    write_inventory(lab, hosts, *PLANES)


def test_up_resets_a_pod_network_with_a_stale_pod_cidr(lab: Lab, hosts: Path) -> None:
    with stale_bridge(lab["cp-2"]):
        kubeboot(lab, "up", "--yes", inventory=hosts)
    await_health(lab["cp-2"])


def test_certificates_are_renewed(cp: Machine) -> None:
    files = ("/etc/kubernetes/pki/apiserver.crt", "/etc/kubernetes/pki/etcd/server.crt")
    before = {cp.run("cat", path).out for path in files}
    cp.run("kubeboot", "certs", "renew")
    assert before.isdisjoint(cp.run("cat", path).out for path in files)
    await_health(cp)


def test_abort_rolls_back_both_kubernetes_and_etcd(lab: Lab, cp: Machine, hosts: Path) -> None:
    with watching_etcd(lab, "3.5.33", "3.6.16", "3.5.33"), without_lost_writes(cp):
        kubeboot(lab, "upgrade", "apply", "1.34", inventory=hosts)
        require_version(lab, VERSIONS["1.34"], hosts)
        kubeboot(lab, "upgrade", "abort", inventory=hosts)
    require_version(lab, OLDEST, hosts)


def test_a_snapshot_is_restored(cp: Machine) -> None:
    kubectl(cp, "create", "configmap", "kept", "--from-literal=a=b")
    cp.run("kubeboot", "etcd", "snapshot", "save")
    kubectl(cp, "delete", "configmap", "kept")
    cp.run("kubeboot", "etcd", "snapshot", "restore", "latest", "--yes")
    assert get(cp, "configmap", "kept")["data"] == {"a": "b"}
    assert members(cp) == {"cp-1": True}


def test_machines_join_again_with_settings_named_as_in_etcd_3_6(lab: Lab, cp: Machine, place: Path) -> None:
    lab["cp-2"].run("kubeboot", "reset", "--yes")
    adoption.copy_resolv_conf(cp, lab["worker-2"])
    quota = 4 << 30
    flags = [
        {"name": "quota-backend-bytes", "value": str(quota)},
        {"name": "corrupt-check-time", "value": "5h"},
    ]
    etcd = {"featureGates": {"CompactHashCheck": True}, "extraArgs": flags}
    kubeboot(
        lab,
        "up",
        "--yes",
        "--config",
        adoption.write_config(place / "new.yaml", profile="default", etcd=etcd),
    )
    assert "--experimental-corrupt-check-time=5h" in cp.run("pgrep", "-ax", "etcd").out
    assert "--authentication-config=" in cp.run("pgrep", "-ax", "kube-apiserver").out
    status = json.loads(cp.run("kubeboot", "etcd", "status", "-o", "json").out)
    assert [each["dbQuotaBytes"] for each in status["members"]] == [quota] * 2
    assert members(cp) == dict.fromkeys(PLANES, True) and versions(lab).keys() == {*PLANES, *WORKERS}
    require_version(lab, OLDEST)


def test_the_second_control_plane_leaves(lab: Lab, cp: Machine, hosts: Path) -> None:
    kubeboot(lab, "up", "--yes", inventory=write_inventory(lab, hosts, "cp-1", *WORKERS))
    assert members(cp) == {"cp-1": True}


def test_the_plan_lists_each_intermediate_minor_version(lab: Lab, hosts: Path) -> None:
    plan = ("upgrade", "plan", "1.37")
    assert f"cannot return to {OLDEST}" in kubeboot(lab, *plan, inventory=hosts, code=10).out
    found = json.loads(kubeboot(lab, *plan, "-o", "json", inventory=hosts, code=10).out.splitlines()[-1])
    assert (found["from"], found["to"]) == (OLDEST, NEW)
    assert [step["to"] for step in found["steps"]] == [*list(VERSIONS.values())[1:], NEW]


def test_an_upgrade_killed_between_two_minor_versions_is_unfinished(lab: Lab, hosts: Path) -> None:
    with upgrading_until(lab, "Install kubectl", hosts) as run:
        run.kill()
    assert set(versions(lab).values()) == {OLDEST}
    assert f"kubeboot upgrade apply {VERSIONS['1.36']}" in kubeboot(lab, "up", inventory=hosts, code=7).err


def test_abort_rolls_back_to_a_version_that_the_kubelets_skipped(lab: Lab, cp: Machine, hosts: Path) -> None:
    """The resumed upgrade is killed when the API server has reached 1.35."""
    deploy_web(cp)
    with without_lost_writes(cp), without_failed_requests(lab["worker-1"]):
        with upgrading_until(lab, "Start the API server again", hosts) as run:
            run.kill()
        kubeboot(lab, "upgrade", "abort", inventory=hosts)
    require_version(lab, VERSIONS["1.34"], hosts)


def test_each_worker_is_drained_once_for_three_minor_versions(lab: Lab, cp: Machine, hosts: Path) -> None:
    with without_lost_writes(cp), without_failed_requests(lab["worker-1"]):
        output = kubeboot(lab, "upgrade", "apply", "1.37", "-v", inventory=hosts).err
    changes = [line for line in output.splitlines() if "✓ " in line and "(unchanged)" not in line]
    assert [sum(f"Cordon {name}" in line for line in changes) for name in WORKERS] == [1, 1]
    require_version(lab, NEW, hosts)
    assert "3.7.3-0" in images(lab)
