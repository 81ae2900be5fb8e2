"""`init` shares the verdict of `up`, as far as one machine can know the facts."""

from __future__ import annotations

import pytest

from tests.fakes.datacentre.clusters import SMALL, created
from tests.fakes.datacentre.etcd import Etcd
from tests.faults.damage import DATA, STACKED, make_cold

pytestmark = [pytest.mark.sim, pytest.mark.slow]


def test_it_starts_its_member_and_waits_for_the_machines_that_it_has_not_read() -> None:
    cluster = created(STACKED)
    for name in ("cp-1", "cp-2", "cp-3"):
        make_cold(cluster[name])
    cluster.centre.wait()
    report = cluster.run_on("cp-1", "init")
    assert report.code and "lost its quorum" not in report.text
    assert [each.machine.name for each in cluster.centre.running(Etcd)] == ["cp-1"]
    cluster.run_on("cp-2", "init")
    cluster.run_on("cp-3", "init").require_success()


def test_the_only_control_plane_gets_the_advice_of_up_for_data_that_etcd_still_has_open() -> None:
    cluster = created(SMALL)
    cluster["cp-1"].remove_tree(DATA)
    cluster.run_on("cp-1", "init").require_refusal("KB_ETCD_DATA_MISSING", "do not restart it", "on cp-1")
