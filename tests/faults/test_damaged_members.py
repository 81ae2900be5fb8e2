"""A member that cannot start is replaced, but only for damaged data, and while the others have a quorum."""

from __future__ import annotations

import re

import pytest

from tests.fakes.datacentre import disks
from tests.fakes.datacentre.clusters import NEW, Cluster, created
from tests.fakes.datacentre.earlier import V1_4, revived
from tests.fakes.datacentre.etcd import DATABASE, LOG, Etcd
from tests.fakes.datacentre.machine import Machine
from tests.fakes.entries import File
from tests.faults.damage import STACKED, History, first_disk, lived, make_cold
from tests.faults.test_lost_log import with_separate_log
from tests.faults.test_two_clusters import DEDICATED, run
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]


def harm(cluster: Cluster, name: str, path: str, content: bytes | None, *, reboots: bool = True) -> str:
    """Return the data directory."""
    machine, directory = cluster[name], cluster[name].programs["etcd"].directory
    cluster[name].programs["etcd"].store.ensure("v1", "ConfigMap", {"name": "orders", "namespace": "default"})
    if reboots:
        machine.power_off()
    if content is None:
        machine.files = {
            at: file for at, file in machine.files.items() if not at.startswith(f"{directory}/{path}")
        }
    else:
        machine.files[f"{directory}/{path}"] = File(content)
    if reboots:
        machine.power_on()
    cluster.centre.wait()
    return directory


def require_whole(cluster: Cluster) -> None:
    (store,) = {each.store for each in cluster.centre.running(Etcd)}
    assert len(cluster.centre.running(Etcd)) == len(store.members) == 3
    assert store.get("configmaps", "default/orders") and run(cluster, "plan").code == 0


def follow(cluster: Cluster, rounds: int = 3) -> None:
    for _ in range(rounds):
        if not (report := run(cluster, "up --yes")).code:
            return
        hints = [each["hint"] for each in (report.last, *report.last.get("hosts", ())) if each.get("hint")]
        commands = re.findall(r"`(?:sudo )?kubeboot ([^`]+)`(?: on ([\w-]+))?", "; ".join(hints))
        assert commands, report.out[-3000:]
        line, name = commands[0]
        line = re.sub(r" --config \S+", "", line) + " --yes"
        (cluster.run_on(name, line) if name else run(cluster, line)).require_success()
    pytest.fail(f"the advice does not end: {report.out[-2000:]}")


@pytest.mark.parametrize(
    ("origin", "name", "path", "content", "reboots"),
    [
        (STACKED, "cp-2", LOG, b"garbage", True),
        (STACKED, "cp-1", DATABASE, b"garbage", False),
        long(STACKED, "cp-1", DATABASE, None, True),
        long(STACKED, "cp-1", "member/wal", None, True),
        long(STACKED, "cp-3", LOG, b"", False),
        long(V1_4, "cp-1", DATABASE, b"garbage", True),
        long(DEDICATED, "e-1", DATABASE, None, True),
    ],
)
def test_damaged_data_is_set_aside_and_replaced(
    origin: str, name: str, path: str, content: bytes | None, reboots: bool
) -> None:
    cluster = revived(origin) if origin == V1_4 else created(origin)
    directory = harm(cluster, name, path, content, reboots=reboots)
    assert run(cluster, "plan").code == 10 and "EtcdDamaged" in run(cluster, "doctor").findings
    run(cluster, "up").require_success()
    assert cluster[name].listdir(f"{directory}/set-aside")
    require_whole(cluster)


@pytest.mark.parametrize("reboots", [True, long(False)])
def test_two_members_without_a_database_are_no_majority(reboots: bool) -> None:
    cluster = created(STACKED)
    for name in ("cp-1", "cp-2"):
        harm(cluster, name, DATABASE, None, reboots=reboots)
    if reboots:
        began, report = cluster.centre.now, cluster.run("up")
        assert (
            "`sudo kubeboot etcd recover` on cp-3" in report.last["hint"] and cluster.centre.now - began < 30
        )
    follow(cluster)
    require_whole(cluster)


