"""What each command says and does in the states that a repair must tell apart."""

from __future__ import annotations

import re

import pytest

from kubeboot.components.etcd import data
from kubeboot.engine import journal
from tests.fakes.datacentre.clusters import NEW, SMALL, Cluster, Report, at, created, kill
from tests.fakes.datacentre.etcd import Etcd
from tests.fakes.datacentre.machine import Machine
from tests.faults import damage
from tests.faults.damage import COLD, DATA, STACKED, History, make_cold
from tests.fleet.operations import ADOPT, after
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

PLANES = ("cp-1", "cp-2", "cp-3")
ETCD, API_SERVER = (f"/etc/kubernetes/manifests/{name}.yaml" for name in ("etcd", "kube-apiserver"))


def with_orders(machines: str) -> Cluster:
    cluster = created(machines)
    cluster.store.ensure("v1", "ConfigMap", {"name": "orders", "namespace": "default"})
    return cluster


def has_orders(cluster: Cluster, name: str = "cp-1") -> bool:
    return cluster.centre.cluster_of(name).get("configmaps", "default/orders") is not None


def cold(cluster: Cluster, *names: str) -> Cluster:
    for name in names:
        make_cold(cluster[name])
    cluster.centre.wait()
    return cluster


def unseal(machine: Machine) -> None:
    """Put the marker where version 1.3 left it."""
    machine.write(f"/var/lib/etcd/{data.MARKER}", b"marker")
    machine.symlink(data.LINK, f"/var/lib/etcd/{data.MARKER}")


def lose_data_and_boot(machine: Machine) -> None:
    machine.remove_tree(DATA)
    machine.power_off()
    machine.power_on()
    machine.centre.wait()


def timed(cluster: Cluster, line: str, **options) -> tuple[Report, float]:
    began = cluster.centre.now
    return cluster.run(line, **options), cluster.centre.now - began


def advises_no_reset(report: Report) -> bool:
    return not re.search(r"kubeboot (reset|down)", report.out)


def test_etcd_does_not_start_by_itself_without_its_data() -> None:
    cluster = created(SMALL)
    lose_data_and_boot(cluster["cp-1"])
    assert not cluster.centre.running(Etcd)


@pytest.mark.parametrize(
    ("is_cold", "is_of_13"), [(False, False), (False, True), (True, True), long(True, False)]
)
def test_the_only_control_plane_without_data_needs_a_restore(is_cold: bool, is_of_13: bool) -> None:
    cluster = with_orders(SMALL)
    cluster.run_on("cp-1", "etcd snapshot save saved.db").require_success()
    if is_of_13:
        unseal(cluster["cp-1"])
    lose_data_and_boot(cold(cluster, *["cp-1"] * is_cold)["cp-1"])
    for report in (cluster.run("up --yes"), cluster.run("plan"), cluster.run_on("cp-1", "init")):
        assert report.code not in (0, 10) and report.last["reason"] == "KB_ETCD_DATA_MISSING", report.last
        assert "etcd snapshot restore" in report.last["hint"] and advises_no_reset(report)
        assert all(each.subject.startswith(journal.STATE_DIR) for each in report.changes)
    cluster.run_on("cp-1", "etcd snapshot restore saved.db --yes").require_success()
    cluster.run("up").require_success()
    assert has_orders(cluster)


@pytest.mark.parametrize("command", ["up", "init"])
def test_the_first_control_plane_gets_its_data_from_the_others(command: str) -> None:
    cluster = with_orders(STACKED)
    unseal(cluster["cp-1"])
    cold(cluster, "cp-1")["cp-1"].remove_tree(DATA)
    (cluster.run("up") if command == "up" else cluster.run_on("cp-1", "init")).require_success()
    assert has_orders(cluster) and len({*cluster.centre.stores.values()}) == 1


def test_a_member_that_has_failed_to_start_empty_gets_its_data() -> None:
    cluster = with_orders(STACKED)
    unseal(cluster["cp-2"])
    lose_data_and_boot(cluster["cp-2"])
    assert cluster["cp-2"].stat(f"{DATA}/snap/db") and len(cluster.centre.running(Etcd)) == 2
    cluster.run("up").require_success()
    assert has_orders(cluster) and len(cluster.centre.running(Etcd)) == 3


def test_data_without_a_log_is_never_deleted() -> None:
    cluster = with_orders(STACKED)
    unseal(cluster["cp-2"])
    cold(cluster, "cp-2")["cp-2"].remove_tree(f"{DATA}/wal")
    cluster.run("up").require_success()
    assert has_orders(cluster, "cp-2") and cluster["cp-2"].stat("/var/lib/etcd/set-aside/snap/db")


