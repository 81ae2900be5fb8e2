"""An operator rotates every CA and key of a cluster that is in use, and the old credentials stop working.

The first rotations have one control plane. A second joins for the Kubernetes CA, because their servers must
trust each other at every stage, and a third for the etcd CA, so that etcd keeps its quorum.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.e2e.support.harness import Lab, Machine, await_health, eventually
from tests.e2e.support.kube import ADMIN, FETCH, KUBECTL, kubectl
from tests.e2e.support.restoring import write_inventory
from tests.e2e.support.rotating import PKI, in_use, killed_at, rotate, starts, status_of
from tests.e2e.support.traffic import using
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=3, workers=1)]

CONTROL_PLANES = ("cp-1", "cp-2", "cp-3")


@pytest.fixture(scope="module")
def hosts(lab: Lab, place: Path) -> Path:
    return write_inventory(lab, place / "hosts.json", "cp-1", "worker-1")


def check_cluster(lab: Lab, hosts: Path) -> None:
    await_health(lab["cp-1"], seconds=180)  # a scheduler exits and restarts when no API server responds
    kubeboot(lab, "plan", inventory=hosts)


def test_the_front_proxy_ca_is_rotated_after_a_kill_and_a_rollback(
    lab: Lab, cp: Machine, hosts: Path
) -> None:
    kubeboot(lab, "up", inventory=hosts)
    cp.run("cp", f"{PKI}/front-proxy-client.crt", f"{PKI}/front-proxy-client.key", "/root")
    proxy = ("--cert", "/root/front-proxy-client.crt", "--key", "/root/front-proxy-client.key",
             "-H", "X-Remote-User: alice", "-H", "X-Remote-Group: system:authenticated")  # fmt: skip
    assert status_of(lab, "/apis", *proxy) == "200"
    killed_at(lab, hosts, "3 of 4, sign", "front-proxy-ca")
    assert "rotate-ca front-proxy-ca" in kubeboot(lab, "up", inventory=hosts, code=7).err
    assert "the rotation of front-proxy-ca" in cp.run("kubeboot", "status").out
    rotate(lab, hosts, "front-proxy-ca", "--until", "sign")
    rotate(lab, hosts, "front-proxy-ca", "--undo")
    assert status_of(lab, "/apis", *proxy) == "200"
    rotate(lab, hosts, "front-proxy-ca")
    assert status_of(lab, "/apis", *proxy) in ("401", "403")


def test_the_service_account_and_encryption_keys_are_rotated(lab: Lab, cp: Machine, hosts: Path) -> None:
    token = kubectl(cp, "create", "token", "default", "--duration", "24h").strip()
    bearer, encryption = ("-H", f"Authorization: Bearer {token}"), cp.run("cat", f"{PKI}/encryption.yaml").out
    assert status_of(lab, "/version", *bearer) == "200"
    with in_use(lab):
        before = starts(lab, "--all-namespaces")
        assert "kube-apiserver" in rotate(lab, hosts, "sa", "--dry-run")
        rotate(lab, hosts, "sa")
        rotate(lab, hosts, "encryption")
        assert starts(lab, "--all-namespaces") == before
    assert status_of(lab, "/version", *bearer) == "401"
    assert cp.run("cat", f"{PKI}/encryption.yaml").out != encryption
    kubectl(cp, "get", "secrets", "-A")
    check_cluster(lab, hosts)


def test_the_kubernetes_ca_of_two_control_planes_is_rotated(lab: Lab, cp: Machine, hosts: Path) -> None:
    kubeboot(lab, "up", inventory=write_inventory(lab, hosts, "cp-1", "cp-2", "worker-1"))
    cp.run("cp", ADMIN, "/root/old.conf")
    authority = cp.run("cat", f"{PKI}/ca.crt").out
    with in_use(lab):
        rotate(lab, hosts, "ca", "--until", "trust")
        lab["worker-1"].run("systemctl", "stop", "kubelet")  # the state that a killed run leaves
        rotate(lab, hosts, "ca")
    check_cluster(lab, hosts)
    assert cp.run("cat", f"{PKI}/ca.crt").out != authority
    assert cp.run("kubectl", "--kubeconfig", "/root/old.conf", "get", "nodes", check=False).code != 0


def test_the_etcd_ca_is_rotated_after_a_kill(
    lab: Lab, cp: Machine, hosts: Path, pytestconfig: pytest.Config
) -> None:
    kubeboot(lab, "up", inventory=write_inventory(lab, hosts, *CONTROL_PLANES, "worker-1"))
    path = f"{PKI}/etcd/ca.crt"
    authority = cp.run("cat", path).out
    with in_use(lab), using(cp, "api") as api:
        if pytestconfig.getoption("--chaos"):  # a rollback first more than doubles the restarts
            rotate(lab, hosts, "etcd-ca", "--until", "sign")
            rotate(lab, hosts, "etcd-ca", "--undo")
            assert cp.run("cat", path).out == authority
        killed_at(lab, hosts, "✓ cp-2  Stop the static pods", "etcd-ca", "-v")
        rotate(lab, hosts, "etcd-ca")
    check_cluster(lab, hosts)
    [rotated] = {lab[name].run("cat", path).out for name in CONTROL_PLANES}
    assert rotated != authority
    assert api.gap < 5, f"the API was unavailable until {api.gap_ended}: {api.failed}"


def test_system_pods_and_kubelets_work_over_new_connections(cp: Machine) -> None:
    """The etcd CA's rotation restarted every API server, so no connection predates the Kubernetes CA."""
    kubectl(cp, "expose", "deployment", "web", "--name=late", "--port=80")
    request = (*KUBECTL, "exec", "deployment/web", "--", *FETCH, "http://late")
    eventually("the new Service", 120, lambda: cp.run(*request, check=False).code == 0)
    kubectl(cp, "logs", "deployment/web")
