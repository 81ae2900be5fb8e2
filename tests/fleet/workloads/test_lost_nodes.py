"""Nothing waits for a pod on a Node that was lost before the run, even if that Node still looks Ready."""

from __future__ import annotations

import pytest

from tests.fakes.datacentre.clusters import Cluster
from tests.fleet.workloads.scenes import LIMIT, REMOVE, pods_of, start, web

pytestmark = [pytest.mark.sim, pytest.mark.slow]


def lose(cluster: Cluster, *names: str) -> None:
    """Their Leases are then outdated, but their Nodes stay Ready for another 18 seconds."""
    for name in names:
        cluster[name].power_off()
    cluster.centre.wait(32)


def placed_on(cluster: Cluster) -> list[str]:
    return sorted(pod["spec"].get("nodeName", "") for pod in pods_of(cluster))


@pytest.mark.long
def test_a_removal_does_not_wait_for_a_node_whose_loss_an_outage_has_hidden() -> None:
    """After an outage of the API, all Leases are equally old until the first kubelet reconnects."""
    cluster = REMOVE.cluster(web(3))
    for name in cluster.names:
        cluster[name].stop("kubelet.service")
    lose(cluster, "w-3")

    def reconnect(event: dict[str, object]) -> None:
        for name in ("cp-1", "w-1", "w-2"):
            if event.get("step") == "remove/cordon" and not cluster[name].is_active("kubelet.service"):
                cluster[name].start("kubelet.service")

    REMOVE.run(cluster, LIMIT, listen=reconnect).require_success()


def test_a_drain_keeps_the_last_working_replica_until_the_other_has_moved() -> None:
    cluster = REMOVE.cluster()
    for is_cordoned in (True, False):
        for name in ("w-2", "w-3"):
            cluster.patch("nodes", name, spec={"unschedulable": is_cordoned})
        start(cluster, *([web(2)] if is_cordoned else []))
    assert placed_on(cluster) == ["w-1", "w-1"]
    lose(cluster, "w-2")
    assert REMOVE.run(cluster).require_success().replicas("web") == (2, 1, 2)