def test_an_old_copy_of_the_data_does_not_start_beside_its_leader() -> None:
    cluster = with_orders(STACKED)
    follower = next(each.machine for each in cluster.centre.running(Etcd) if each.id != cluster.store.leader)
    copies = []
    for _ in range(2):
        follower.power_off()
        copies.append(follower.files[f"{DATA}/snap/db"])
        follower.power_on()
        cluster.centre.wait()
    follower.power_off()
    follower.files[f"{DATA}/snap/db"] = copies[0]
    follower.power_on()
    cluster.centre.wait()
    assert len(cluster.centre.running(Etcd)) == 2


def test_the_data_of_a_running_member_is_saved_before_a_restore() -> None:
    cluster = with_orders(SMALL)
    cluster["cp-1"].remove_tree(DATA)
    for line in re.findall(r"`sudo kubeboot ([^`]+)` on cp-1", cluster.run("up").last["hint"])[:2]:
        cluster.run_on("cp-1", line + " --yes" * ("restore" in line)).require_success()
    cluster.run("up").require_success()
    assert has_orders(cluster)


def test_etcd_init_founds_no_second_cluster() -> None:
    cluster = cold(with_orders("cp-1 e-1 e-2 e-3"), "e-1")
    cluster["e-1"].remove_tree(data.DIRECTORY)
    cluster["e-1"].remove_tree("/var/lib/etcd")
    assert cluster.run_on("e-1", "etcd init").last["reason"] == "KB_ETCD_DATA_MISSING"


@pytest.mark.long
def test_two_of_five_members_get_their_data_back() -> None:
    cluster = with_orders("cp-1 e-1 e-2 e-3 e-4 e-5")
    for name in ("e-1", "e-4"):
        lose_data_and_boot(cluster[name])
    cluster.run("up").require_success()
    assert has_orders(cluster) and len(cluster.centre.running(Etcd)) == 5


@pytest.mark.parametrize(
    "history", [History(), long(History("recovery", "cp-1")), History("restore", "cp-1")]
)
def test_a_member_that_has_started_empty_is_not_taken_for_a_repaired_one(history: History) -> None:
    cluster = cold(damage.lived(STACKED, history).fork(), "cp-2", "cp-3")
    unseal(cluster["cp-1"])
    lose_data_and_boot(cluster["cp-1"])
    assert cluster["cp-1"].running(Etcd)
    report = cluster.run("up --yes")
    report.require_refusal("KB_ETCD_DISPUTED", "cp-1: etcd cluster", "members cp-1, cp-2, cp-3")
    assert advises_no_reset(report) and "EtcdDisputed" in cluster.run("doctor").findings


@pytest.mark.parametrize("kind", ["recovery", long("restore")])
def test_dropped_members_stay_stopped_until_their_data_is_set_aside(kind: str) -> None:
    cluster = damage.lived(STACKED, History(kind, "cp-2", COLD)).fork()
    cluster["cp-2"].remove(API_SERVER)
    report = cluster.run("up")
    assert report.failures == {"cp-1": "KB_ETCD_REMOVED", "cp-3": "KB_ETCD_REMOVED"}
    cluster.run_on("cp-1", "init").require_refusal("KB_ETCD_REMOVED")
    hints = [each["hint"] for each in cluster.run("doctor").last["findings"] if each["host"] == "cp-1"]
    assert hints and not any("systemctl" in hint for hint in hints)
    assert [each.machine.name for each in cluster.centre.running(Etcd)] == ["cp-2"]
    assert advises_no_reset(report)
    for line, name in set(re.findall(r"`sudo kubeboot ([^`]+)` on (cp-\d)", report.out)):
        cluster.run_on(name, line).require_success()
    cluster.run("up").require_success()
    assert [each.store for each in cluster.centre.running(Etcd)] == [cluster.centre.cluster_of("cp-2")] * 3


def test_a_stopped_majority_starts_only_after_a_confirmation_of_the_risk() -> None:
    cluster = with_orders(STACKED)
    cluster["cp-1"].power_off()
    cold(cluster, "cp-2", "cp-3")
    for each in (cluster, cluster.only("cp-2 cp-3 w-1")):
        each.run("up --yes --start-without cp-2").require_refusal("KB_ETCD_UNREAD", "--start-without cp-1")
    line = f"up --yes --config {cluster.centre.config(STACKED)}"
    assert not cluster.centre.run(line, answers="no\n").changes
    assert "if a snapshot was restored" in cluster.centre.run(line, answers="yes\n").err
    assert has_orders(cluster, "cp-2")


def test_a_selection_without_a_quorum_is_refused_at_once() -> None:
    report, seconds = timed(cold(created(STACKED), *PLANES), "up --limit w-1")
    report.require_refusal("KB_USAGE", "cp-2, cp-3")
    assert seconds < 5