def test_a_member_that_the_quorum_needs_is_not_replaced() -> None:
    cluster = created(STACKED)
    cluster["cp-3"].power_off()
    harm(cluster, "cp-2", DATABASE, None, reboots=False)
    assert cluster.run("up").code and not cluster["cp-2"].stat("/var/lib/etcd/set-aside")
    assert all(each.is_ready() for each in cluster.centre.running(Etcd))


def test_a_member_that_is_down_for_another_reason_keeps_its_data() -> None:
    cluster = created(STACKED)
    before = set(cluster.store.members)
    cluster["cp-2"].remove("/etc/kubernetes/pki/etcd/server.key")
    cluster["cp-2"].power_off()
    cluster["cp-2"].power_on()
    cluster.run("up").require_success()
    assert set(cluster.store.members) == before


def require_catching_up(cluster: Cluster, saved: Machine) -> None:
    cluster.store.ensure("v1", "ConfigMap", {"name": "orders", "namespace": "default"})
    versions = [cluster.versions(each) for each in ("etcd", "kube-apiserver", "kubelet")]
    disks.roll_back(cluster.centre, saved)
    follow(cluster)
    assert [cluster.versions(each) for each in ("etcd", "kube-apiserver", "kubelet")] == versions
    require_whole(cluster)


@pytest.mark.parametrize(
    ("machines", "name", "upgrades"),
    [
        long(STACKED, "cp-3", False),
        long(STACKED, "cp-2", True),
        long(STACKED, "cp-3", True),
        long(DEDICATED, "e-2", True),
        long("cp-1 cp-2 e-1 e-2 e-3", "cp-1", True),
    ],
)
def test_a_rolled_back_machine_catches_up(machines: str, name: str, upgrades: bool) -> None:
    cluster = created(machines)
    saved = disks.save(cluster[name])
    if upgrades:
        cluster.run(f"upgrade apply {NEW} --yes").require_success()
    require_catching_up(cluster, saved)


def test_a_machine_that_was_rolled_back_to_before_an_upgrade_catches_up() -> None:
    require_catching_up(lived(STACKED, History("upgrade")).fork(), first_disk(STACKED, "cp-1"))


@pytest.mark.long
def test_a_rolled_back_member_that_up_starts_is_replaced_by_the_next_run() -> None:
    cluster = created(STACKED)
    saved = disks.save(cluster["cp-3"])
    cluster.store.ensure("v1", "ConfigMap", {"name": "orders", "namespace": "default"})
    disks.roll_back(cluster.centre, saved)
    make_cold(cluster["cp-3"])
    follow(cluster)
    require_whole(cluster)


@pytest.mark.long
def test_a_separate_log_is_set_aside_with_its_database() -> None:
    cluster = with_separate_log("cp-1 cp-2 cp-3")
    harm(cluster, "cp-1", DATABASE, b"garbage")
    cluster.run("up").require_success()
    cluster.run_on("cp-1", "etcd set-aside").require_success()
    cluster.run("up").require_success()
    assert all(cluster["cp-1"].listdir(f"/var/lib/etcd/{each}-wal") for each in ("set-aside", "set-aside-2"))
    require_whole(cluster)


@pytest.mark.long
def test_init_replaces_its_own_damaged_member() -> None:
    cluster = created("cp-1 cp-2 cp-3")
    harm(cluster, "cp-1", DATABASE, b"garbage")
    cluster.run_on("cp-1", "init").require_success()
    assert len(cluster.centre.running(Etcd)) == 3 and cluster["cp-1"].stat("/var/lib/etcd/set-aside/snap/db")


@pytest.mark.long
def test_a_killed_replacement_is_resumed() -> None:
    damaged = created("cp-1 cp-2 cp-3")
    harm(damaged, "cp-1", DATABASE, b"garbage")
    for point in range(2, len(damaged.fork().run("up").changes), 3):
        cluster = damaged.fork()
        cluster.run("up", kill_after=point)
        cluster.centre.wait(20)
        cluster.run("up").require_success()
        assert cluster["cp-1"].content("/var/lib/etcd/set-aside/snap/db") == b"garbage"
        assert len(cluster.centre.running(Etcd)) == 3
