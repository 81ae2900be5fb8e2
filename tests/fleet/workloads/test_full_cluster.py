"""In a cluster without room for another pod, a run never waits for what it prevents itself."""

from __future__ import annotations

from typing import Any

import pytest

from tests.fakes.datacentre.applications import workload
from tests.fakes.datacentre.clusters import Cluster
from tests.fleet.workloads.scenes import (
    LIMIT,
    REBOOT,
    Operation,
    for_operations,
    require_stop,
    start,
    web,
)
from tests.model import happenings
from tests.model.timeline import Timeline
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]


def full(operation: Operation, *objects: Any) -> Cluster:
    cluster = operation.cluster(*objects)
    happenings.fill(cluster)
    return cluster


def with_all_on_one_node(kind: str) -> Cluster:
    """Return a full cluster in which w-1 has both replicas of `web`."""
    cluster = REBOOT.cluster()
    cluster.centre.hazards.room = {"w-1": 2, "w-2": 0, "w-3": 0}
    return start(cluster, web(2, kind))


@for_operations("reboot", "upgrade")
def test_the_drain_of_a_deployment_continues_while_a_replica_is_ready_elsewhere(operation: Operation) -> None:
    cluster = full(operation, web(6))
    assert operation.run(cluster, LIMIT).require_success().replicas("web") == (6, 4, 6)


@pytest.mark.parametrize("kind", ["Deployment", long("StatefulSet")])
def test_the_last_replica_stays_and_the_user_soon_learns_how_to_continue(kind: str) -> None:
    cluster, advised = with_all_on_one_node(kind), list[float]()

    def listen(event: Any) -> None:
        if all(each in str(event) for each in ("default/web", "room", "kubeboot.io/skip-wait")):
            advised.append(cluster.centre.now)

    timeline = Timeline(cluster)
    with timeline.running():
        report = REBOOT.run(cluster, "--workload-timeout 5m", listen=listen)
    require_stop(report, REBOOT, "KB_WORKLOAD", "default/web")
    (evicted,) = timeline.times("evict")
    assert advised[0] - evicted <= 60 and cluster.centre.now - evicted >= 300
    assert report.replicas("web").lowest == 1 and not cluster.cordoned


@pytest.mark.long
def test_a_node_that_an_autoscaler_adds_lets_the_run_go_on() -> None:
    cluster = with_all_on_one_node("Deployment")
    worker = cluster["w-3"]
    worker.power_off()
    for resource, name in (("nodes", "w-3"), ("leases", "kube-node-lease/w-3")):
        cluster.store.delete(resource, name)
    cluster.centre.wait()

    def add_node() -> None:
        del cluster.centre.hazards.room["w-3"]
        worker.power_on()

    timeline = Timeline(cluster)
    timeline.after(1, add_node, delay=240)
    with timeline.running():
        report = REBOOT.run(cluster.only("cp-1 w-1 w-2"), "--limit w-1")
    assert report.require_success().replicas("web") == (2, 1, 2)


@pytest.mark.long
@pytest.mark.parametrize("kind", ["Deployment", "StatefulSet"])
def test_two_drains_do_not_wait_for_each_others_room(kind: str) -> None:
    """One at a time, each drain finds the room that it needs on the Node of the other."""
    cluster = REBOOT.cluster()
    for name, node in (("web", "w-2"), ("api", "w-3")):
        cluster.centre.hazards.room = {"w-1": 0, "w-2": 0, "w-3": 0, node: 2}
        start(cluster, workload(kind, name, 2, starts_in=10))
    cluster.centre.hazards.room = {"w-1": 0, "w-2": 4, "w-3": 4}
    report = REBOOT.run(cluster, f"--max-unavailable 2 {LIMIT}").require_success()
    assert report.replicas("web") == report.replicas("api") == (2, 1, 2)
