"""`up` repairs shared keys that are damaged or outdated, whichever and however many machines have them."""

from __future__ import annotations

import functools
import re
import threading

import pytest

from kubeboot.base import clocks
from kubeboot.components.credentials import shared_certs
from kubeboot.fleet.access.connect import Connector
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.host.api import HostTarget
from kubeboot.inventory.model import Machine
from kubeboot.pki import build, kubeconfig, pem
from tests.fakes.datacentre import disks, threads
from tests.fakes.datacentre.centre import KILLED
from tests.fakes.datacentre.clusters import Cluster, at, created
from tests.fakes.datacentre.earlier import V1_4, revived
from tests.faults.damage import make_cold
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

PKI = "/etc/kubernetes/pki"
THREE, ONE, DEDICATED = "cp-1 cp-2 cp-3 w-1", "cp-1 w-1", "cp-1 cp-2 e-1 e-2 e-3"
PAIRS = {
    "ca": ("ca.crt", "ca.key"),
    "front-proxy-ca": ("front-proxy-ca.crt", "front-proxy-ca.key"),
    "etcd-ca": ("etcd/ca.crt", "etcd/ca.key"),
    "sa": ("sa.pub", "sa.key"),
    "encryption": ("encryption.yaml",),
    "client": ("apiserver-etcd-client.crt", "apiserver-etcd-client.key"),
}
SUBJECTS = tuple(PAIRS)[:5]
FILES = tuple(name for subject in SUBJECTS for name in PAIRS[subject])


def all_long(*rows: tuple[str, ...]) -> list[object]:
    return [long(*row) for row in rows]


def keys_of(cluster: Cluster) -> dict[tuple[str, str], bytes]:
    servers = (name for name in cluster.names if not name.startswith("w-"))
    return {(name, file): cluster[name].content(f"{PKI}/{file}") for name in servers for file in FILES}


@functools.cache
def foreign(subject: str) -> dict[str, bytes]:
    """Return well-formed files that no cluster has."""
    if subject == "encryption":
        return {"encryption.yaml": shared_certs.new_encryption_config()}
    key, name = build.new_key(), "kubernetes" if subject == "ca" else subject
    public = pem.encode_public_key(key.public_key())
    if subject != "sa":
        public = build.authority(name, key, days=3650, at=clocks.utc_now())
    return dict(zip(PAIRS[subject], (public, pem.encode_key(key)), strict=True))


def harm(cluster: Cluster, names: str, kind: str, target: str, *, reboots: bool = True) -> dict[str, bytes]:
    """Damage a file, or the `pair` of a subject. Return what the last machine has in their place."""
    files: dict[str, bytes] = {}
    for name in names.split():
        if kind == "pair":
            files = foreign(target)
        elif kind == "other":
            files = {target: foreign(next(each for each in PAIRS if target in PAIRS[each]))[target]}
        else:
            data = cluster[name].content(f"{PKI}/{target}")
            files = {target: data[: len(data) // 2] if kind == "cut" else b"\x00\xff garbage"}
        for file, data in files.items():
            cluster[name].write(f"{PKI}/{file}", data, 0o600)
        if reboots:
            cluster[name].power_off()
            cluster[name].power_on()
    cluster.centre.wait()
    return files


def with_secret(cluster: Cluster) -> Cluster:
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "mine", "namespace": "default"}}
    cluster["cp-1"].programs["kube-apiserver"].write("secrets", {**secret, "data": {"a": "Yg=="}})
    return cluster


def require_healthy(cluster: Cluster, keys: dict[tuple[str, str], bytes]) -> None:
    assert keys_of(cluster) == keys
    assert cluster.run("plan").code == 0
    for name in (each for each in cluster.names if each.startswith("cp-")):
        server = cluster[name].programs["kube-apiserver"]
        assert server.is_ready() and "kube-controller-manager" in cluster[name].programs
        assert all(
            not each.key or each.key in server.keys for each in server.store.tables["secrets"].values()
        )
        assert server.key_ids == cluster["cp-1"].programs["kube-apiserver"].key_ids


