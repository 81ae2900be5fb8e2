"""An upgrade reaches etcd 3.7 even if the members ran etcd 3.5 only minutes ago."""

from __future__ import annotations

import pytest

from kubeboot.components.etcd import raft_snapshot
from tests.fakes.datacentre.clusters import SINGLE, Cluster
from tests.fakes.datacentre.etcd import Etcd
from tests.fleet.operations import UPGRADE, after
from tests.operations.upgrade.oldest import with_etcd_3_5
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]


def minors(cluster: Cluster) -> list[str]:
    return [member.minor for member in cluster.centre.running(Etcd)]


@pytest.mark.parametrize("machines", [long("cp-1 cp-2 cp-3"), "e-1 e-2 e-3 cp-1"])
def test_all_members_are_upgraded(machines: str) -> None:
    cluster = with_etcd_3_5(machines)
    cluster.run(UPGRADE).require_success()
    assert minors(cluster) == ["3.7"] * 3


def test_no_entries_are_added_if_etcd_3_5_never_ran() -> None:
    members = after(SINGLE, UPGRADE).cluster.centre.running(Etcd)
    assert [(member.minor, member.store.log_index) for member in members] == [("3.7", 0)]


def test_without_a_snapshot_etcd_stays_until_another_run_gets_one(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = with_etcd_3_5(SINGLE)
    monkeypatch.setattr(raft_snapshot, "MAX_ENTRIES", 200)
    stopped = cluster.run(UPGRADE)
    assert stopped.code and "took no raft snapshot within 200 log entries" in stopped.text
    assert minors(cluster) == ["3.6"]
    cluster.run(UPGRADE).require_success()
    assert minors(cluster) == ["3.7"]
