"""etcd never starts without its write-ahead log, and a recovery continues above every revision."""

from __future__ import annotations

import pytest

from kubeboot.components.etcd import data, local_member
from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre
from tests.fakes.datacentre.clusters import SMALL, Cluster, at, created, kill
from tests.fakes.datacentre.copies import built_once
from tests.fakes.datacentre.earlier import V1_4, revived
from tests.fakes.datacentre.etcd import Etcd
from tests.fakes.datacentre.machine import Machine
from tests.faults.damage import STACKED
from tests.fleet.operations import ADOPT, after
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

MANIFEST = local_member.manifest_path("etcd")
DEFAULT, SEPARATE = "/var/lib/etcd/member/wal", "/srv/fast/log"
WAL_DIR = {
    "extraArgs": [{"name": "wal-dir", "value": "/wal/log"}],
    "extraVolumes": [{"name": "wal", "hostPath": "/srv/fast", "mountPath": "/wal", "readOnly": False}],
}


@built_once
def with_separate_log(machines: str) -> Cluster:
    cluster = Cluster(DataCentre(), machines)
    for name in cluster.names:
        cluster[name].mkdir("/srv/fast")
    cluster.run("up", {"etcd": WAL_DIR}).require_success()
    return cluster


def add_orders(cluster: Cluster) -> None:
    cluster.store.ensure("v1", "ConfigMap", {"name": "orders", "namespace": "default"})


def has_orders(cluster: Cluster, name: str = "cp-1") -> bool:
    return cluster.centre.cluster_of(name).get("configmaps", "default/orders") is not None


def boots_with_etcd(machine: Machine, lost: str = "") -> bool:
    machine.power_off()
    for path in [
        path for path in (*machine.files, *machine.dirs) if lost and f"{path}/".startswith(f"{lost}/")
    ]:
        machine.files.pop(path, None)
        machine.dirs.pop(path, None)
    machine.power_on()
    machine.centre.wait()
    return bool(machine.running(Etcd))


@pytest.mark.parametrize("log_dir", [DEFAULT, SEPARATE])
def test_the_only_member_waits_for_its_log_until_a_snapshot_is_restored(log_dir: str) -> None:
    cluster = created(SMALL) if log_dir == DEFAULT else with_separate_log("cp-1")
    add_orders(cluster)
    cluster.run_on("cp-1", "etcd snapshot save saved.db").require_success()
    assert boots_with_etcd(cluster["cp-1"])
    assert not boots_with_etcd(cluster["cp-1"], lost=log_dir)
    for report in (cluster.run("up --yes"), cluster.run_on("cp-1", "init")):
        assert report.code and f"{log_dir} has no write-ahead log" in report.out and "touch" not in report.out
    assert not cluster.centre.running(Etcd)
    cluster.run_on("cp-1", "etcd snapshot restore saved.db --yes").require_success()
    assert has_orders(cluster) and cluster["cp-1"].symlinks[data.LINK] == f"{log_dir}/{data.MARKER}"


def test_an_adopted_member_waits_for_its_log() -> None:
    cluster = after(SMALL, ADOPT).cluster
    assert not boots_with_etcd(cluster["cp-1"], lost=DEFAULT)


def test_two_members_without_their_logs_found_no_cluster() -> None:
    cluster = created(STACKED)
    assert not any(boots_with_etcd(cluster[name], lost=DEFAULT) for name in ("cp-1", "cp-2"))
    assert cluster.run("up --yes").last["reason"] != "KB_ETCD_DISPUTED"


def test_a_first_member_that_joins_again_founds_no_cluster_in_between() -> None:
    cluster = created(STACKED)
    assert not boots_with_etcd(cluster["cp-1"], lost="/var/lib/etcd/member")
    cluster.run("up --yes", listen=at("etcd/manifest", kill))
    assert cluster["cp-1"].stat(f"/var/lib/etcd/{data.MARKER}") and not boots_with_etcd(cluster["cp-1"])
    cluster.run("up --yes").require_success()
    assert len({each.store for each in cluster.centre.running(Etcd)}) == 1


