"""A workload is never short of more than its share, counting the replicas that are missing or starting."""

from __future__ import annotations

from typing import Any

import pytest

from tests.fakes.datacentre import applications, pods
from tests.fakes.datacentre.clusters import Cluster, Report
from tests.fleet.workloads.scenes import (
    LIMIT,
    REBOOT,
    SLOW,
    Operation,
    plain,
    require_stop,
    start,
    web,
)
from tests.model import happenings
from tests.model.timeline import Timeline
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]
FIVE = "cp-1 w-1 w-2 w-3 w-4 w-5"
EDGE = {"nodeSelector": {"edge": "yes"}}


def with_edge(operation: Operation, *objects: Any, edge: str = "w-2 w-3") -> Cluster:
    """Return a cluster of five workers, in which the first batch after the canary has the label `edge`."""
    cluster = operation.cluster(machines=FIVE)
    for name in edge.split():
        cluster.patch("nodes", name, metadata={"labels": EDGE["nodeSelector"]})
    return start(cluster, *objects)


def gather(cluster: Cluster, nodes: str, *objects: Any) -> Cluster:
    """Start the objects on these Nodes, without tying them to these."""
    others = [name for name in cluster.names[1:] if name not in nodes.split()]
    for is_cordoned in (True, False):
        for name in others:
            cluster.patch("nodes", name, spec={"unschedulable": is_cordoned})
        start(cluster, *objects * is_cordoned)
    return cluster


def names_web(report: Report) -> bool:
    return "default/web" in report.text


@pytest.mark.parametrize("options", ["", long("--no-drain")])
def test_a_daemon_set_on_two_nodes_keeps_a_pod(options: str) -> None:
    cluster = with_edge(REBOOT, web(kind="DaemonSet", **EDGE))
    report = REBOOT.run(cluster, f"--max-unavailable 2 {options}")
    assert report.require_success().replicas("web") == (2, 1, 2)


def test_reboots_overlap_although_their_nodes_share_a_small_workload() -> None:
    cluster = REBOOT.cluster(web(5, starts_in=0), machines=FIVE)
    timeline, together = Timeline(cluster), set[int]()
    timeline.observe = lambda: together.add(sum(cluster[name].boots_at is not None for name in cluster.names))
    with timeline.running():
        report = REBOOT.run(cluster, "--max-unavailable 2")
    assert report.require_success().replicas("web") == (5, 4, 5)
    canary, second, *_ = timeline.times("reboot")
    assert max(together) == 2 and second - canary >= 20


@pytest.mark.long
def test_the_stable_and_the_canary_pods_of_a_rollout_are_one_workload() -> None:
    cluster = gather(REBOOT.cluster(applications.ROLLOUTS), "w-1", web(4, "Rollout"))
    happenings.roll_out(cluster, "web")
    owners = (
        each["metadata"]["ownerReferences"][0]["name"] for each in happenings.pods_of(start(cluster), "web")
    )
    assert len(set(owners)) == 2
    assert REBOOT.run(cluster).require_success().replicas("web") == (4, 3, 4)


@pytest.mark.long
def test_a_replica_that_is_deleted_during_the_health_check_is_waited_for() -> None:
    cluster = REBOOT.cluster(web())

    def check(_: str, machine: str) -> tuple[int, str]:
        if machine == "w-1":
            happenings.delete_pod(cluster, happenings.pods_of(cluster, "web")[-1])
        return 0, ""

    cluster.centre.shell = check
    assert REBOOT.run(cluster, "--health-check true").require_success().replicas("web") == (3, 2, 3)


@pytest.mark.long
def test_a_replacement_that_crashes_after_its_machine_is_done_is_no_success() -> None:
    cluster = REBOOT.cluster(web(1), applications.workload("Deployment", "slow", starts_in=SLOW))
    cluster.centre.hazards.images["web"] = pods.Image(crashes_after=60)
    require_stop(REBOOT.run(cluster, LIMIT), REBOOT, "KB_WORKLOAD", "default/web")


@pytest.mark.parametrize(
    "objects",
    [
        [*applications.disk("data"), web(2, **applications.mounting("data"))],
        [web(2, **applications.beside("web"))],
    ],
    ids=["volume", "affinity"],
)
def test_replicas_that_must_stay_together_move_together(objects: list[Any]) -> None:
    """With more than one other Node, the scheduler would separate the replicas that share a volume."""
    cluster = gather(REBOOT.cluster(machines="cp-1 w-1 w-2"), "w-1", *objects)
    assert names_web(REBOOT.run(cluster, "--dry-run"))
    assert REBOOT.run(cluster, LIMIT).require_success().replicas("web") == (2, 0, 2)


@pytest.mark.long
def test_a_webhook_that_postpones_an_eviction_with_status_500_is_asked_again() -> None:
    cluster = REBOOT.cluster(web(1))
    cluster.centre.hazards.rolled["web"] = 90
    REBOOT.run(cluster, "--limit w-1").require_success()
    assert [each["spec"]["nodeName"] for each in happenings.pods_of(cluster, "web")] == ["w-2"]


@pytest.mark.long
def test_an_exempt_workload_causes_no_refusal() -> None:
    needs = {"envFrom": [{"secretRef": {"name": "own"}}]}
    cluster = REBOOT.cluster(plain("Secret", "own"), web(container=needs))
    cluster.store.delete("secrets", "default/own")
    REBOOT.run(cluster).require_refusal("KB_PREFLIGHT", "PodCannotStart")
    cluster.patch("deployments", "default/web", metadata={"annotations": {"kubeboot.io/skip-wait": "true"}})
    REBOOT.run(cluster, LIMIT).require_success()
