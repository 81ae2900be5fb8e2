"""Whether a kubelet runs does not depend on its clock."""

from __future__ import annotations

import pytest

from tests.fakes.datacentre.clusters import created

pytestmark = pytest.mark.sim


@pytest.mark.parametrize("skew", [-300, 300])
def test_down_tells_a_running_machine_from_a_lost_one_whatever_their_clocks_show(skew: int) -> None:
    cluster = created("cp-1 w-1")
    cluster["w-1"].clock_skew = skew
    cluster.centre.wait(20)
    cluster.only("cp-1").run("down --yes").require_refusal("KB_FLEET_PART", "w-1")
    cluster["w-1"].power_off()
    cluster.only("cp-1").run("down --yes").require_success()


def test_a_command_that_reuses_its_reads_sees_a_lease_change() -> None:
    cluster = created("cp-1 cp-2 cp-3")
    start = cluster.centre.now
    assert cluster.only("cp-1 cp-2").run("plan").code == 10
    assert cluster.centre.now - start < 20
