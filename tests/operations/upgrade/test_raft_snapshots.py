"""An upgrade reaches etcd 3.7 even if the members ran etcd 3.5 only minutes ago."""

from __future__ import annotations

import pytest

from kubeboot.components.etcd import raft_snapshot
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.datacentre.etcd import Etcd

pytestmark = [pytest.mark.sim, pytest.mark.slow]


def create(monkeypatch: pytest.MonkeyPatch, version: str, names: str) -> tuple[DataCentre, str]:
    """Return a cluster, also of a version that only adopted clusters have, and its upgrade command."""
    monkeypatch.setattr("kubeboot.config.new_cluster.require_version", lambda *_, **__: None)
    centre = DataCentre()
    centre.run(f"up --config {centre.config(names, kubernetesVersion=version)}").require_success()
    return centre, f"upgrade apply 1.37 --config {centre.config(names)} --yes"


def minors(centre: DataCentre) -> list[str]:
    return [member.minor for member in centre.running(Etcd)]


@pytest.mark.parametrize("names", ["cp-1 cp-2 cp-3", "e-1 e-2 e-3 cp-1"])
def test_all_members_are_upgraded(names: str, monkeypatch: pytest.MonkeyPatch) -> None:
    centre, upgrade = create(monkeypatch, "1.33", names)
    centre.run(upgrade).require_success()
    assert minors(centre) == ["3.7"] * 3


def test_no_entries_are_added_if_etcd_3_5_never_ran(monkeypatch: pytest.MonkeyPatch) -> None:
    centre, upgrade = create(monkeypatch, "1.36", "cp-1")
    centre.run(upgrade).require_success()
    assert [(member.minor, member.store.log_index) for member in centre.running(Etcd)] == [("3.7", 0)]


def test_without_a_snapshot_etcd_stays_until_another_run_gets_one(monkeypatch: pytest.MonkeyPatch) -> None:
    centre, upgrade = create(monkeypatch, "1.33", "cp-1")
    monkeypatch.setattr(raft_snapshot, "MAX_ENTRIES", 200)
    stopped = centre.run(upgrade)
    assert stopped.code and "took no raft snapshot within 200 log entries" in stopped.text
    assert minors(centre) == ["3.6"]
    centre.run(upgrade).require_success()
    assert minors(centre) == ["3.7"]