@pytest.mark.parametrize("broken", [("cp-3",), ("cp-2", "cp-3")])
def test_deleted_manifests_are_repaired_without_a_wait(broken: tuple[str, ...]) -> None:
    cluster = created(STACKED)
    for name in broken:
        cluster[name].remove(ETCD)
        cluster[name].remove(API_SERVER)
    report, seconds = timed(cluster, "up")
    assert not report.code and seconds < 30
    assert all(b"--initial-cluster-state=existing" in cluster[name].content(ETCD) for name in broken)


def test_a_revival_during_an_upgrade_keeps_the_versions_and_admits_its_changes() -> None:
    cluster = created(STACKED)
    cluster.run(f"upgrade apply {NEW} --yes", listen=at("control-plane/kube-apiserver", kill, "cp-2"))
    before = cluster.versions("etcd")
    for name in PLANES:
        cluster[name].remove(ETCD)
    report = cluster.run("up")
    assert (report.last["reason"], cluster.versions("etcd")) == ("KB_UPGRADE", before)
    assert "has repaired" in report.last["message"] and "nothing was changed" not in report.last["message"]


@pytest.mark.parametrize("command", ["up", "init"])
def test_a_key_that_no_machine_has_is_not_created(command: str) -> None:
    cluster = cold(created(SMALL), "cp-1")
    for name in ("sa.key", "sa.pub"):
        cluster["cp-1"].remove(f"/etc/kubernetes/pki/{name}")
    report = cluster.run("up") if command == "up" else cluster.run_on("cp-1", "init")
    report.require_refusal("KB_PKI", "sa.key", "backup")


def test_what_another_run_has_stopped_is_not_repaired() -> None:
    cluster = cold(created(STACKED), *PLANES)
    for line in ("up", "status"):
        cluster["cp-3"].locks[journal.LOCK] = "ada: kubeboot upgrade"
        report = cluster.run(line)
        assert report.code and not report.changed and "ada" in report.out and "quorum" not in report.out


def test_an_adopted_control_plane_without_data_or_history_is_not_new() -> None:
    cluster = after(SMALL, ADOPT).cluster
    cold(cluster, "cp-1")
    for path in ("/var/lib/etcd", journal.STATE_DIR, data.DIRECTORY):
        cluster["cp-1"].remove_tree(path)
    cluster.run("up").require_refusal("KB_ETCD_DATA_MISSING")


def test_an_external_etcd_that_is_down_is_not_declared_lost() -> None:
    cluster = cold(created("cp-1 e-1"), "cp-1", "e-1").only("cp-1")
    report = cluster.run("up")
    assert report.code and not re.search("DATA_MISSING|snapshot restore|etcd recover", report.out)
    assert not cluster.centre.running(Etcd)


@pytest.mark.parametrize(("machines", "lost"), [(STACKED, "cp-2 cp-3"), ("cp-1 e-1 e-2 e-3", "e-1 e-3")])
def test_a_lost_quorum_is_named_within_twenty_seconds(machines: str, lost: str) -> None:
    cluster = created(machines)
    for name in lost.split():
        cluster[name].power_off()
    cluster.centre.wait()
    for command in ("status", "doctor", "up", "plan", "upgrade plan"):
        report, seconds = timed(cluster, command)
        assert report.code and seconds < 25, (command, seconds)
        assert all(text in report.out for text in ("lost its quorum", "etcd recover", *lost.split())), (
            report.out
        )


def test_status_with_only_a_kubeconfig_says_that_it_has_read_no_machine() -> None:
    cluster = created(SMALL)
    cluster.centre.write("admin", cluster["cp-1"].content("/etc/kubernetes/admin.conf").decode())
    cold(cluster, "cp-1")
    for command in ("status", "doctor"):
        assert "no machine was" in cluster.centre.run(f"{command} --kubeconfig admin").text


@pytest.mark.parametrize(
    ("stopped", "listed"), [(("cp-1",), SMALL), (PLANES, "cp-1 cp-2 w-1"), ((), "cp-1 cp-2 w-1")]
)
def test_down_refuses_an_old_file_while_its_api_servers_are_down(
    stopped: tuple[str, ...], listed: str
) -> None:
    cluster = cold(created(STACKED), *stopped)
    for name in () if stopped else PLANES[:2]:
        cluster[name].remove(API_SERVER)
    cluster.only(listed).run("down --yes").require_refusal("KB_FLEET_PART", "cp-3")


def test_down_asks_etcd_while_the_only_api_server_restarts() -> None:
    cluster = created(SMALL)
    cluster["cp-1"].remove(API_SERVER)
    cluster.only("cp-1").run("down --yes").require_refusal("KB_FLEET_PART", "w-1")