@pytest.mark.parametrize("origin", ["dedicated", long("snapshot"), long("backup")])
def test_no_first_member_starts_without_its_log(origin: str) -> None:
    cluster, name = (created("cp-1 e-1"), "e-1") if origin == "dedicated" else (created(SMALL), "cp-1")
    if origin == "snapshot":
        for line in ("save saved.db", "restore saved.db --yes"):
            cluster.run_on(name, f"etcd snapshot {line}").require_success()
    if origin == "backup":
        cluster.run(f"backup create ./a.backup {PASSPHRASE}").require_success()
        cluster.centre.install(name)
        cluster.run(f"restore ./a.backup {PASSPHRASE} --yes").require_success()
    assert not boots_with_etcd(cluster[name], lost=DEFAULT)


def test_a_lost_link_does_not_let_etcd_start_without_its_log() -> None:
    cluster = created(SMALL)
    cluster["cp-1"].remove(data.LINK)
    assert not boots_with_etcd(cluster["cp-1"], lost=DEFAULT)
    assert "has no write-ahead log" in cluster.run_on("cp-1", "init").out
    assert not cluster.centre.running(Etcd)


def test_a_new_wal_dir_is_refused_for_a_member_that_has_a_log() -> None:
    cluster = created(SMALL)
    add_orders(cluster)
    report = cluster.run("up", {"etcd": {"extraArgs": [{"name": "wal-dir", "value": "/var/lib/etcd/log"}]}})
    assert report.failures == {"cp-1": "KB_DATA_LOCATION"} and not report.stopped("etcd")
    cluster.run("up").require_success()
    assert has_orders(cluster)


def test_a_separate_log_is_found_without_the_manifest_and_comes_back_with_a_backup() -> None:
    cluster = with_separate_log("cp-1")
    add_orders(cluster)
    cluster["cp-1"].remove(MANIFEST)
    cluster.centre.wait()
    cluster.run("up").require_success()
    cluster.run(f"backup create ./a.backup {PASSPHRASE}").require_success()
    cluster["cp-1"].power_off()
    cluster["cp-2"].mkdir("/srv/fast")
    cluster.only("cp-2").run(f"restore ./a.backup {PASSPHRASE} --yes").require_success()
    assert has_orders(cluster, "cp-2")
    cluster.run_on("cp-2", "reset --yes --force").require_success()
    assert cluster["cp-2"].stat(SEPARATE) is None


def lose_quorum(cluster: Cluster, *lost: str) -> int:
    """Return a revision that the lost members may have reached without the survivor."""
    add_orders(cluster)
    revision = cluster.store.revision + 1_000_000
    for name in lost:
        cluster[name].power_off()
    cluster.centre.wait()
    return revision


@pytest.mark.parametrize("origin", ["new", V1_4, long("wal-dir")])
def test_a_recovery_raises_the_revision(origin: str) -> None:
    make = {"new": lambda: created(STACKED), "wal-dir": lambda: with_separate_log("cp-1 cp-2 cp-3")}
    cluster = make.get(origin, lambda: revived(origin))()
    seen = lose_quorum(cluster, "cp-2", "cp-3")
    cluster.run_on("cp-1", "etcd recover --yes").require_success()
    assert has_orders(cluster) and cluster.centre.cluster_of("cp-1").revision > seen
    assert boots_with_etcd(cluster["cp-1"]) and has_orders(cluster)
    assert not boots_with_etcd(cluster["cp-1"], lost=cluster["cp-1"].symlinks[data.LINK].rpartition("/")[0])


def test_api_servers_elsewhere_cannot_write_to_the_data_that_a_recovery_replaces() -> None:
    cluster = created("cp-1 e-1 e-2 e-3")
    seen = lose_quorum(cluster, "e-2", "e-3")
    cluster.run_on("e-1", "etcd recover --yes", listen=at("recover/prepared", kill))
    cluster.centre.wait()
    (member,) = cluster.centre.running(Etcd)
    assert member.is_ready() and {host for host, port in member.listens if port == 2379} == {"127.0.0.1"}
    cluster.run_on("e-1", "etcd recover --yes").require_success()
    assert has_orders(cluster) and cluster.centre.cluster_of("cp-1").revision > seen


def test_a_survivor_without_its_log_is_not_recovered() -> None:
    cluster = created(STACKED)
    lose_quorum(cluster, "cp-2", "cp-3")
    boots_with_etcd(cluster["cp-1"], lost=DEFAULT)
    cluster.run_on("cp-1", "etcd recover --yes").require_refusal("KB_ETCD_DATA_MISSING", "write-ahead log")
