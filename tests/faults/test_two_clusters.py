"""Two clusters serve. Every command says so first, and each way to keep one of them works."""

from __future__ import annotations

import re

import pytest

from tests.fakes.datacentre.clusters import Cluster, created
from tests.fakes.datacentre.earlier import V1_4, revived
from tests.fakes.datacentre.etcd import Etcd
from tests.faults.damage import STACKED, make_cold
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

DEDICATED = "cp-1 e-1 e-2 e-3"


def run(cluster: Cluster, line: str):
    """A cluster of an earlier release has its own file."""
    return (
        cluster.run(line)
        if cluster.machines
        else cluster.run_on("workstation", f"{line} --config cluster.yaml")
    )


def store_of(cluster: Cluster, name: str):
    return cluster[name].programs["etcd"].store


def repair(cluster: Cluster, place: str, command: str, off: tuple[str, ...]) -> None:
    for name in off:
        cluster[name].power_off()
    cluster[place].power_on()
    cluster.centre.wait()
    cluster.run_on(place, f"etcd {command} --yes").require_success()


def split(cluster: Cluster, command: str, *members: str) -> Cluster:
    """The last member is repaired while the others are off. Each side then accepts a write."""
    *others, place = members
    cluster.run_on(place, "etcd snapshot save saved.db").require_success()
    repair(cluster, place, command, tuple(others))
    return with_writes(cluster, *members)


def with_writes(cluster: Cluster, *members: str) -> Cluster:
    for name in members:
        if cluster[name].unreachable:
            cluster[name].power_on()
    cluster.centre.wait()
    for name in members:
        store_of(cluster, name).ensure("v1", "ConfigMap", {"name": name, "namespace": "default"})
    return cluster


def keep(cluster: Cluster, hint: str, names: str) -> None:
    """Follow one alternative, and check the result."""
    kept, first = store_of(cluster, names.split(", ")[0]), names.split(", ")[0]
    (choice,) = (each for each in hint.split("to keep ") if each.startswith(f"{names}, run"))
    count = len(cluster.centre.running(Etcd))
    for line, name in re.findall(r"`(?:sudo )?kubeboot ([^`]+)`(?: on ([\w-]+))?", choice):
        if name:
            member = cluster[name].programs["etcd"]
            cluster.run_on(name, line).require_success()
            assert cluster[name].stat(f"{member.directory}/set-aside/snap/db")
        else:
            run(cluster, line).require_success()
    assert [each.store for each in cluster.centre.running(Etcd)] == [kept] * count
    assert kept.get("configmaps", f"default/{first}")
    kubelets = (each.programs.get("kubelet") for each in cluster.centre.machines.values())
    assert all(each.server().store is kept for each in kubelets if each and each.client)
    assert run(cluster, "plan").code == 0


@pytest.mark.parametrize(
    ("origin", "command", "names"),
    [
        (STACKED, "snapshot restore saved.db", "cp-1, cp-2"),
        (STACKED, "recover", "cp-3"),
        long(STACKED, "snapshot restore saved.db", "cp-3"),
        long(V1_4, "recover", "cp-1, cp-2"),
        long(V1_4, "snapshot restore saved.db", "cp-3"),
        long(DEDICATED, "recover", "e-1, e-2"),
        long(DEDICATED, "recover", "e-3"),
    ],
)
def test_either_cluster_can_be_kept(origin: str, command: str, names: str) -> None:
    prefix = "e" if origin == DEDICATED else "cp"
    members = [f"{prefix}-{number}" for number in (1, 2, 3)]
    cluster = split(revived(origin) if origin == V1_4 else created(origin), command, *members)
    began = cluster.centre.now
    report = run(cluster, "up --yes")
    report.require_refusal("KB_ETCD_DISPUTED")
    assert report.last["message"].startswith("two clusters serve") and cluster.centre.now - began < 10
    assert run(cluster, "plan").last["message"] == report.last["message"]
    for line in ("status", "doctor"):
        shown = run(cluster, line)
        assert shown.code == 1 and shown.last["findings"][0]["message"].startswith("two clusters serve")
        assert not re.search("kubeboot (reset|node remove)", shown.out)
    keep(cluster, report.last["hint"], names)


@pytest.mark.long
@pytest.mark.parametrize("names", ["cp-1", "cp-2"])
def test_either_of_two_recoveries_can_be_kept(names: str) -> None:
    cluster = created(STACKED)
    repair(cluster, "cp-1", "recover", ("cp-2", "cp-3"))
    repair(cluster, "cp-2", "recover", ("cp-1",))
    hint = run(with_writes(cluster, "cp-1", "cp-2", "cp-3"), "up").last["hint"]
    assert re.findall(r"to keep (\S+),", hint) in (["cp-1", "cp-2"], ["cp-2", "cp-1"])
    keep(cluster, hint, names)


def test_a_restored_member_is_not_started_beside_the_dropped_ones_that_serve() -> None:
    cluster = split(created(STACKED), "snapshot restore saved.db", "cp-1", "cp-2", "cp-3")
    make_cold(cluster["cp-3"])
    cluster.run("up --yes").require_refusal("KB_ETCD_DISPUTED", "cp-1, cp-2 serves", "to keep cp-3")
