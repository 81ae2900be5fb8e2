"""A cluster's whole life, during which no request to its Service may fail.

kubeadm creates a cluster of the previous minor version on cp-1 and worker-1. kubeboot adopts it, upgrades it,
backs it up, restores it on the spare machine cp-2, and removes it.
These are the names of the Nodes and in the inventory. The host names are host-1 to host-3.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.e2e.support import adoption, kubeadm_cluster
from tests.e2e.support.harness import Lab, Machine, await_health, eventually, members, repeatedly
from tests.e2e.support.kube import (
    apply,
    configmaps,
    get,
    images,
    items,
    kubectl,
    ready,
    versions,
)
from tests.e2e.support.outside_client import OutsideClient
from tests.e2e.support.power import set_hostname
from tests.e2e.support.restoring import PASSPHRASE, destroy, write_inventory
from tests.e2e.support.traffic import WEB
from tests.e2e.support.upgrading import NEW, OLD
from tests.e2e.support.verifying import WITHOUT_POLICIES, verify
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.machines(control_planes=2, workers=1, since="1.36")]

CA = "/etc/kubernetes/pki/ca.crt"
ONE_POD_PER_NODE = (
    WEB.replace("replicas: 3", "replicas: 2")
    .replace("minAvailable: 2", "minAvailable: 1")
    .replace("ScheduleAnyway", "DoNotSchedule, nodeTaintsPolicy: Honor")
)
OWN_FLAG = {"name": "shutdown-watch-termination-grace-period", "value": "3s"}
"""A setting that must be preserved. It also shortens each restart of the API server by half a minute."""


@pytest.fixture(scope="module")
def worker(lab: Lab) -> Machine:
    return lab["worker-1"]


@pytest.fixture(scope="module")
def hosts(lab: Lab, place: Path) -> Path:
    return write_inventory(lab, place / "hosts.json", "cp-1", "worker-1")


@pytest.fixture(scope="module")
def client(lab: Lab, cp: Machine, worker: Machine) -> Iterator[OutsideClient]:
    """Create the kubeadm cluster with some settings and data of its owner, and send requests to it."""
    for number, machine in enumerate(lab.machines, 1):
        set_hostname(machine, f"host-{number}")
    settings = {"apiServer": {"extraArgs": [OWN_FLAG]}}
    kubeadm_cluster.make(dataclasses.replace(lab, machines=(cp, worker)), OLD, settings=settings)
    worker.run("sh", "-c", "echo 'maxPods: 42' >>/var/lib/kubelet/config.yaml && systemctl restart kubelet")
    kubectl(cp, "create", "secret", "generic", "db", "--from-literal=password=1")
    apply(cp, ONE_POD_PER_NODE)
    kubectl(cp, "rollout", "status", "deployment/web", "--timeout=180s")
    url = f"{worker.address}:{adoption.WEB_PORT}"
    eventually("the Service", 60, lambda: cp.run("curl", "-sfm2", url, check=False).out)
    client = OutsideClient((worker,))
    with repeatedly(client.request, every=0.05):
        yield client


def check_cluster(lab: Lab, cp: Machine, hosts: Path, client: OutsideClient) -> None:
    """Assert what must hold after every operation."""
    assert ready(cp) == {cp.name: "True", "worker-1": "True"}
    assert items(cp, "nodes", "--field-selector=spec.unschedulable=true") == []
    assert members(cp) == {cp.name: True}
    assert get(cp, "secret", "db")["data"] == {"password": "MQ=="}
    assert get(cp, "node", "worker-1")["status"]["capacity"]["pods"] == "42"
    assert "--{name}={value}".format(**OWN_FLAG) in cp.run("pgrep", "-ax", "kube-apiserver").out
    await_health(cp, lab["worker-1"])
    with ThreadPoolExecutor() as pool:
        planned = pool.submit(kubeboot, lab, "plan", inventory=hosts)
        verify(cp, skipped=WITHOUT_POLICIES)
        planned.result()
    client.check()


def test_adopt_restarts_no_workload(lab: Lab, cp: Machine, hosts: Path, client: OutsideClient) -> None:
    pods, ca = adoption.started(cp), cp.run("cat", CA).out
    kubeboot(lab, "adopt", inventory=hosts)
    assert (adoption.started(cp), cp.run("cat", CA).out) == (pods, ca)
    assert set(versions(lab).values()) == {OLD}
    check_cluster(lab, cp, hosts, client)


def test_upgrade_replaces_every_component(lab: Lab, cp: Machine, hosts: Path, client: OutsideClient) -> None:
    """Only the control plane is drained, because the pods of a single worker have nowhere to go."""
    on_cp = ("pods", "--field-selector=spec.nodeName=cp-1")
    assert items(cp, *on_cp)
    kubeboot(lab, "upgrade", "apply", NEW, inventory=hosts)
    assert items(cp, *on_cp) == [], "the Node was not drained"
    assert set(versions(lab).values()) == {NEW}
    pinned = map(kubeadm_cluster.read_catalog().image, ("kube-apiserver", "etcd", "haproxy"))
    assert images(lab) == {image.name.rpartition(":")[2] for image in pinned}
    proxies = items(cp, "pods", "-n", "kube-system", "-l", "k8s-app=kube-proxy")
    assert [pod["spec"]["containers"][0]["image"].rpartition(":")[2] for pod in proxies] == [NEW, NEW]
    check_cluster(lab, cp, hosts, client)


def test_the_restore_of_a_snapshot_can_be_previewed(cp: Machine, client: OutsideClient) -> None:
    cp.run("kubeboot", "etcd", "snapshot", "save", "/root/etcd.db")
    cp.run("kubeboot", "etcd", "snapshot", "restore", "/root/etcd.db", "--dry-run")


def test_restore_replaces_the_lost_control_plane(
    lab: Lab, cp: Machine, place: Path, hosts: Path, client: OutsideClient
) -> None:
    spare, backup, pods = lab["cp-2"], str(place / "cluster.backup"), adoption.started(cp)
    kubectl(cp, "create", "configmap", "before-backup")
    kubeboot(lab, "token", "create", "leaked.0123456789abcdef", "--ttl=0", "-i", str(hosts), inventory=None)
    kubeboot(lab, "backup", "create", backup, inventory=hosts, **PASSPHRASE)
    later = kubectl(cp, "create", "configmap", "after-backup", "-o", "jsonpath={.metadata.resourceVersion}")
    adoption.copy_resolv_conf(cp, spare)
    destroy(lab, "cp-1")
    write_inventory(lab, hosts, "cp-2", "worker-1")
    assert "leaked" in kubeboot(lab, "restore", backup, inventory=hosts, **PASSPHRASE).err
    assert "bootstrap-token-leaked" not in kubectl(spare, "-n", "kube-system", "get", "secrets")
    assert configmaps(spare) == {"configmap/before-backup", "configmap/kube-root-ca.crt"}
    watch = f"/api/v1/namespaces?watch=1&timeoutSeconds=5&resourceVersion={later}"
    assert "Expired" in kubectl(spare, "get", "--raw", watch), "clients would keep their outdated caches"
    assert adoption.started(spare) == pods
    check_cluster(lab, spare, hosts, client)


def test_down_leaves_no_process_key_or_data(lab: Lab, worker: Machine, hosts: Path) -> None:
    kubeboot(lab, "down", "--yes", inventory=hosts)
    directories = ("/etc/kubernetes", "/var/lib/etcd", "/var/lib/kubelet/pki", "/var/lib/kubelet/pods")
    for machine in (lab["cp-2"], worker):
        assert machine.run("pgrep", "-l", "kube|etcd|haproxy|pause|httpd|apache2", check=False).out == ""
        assert machine.run("find", *directories, "-type", "f", check=False).out == ""