def test_a_control_plane_that_responds_late_is_compared_too(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, log_in, is_checking = created(THREE), Connector._log_in, threading.Event()
    keys = keys_of(cluster)
    harm(cluster, "cp-3", "cut", "sa.key")

    def slowly(self: Connector, machine: Machine, host: HostTarget) -> ConnectedMachine:
        assert machine.name != "cp-3" or is_checking.wait(60)
        return log_in(self, machine, host)

    monkeypatch.setattr(Connector, "_log_in", slowly)
    monkeypatch.setattr(threads, "_READING_POOLS", ())
    report = cluster.run("up", listen=at("checking", is_checking.set, "cp-1")).require_success()
    assert "cp-3 has responded late" in report.text
    assert ["is replaced by the cluster's" in each for each in report.warnings] == [True]
    require_healthy(cluster, keys)


DAMAGE = [
    (THREE, "cp-1 cp-2", "pair", "encryption"),
    (THREE, "cp-1 cp-2", "pair", "ca"),
    (ONE, "cp-1", "other", "ca.crt"),
    *all_long(
        (THREE, "cp-1", "cut", "sa.key"),
        *((THREE, "cp-1", kind, file) for kind in ("garbage", "other") for file in FILES),
        *((THREE, "cp-1 cp-2", "cut", file) for file in FILES),
        *((THREE, "cp-1 cp-2", "pair", subject) for subject in ("etcd-ca", "front-proxy-ca")),
        *(
            (ONE, "cp-1", kind, file)
            for kind in ("cut", "other")
            for file in ("sa.pub", "front-proxy-ca.crt")
        ),
        (DEDICATED, "e-1 e-2", "pair", "etcd-ca"),
        (DEDICATED, "e-1", "cut", "etcd/ca.key"),
        (DEDICATED, "cp-1", "other", "etcd/ca.crt"),
        (DEDICATED, "cp-1", "pair", "client"),
        (DEDICATED, "cp-1 cp-2", "cut", "apiserver-etcd-client.key"),
        (DEDICATED, "cp-1", "pair", "encryption"),
    ),
]


@pytest.mark.parametrize("reboots", [True, long(False)])
@pytest.mark.parametrize(("shape", "names", "kind", "target"), DAMAGE)
def test_one_run_repairs_a_key(shape: str, names: str, kind: str, target: str, reboots: bool) -> None:
    cluster = with_secret(created(shape))
    keys = keys_of(cluster)
    files = harm(cluster, names, kind, target, reboots=reboots)
    report = cluster.run("up").require_success()
    if (shape, target) == (ONE, "front-proxy-ca.crt"):  # Its key may have to sign it again.
        keys["cp-1", target] = cluster["cp-1"].content(f"{PKI}/{target}")
        assert shared_certs.is_pair(keys["cp-1", target], keys["cp-1", "front-proxy-ca.key"])
    require_healthy(cluster, keys)
    machine = cluster[names.split()[-1]]
    copies = [machine.files.get(path) for path in re.findall(r"kept as ([^\s;]+)", " ".join(report.warnings))]
    assert {(each.data, each.mode) for each in copies if each} >= {(data, 0o600) for data in files.values()}


@functools.cache
def rolled_back(shape: str, names: str, subjects: str) -> tuple[Cluster, dict[tuple[str, str], bytes]]:
    cluster = with_secret(created(shape))
    saved = [disks.save(cluster[name]) for name in names.split()]
    for subject in subjects.split():
        cluster.run(f"certs rotate-ca {subject} --yes").require_success()
    keys = keys_of(cluster)
    for each in saved:
        disks.roll_back(cluster.centre, each)
    return cluster, keys


@pytest.mark.parametrize(
    ("names", "subjects"),
    [
        ("cp-1", "sa"),
        *all_long(*(("cp-1", each) for each in SUBJECTS if each != "sa")),
        *all_long(("cp-1 cp-2", "sa"), ("cp-1 cp-2", "ca"), ("cp-2", "sa front-proxy-ca encryption")),
    ],
)
def test_a_machine_that_was_rolled_back_gets_the_current_keys(names: str, subjects: str) -> None:
    damaged, keys = rolled_back(THREE, names, subjects)
    cluster = damaged.fork()
    cluster.run("up").require_success()
    require_healthy(cluster, keys)


def test_no_other_command_uses_a_retired_key() -> None:
    cluster = rolled_back(THREE, "cp-1", "sa")[0].fork()
    for line in ("certs rotate-ca sa --yes", "upgrade apply 1.37 --yes", "up --keys-from cp-1"):
        cluster.run(line).require_refusal("KB_KEYS_DIFFER", "cp-1", "sa.key")
    for line in ("certs upload", "init"):
        cluster.run_on("cp-1", line).require_refusal("KB_KEYS_DIFFER", "kubeboot up")
    for line in ("status", "doctor"):
        report = cluster.run(line)
        assert report.code and "sa.key on cp-1 is not valid" in report.text
    assert cluster.run("plan").code == 10


def test_the_operator_chooses_where_nothing_decides() -> None:
    cluster = created(THREE)
    keys = keys_of(cluster)
    harm(cluster, "cp-1 cp-2", "pair", "sa")
    choices = ("to keep cp-1, cp-2, run `kubeboot up --keys-from cp-1`", "`kubeboot up --keys-from cp-3`")
    cluster.run("up").require_refusal("KB_KEYS_DISPUTED", *choices, "cp-3: sa.pub ")
    assert cluster.run("plan --keys-from cp-3").code == 10
    cluster.run("up --keys-from cp-3").require_success()
    require_healthy(cluster, keys)


@pytest.mark.parametrize(
    ("kind", "target"),
    [("pair", "encryption"), *all_long(("cut", "ca.key"), ("pair", "ca"), ("other", "sa.key"))],
)
def test_the_only_copy_must_come_from_a_backup(kind: str, target: str) -> None:
    cluster = with_secret(created(ONE))
    harm(cluster, "cp-1", kind, target)
    for line in ("up", "up --keys-from cp-1"):
        cluster.run(line).require_refusal("KB_KEYS_DIFFER", "copy the files back to cp-1")


def test_secrets_that_were_written_with_a_wrong_key_stay_readable() -> None:
    cluster = with_secret(created(THREE))
    harm(cluster, "cp-2", "pair", "encryption")
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "late", "namespace": "default"}}
    cluster["cp-2"].programs["kube-apiserver"].write("secrets", secret)
    cluster.run("up").require_refusal("KB_KEYS_DISPUTED")
    cluster.run("up --keys-from cp-1").require_success()
    require_healthy(cluster, keys_of(cluster))


