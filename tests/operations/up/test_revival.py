"""`up` and `init` first bring back the API of an existing cluster, and then update it as usual."""

from __future__ import annotations

import datetime
from collections.abc import Callable

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from kubeboot.pki import pem
from kubeboot.steps.restarts import API_SERVER, KUBELET_UNIT
from tests.fakes.datacentre.clusters import NEW, SMALL, Cluster, at, created, kill
from tests.fakes.datacentre.controllers import is_ready
from tests.fakes.datacentre.machine import Machine
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

CONFIG = "/var/lib/kubelet/config.yaml"
MAX_PODS = {"kubelet": {"maxPods": 61}}
Damage = Callable[[Machine], object]


def stop_everything(machine: Machine) -> None:
    machine.disable(KUBELET_UNIT)
    machine.power_off()
    machine.power_on()


def lose_the_manifest(machine: Machine) -> None:
    machine.remove(API_SERVER)


def empty_the_kubelet_config(machine: Machine) -> None:
    machine.write(CONFIG, b"")
    stop_everything(machine)


def lose_a_certificate(machine: Machine) -> None:
    machine.remove("/etc/kubernetes/pki/etcd/server.crt")
    stop_everything(machine)


DAMAGES = (stop_everything, lose_the_manifest, empty_the_kubelet_config, lose_a_certificate)


def damaged(cluster: Cluster, damage: Damage, names: str = "cp-1") -> Cluster:
    for name in names.split():
        damage(cluster[name])
    cluster.centre.wait()
    return cluster


def has_max_pods(machine: Machine) -> bool:
    return b"maxPods: 61" in machine.content(CONFIG)


@pytest.fixture(scope="module")
def rotating() -> Cluster:
    cluster = created(SMALL)
    cluster.run("certs rotate-ca ca --until sign --yes").require_success()
    return cluster


@pytest.mark.parametrize(
    ("command", "damage"),
    [
        *(("up", each) for each in DAMAGES),
        ("init", DAMAGES[0]),
        *(long("init", each) for each in DAMAGES[1:]),
    ],
)
def test_a_rotation_is_refused_after_the_revival(rotating: Cluster, command: str, damage: Damage) -> None:
    cluster = damaged(rotating.fork(), damage)
    config = cluster.centre.config(SMALL if command == "up" else "", **MAX_PODS)
    report = cluster.run_on("workstation" if command == "up" else "cp-1", f"{command} --config {config}")
    assert report.last.get("reason") == "KB_ROTATION", report.last
    assert report.changed == {"cp-1"} and not has_max_pods(cluster["cp-1"])
    assert not report.disruptions and cluster.centre.cluster_of("w-1")


def test_an_expired_certificate_is_renewed(rotating: Cluster) -> None:
    cluster, path = rotating.fork(), "/etc/kubernetes/pki/apiserver.crt"
    machine, then = cluster["cp-1"], datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)
    old, key = pem.certificates(machine.content(path))[0], machine.content("/etc/kubernetes/pki/ca.key")
    builder = x509.CertificateBuilder(
        old.issuer, old.subject, old.public_key(), 1, then, then, [*old.extensions]
    )
    expired = builder.sign(pem.private_key(key), hashes.SHA256())
    machine.write(path, expired.public_bytes(serialization.Encoding.PEM))
    damaged(cluster, stop_everything).run("up")
    assert pem.certificates(machine.content(path))[0].not_valid_after_utc > datetime.datetime.now(
        datetime.UTC
    )


def test_an_unfinished_upgrade_gets_no_further() -> None:
    cluster = created(SMALL)
    cluster.run(f"upgrade apply {NEW} --yes", listen=at("updating the cluster's objects", kill))
    before = cluster.versions("kubelet"), cluster.versions("etcd")
    report = damaged(cluster, stop_everything).run("up")
    assert report.last.get("reason") == "KB_UPGRADE", report.last
    assert (cluster.versions("kubelet"), cluster.versions("etcd")) == before


def test_settings_are_applied_and_unlisted_machines_removed() -> None:
    cluster = damaged(created("cp-1 w-1 w-2"), lose_the_manifest).only(SMALL)
    planned = cluster.run("plan")
    assert planned.code == 10 and planned.states == {"cp-1": "drift"}
    cluster.run("up --yes", MAX_PODS).require_success()
    assert has_max_pods(cluster["cp-1"]) and has_max_pods(cluster["w-1"])
    assert cluster.store.get("nodes", "w-2") is None


def test_the_network_is_switched_after_the_revival() -> None:
    cluster = damaged(created(SMALL), stop_everything)
    cluster.run("up --network-encryption wireguard").require_success()
    assert "encryption: wireguard" in str(cluster.store.get("configmaps", "kube-system/kubeboot-config"))


@pytest.mark.parametrize(("machines", "down"), [("cp-1 cp-2 cp-3", "cp-1 cp-2 cp-3"), ("cp-1 e-1", "e-1")])
def test_all_members_are_started_for_a_quorum(machines: str, down: str) -> None:
    cluster = damaged(created(machines), stop_everything, down)
    cluster.run("up").require_success()
    assert cluster.run("plan").code == 0


def test_a_setting_that_keeps_the_api_server_down_can_be_corrected() -> None:
    cluster = created(SMALL)
    wrong = {"apiServer": {"extraArgs": [{"name": "tls-cert-file", "value": "/missing"}]}}
    cluster.run("up --ignore-preflight-errors all", wrong, listen=at("control-plane/ready", kill))
    cluster.centre.wait()
    assert not cluster.centre.cluster_of("w-1")
    cluster.run("up", {"apiServer": {"extraArgs": []}}).require_success()


def test_deleted_settings_are_restored_before_the_update() -> None:
    cluster = created("cp-1 w-1 w-2").only(SMALL)
    cluster.store.delete("configmaps", "kube-system/kubeboot-config")
    cluster.run("up --yes").require_success()
    assert cluster.store.get("nodes", "w-2") is None


def test_the_kubelet_of_a_control_plane_is_repaired_while_its_api_server_runs() -> None:
    cluster = damaged(created(SMALL), lambda machine: machine.stop(KUBELET_UNIT))
    cluster.run("up").require_success()
    assert is_ready(cluster.store.get("nodes", "cp-1"))


@pytest.mark.parametrize("command", ["up", "init"])
def test_the_only_control_plane_moves_with_its_endpoint(command: str) -> None:
    cluster = created(SMALL)
    cluster.centre.move("cp-1")
    cluster.centre.wait()
    (cluster.run("up") if command == "up" else cluster.run_on("cp-1", "init")).require_success()
    assert cluster["cp-1"].address in str(cluster.store.get("configmaps", "kube-public/cluster-info"))
    assert cluster["cp-1"].address in str(cluster.store.members)