@pytest.mark.long
def test_a_cluster_of_the_last_release_is_repaired() -> None:
    cluster = revived(V1_4)
    name = next(each for each in cluster.names if cluster[each].stat(f"{PKI}/sa.pub"))
    public = cluster[name].content(f"{PKI}/sa.pub")
    harm(cluster, name, "other", "sa.pub")
    cluster.run_on("workstation", "up --config cluster.yaml").require_success()
    assert cluster[name].content(f"{PKI}/sa.pub") == public


@pytest.mark.long
@pytest.mark.parametrize("subject", SUBJECTS)
def test_a_killed_repair_is_finished_by_the_next_run(subject: str) -> None:
    damaged, keys = rolled_back(THREE, "cp-1", subject)
    for point in (2, 4, 6, 8):
        cluster = damaged.fork()
        cluster.run("up", kill_after=point)
        cluster.run("up").require_success()
        require_healthy(cluster, keys)


@pytest.mark.long
@pytest.mark.parametrize("point", range(1, 8))
def test_a_killed_repair_of_all_control_planes_is_finished(point: int) -> None:
    cluster = with_secret(created(ONE))
    keys = keys_of(cluster)
    harm(cluster, "cp-1", "other", "sa.pub")
    cluster.run("up", kill_after=point)
    cluster.run("up").require_success()
    require_healthy(cluster, keys)


@pytest.mark.long
@pytest.mark.parametrize("subject", SUBJECTS)
def test_a_machine_that_was_rolled_back_during_a_rotation_lets_it_finish(subject: str) -> None:
    cluster, line = with_secret(created(THREE)), f"certs rotate-ca {subject} --yes"
    before = disks.save(cluster["cp-1"])
    cluster.run(f"{line} --until sign").require_success()
    during = disks.save(cluster["cp-1"])
    disks.roll_back(cluster.centre, before)
    assert cluster.run("up").last["reason"] == "KB_ROTATION"
    cluster.run(line).require_success()
    keys = keys_of(cluster)
    disks.roll_back(cluster.centre, during)
    cluster.run("up").require_success()
    require_healthy(cluster, keys)


@pytest.mark.long
def test_a_backup_and_a_kubeconfig_come_from_a_machine_with_the_current_ca() -> None:
    cluster = rolled_back(THREE, "cp-1", "ca")[0].fork()
    cluster.run_on("cp-1", "certs renew").require_refusal("KB_KEYS_DIFFER")
    config = cluster.centre.config(THREE)
    printed = cluster.centre.run(f"kubeconfig --config {config}").require_success().out
    assert kubeconfig.decode(printed).authority == cluster["cp-2"].content(f"{PKI}/ca.crt")
    assert "cp-2" in cluster.run("backup create saved.age --dry-run").require_success().text


@functools.cache
def count_changes(shape: str, subject: str) -> int:
    return len(created(shape).run(f"certs rotate-ca {subject} --yes").require_success().changes)


@pytest.mark.long
@pytest.mark.parametrize("shape", [ONE, THREE])
@pytest.mark.parametrize("part", range(12))
def test_a_killed_rotation_of_the_front_proxy_ca_is_resumed_after_up(shape: str, part: int) -> None:
    line = "certs rotate-ca front-proxy-ca --yes"
    for point in range(1 + part, count_changes(shape, "front-proxy-ca"), 12):
        cluster = created(shape)
        before = keys_of(cluster)
        assert cluster.run(line, kill_after=point).code == KILLED
        report = cluster.run("up")
        assert not report.code or report.last["reason"] == "KB_ROTATION", (point, report.last)
        cluster.run(line).require_success()
        cluster.run("up").require_success()
        (key,) = {data for (_, file), data in keys_of(cluster).items() if file == "front-proxy-ca.key"}
        assert key != before["cp-1", "front-proxy-ca.key"]


@pytest.mark.long
@pytest.mark.parametrize("subject", ["sa", "ca", "encryption"])
def test_the_only_control_plane_is_not_trusted_after_a_rollback(subject: str) -> None:
    cluster = rolled_back("cp-1 e-1", "cp-1", subject)[0].fork()
    cluster.run("up").require_refusal("KB_KEYS_DIFFER", "copy the files back to cp-1")
    if subject == "sa":
        cluster.run("certs rotate-ca sa --yes").require_success()
        cluster.run("up").require_success()


@pytest.mark.long
@pytest.mark.parametrize("subject", ["ca", "etcd-ca", "encryption"])
def test_a_stopped_cluster_starts_with_the_keys_of_its_minority(subject: str) -> None:
    cluster = with_secret(created(THREE))
    keys = keys_of(cluster)
    for name in THREE.split()[:3]:
        make_cold(cluster[name])
    harm(cluster, "cp-1 cp-2", "pair", subject)
    cluster.run("up").require_success()
    require_healthy(cluster, keys)


@pytest.mark.long
def test_a_new_control_plane_gets_the_current_key() -> None:
    damaged, keys = rolled_back(THREE, "cp-1", "sa")
    cluster = damaged.fork().only(f"{THREE} cp-4")
    cluster.run("up").require_success()
    assert cluster["cp-4"].content(f"{PKI}/sa.key") == keys["cp-2", "sa.key"]
