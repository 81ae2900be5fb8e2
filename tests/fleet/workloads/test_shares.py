"""A workload is never short of more than its share, counting the replicas that are missing or starting."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.fakes.datacentre import applications, pods
from tests.fakes.datacentre.clusters import Cluster, Report, at
from tests.fleet.workloads.scenes import (
    LIMIT,
    REBOOT,
    SLOW,
    Operation,
    evicted_from,
    for_operations,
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


# --- the share of a batch ---


@pytest.mark.parametrize("options", ["", long("--no-drain")])
def test_a_daemon_set_on_two_nodes_keeps_a_pod(options: str) -> None:
    cluster = with_edge(REBOOT, web(kind="DaemonSet", **EDGE))
    report = REBOOT.run(cluster, f"--max-unavailable 2 {options}")
    assert report.require_success().replicas("web") == (2, 1, 2)


@pytest.mark.long
def test_the_share_of_a_daemon_set_includes_its_pods_that_are_starting() -> None:
    cluster = REBOOT.cluster(web(kind="DaemonSet", starts_in=80), machines=FIVE)
    happenings.delete_pod(cluster, happenings.pods_of(cluster, "web")[-1])
    cluster.centre.wait(1)
    assert REBOOT.run(cluster, "--max-unavailable 1").require_success().replicas("web") == (4, 4, 5)


@for_operations("reboot", "upgrade")
def test_a_large_deployment_on_two_nodes_keeps_half_of_its_replicas(operation: Operation) -> None:
    report = operation.run(with_edge(operation, web(12, **EDGE)), "--max-unavailable 2").require_success()
    assert report.replicas("web").lowest >= 6 and report.replicas("web").after == 12


def test_the_last_two_ready_pods_of_a_large_deployment_do_not_go_together() -> None:
    cluster = with_edge(REBOOT, web(12, **EDGE))
    spared = {each["spec"]["nodeName"]: each for each in happenings.pods_of(cluster, "web")}.values()
    for pod in happenings.pods_of(cluster, "web"):
        if pod not in spared:
            happenings.spoil_pod(cluster, pod, "crashing")
    report = REBOOT.run(start(cluster), "--max-unavailable 2 --no-drain")
    assert report.require_success().replicas("web") == (2, 1, 2)


@pytest.mark.parametrize("options", ["", long("--no-drain")])
def test_pods_with_local_volumes_take_turns(options: str) -> None:
    volumes = (each for n in range(3) for each in applications.local_volume(f"data-web-{n}", f"w-{n + 2}"))
    database = web(kind="StatefulSet")
    database["spec"]["volumeClaimTemplates"] = [{"metadata": {"name": "data"}}]
    report = REBOOT.run(REBOOT.cluster(*volumes, database, machines=FIVE), f"--max-unavailable 4 {options}")
    assert report.require_success().replicas("web") == (3, 2, 3)


def test_reboots_overlap_although_their_nodes_share_a_small_workload() -> None:
    cluster = REBOOT.cluster(web(5, starts_in=0), machines=FIVE)
    timeline, together = Timeline(cluster), set[int]()
    timeline.observe = lambda: together.add(sum(cluster[name].boots_at is not None for name in cluster.names))
    with timeline.running():
        report = REBOOT.run(cluster, "--max-unavailable 2")
    assert report.require_success().replicas("web") == (5, 4, 5)
    canary, second, *_ = timeline.times("reboot")
    assert max(together) == 2 and second - canary >= 20


def test_the_stable_and_the_canary_pods_of_a_rollout_are_one_workload() -> None:
    cluster = gather(REBOOT.cluster(applications.ROLLOUTS), "w-1", web(4, "Rollout"))
    happenings.roll_out(cluster, "web")
    owners = (
        each["metadata"]["ownerReferences"][0]["name"] for each in happenings.pods_of(start(cluster), "web")
    )
    assert len(set(owners)) == 2
    assert REBOOT.run(cluster).require_success().replicas("web") == (4, 3, 4)


# --- replicas that are starting ---


@for_operations("reboot", "upgrade remove")
@pytest.mark.parametrize(("kind", "replicas"), [("StatefulSet", 3), ("Deployment", 2)])
def test_a_replica_that_is_starting_is_waited_for(operation: Operation, kind: str, replicas: int) -> None:
    cluster = operation.cluster(web(replicas, kind, starts_in=80))
    happenings.delete_pod(cluster, happenings.pods_of(cluster, "web")[-1])
    cluster.centre.wait(1)
    assert operation.run(cluster).require_success().replicas("web") == (replicas - 1, replicas - 1, replicas)


def test_a_replica_that_is_deleted_during_the_health_check_is_waited_for() -> None:
    cluster = REBOOT.cluster(web())

    def check(_: str, machine: str) -> tuple[int, str]:
        if machine == "w-1":
            happenings.delete_pod(cluster, happenings.pods_of(cluster, "web")[-1])
        return 0, ""

    cluster.centre.shell = check
    assert REBOOT.run(cluster, "--health-check true").require_success().replicas("web") == (3, 2, 3)


@pytest.mark.parametrize("skew", [25, long(-25), long(3600), long(-3600)])
def test_a_wrong_clock_changes_nothing(skew: int) -> None:
    cluster = REBOOT.cluster()
    cluster["w-2"].clock_skew = skew
    assert REBOOT.run(start(cluster, web(6))).require_success().replicas("web") == (6, 5, 6)


# --- pods that crash ---


@pytest.mark.parametrize("seconds", [SLOW - 10, SLOW + 30])
def test_a_replacement_that_crashes_late_stops_the_run(seconds: int) -> None:
    cluster = REBOOT.cluster(web())
    cluster.centre.hazards.images["web"] = pods.Image(crashes_after=seconds)
    last = happenings.pods_of(cluster, "web")[-1]
    require_stop(REBOOT.run(cluster), REBOOT, "KB_WORKLOAD", "default/web")
    assert last in happenings.pods_of(cluster, "web")


def test_a_replacement_that_crashes_after_its_machine_is_done_is_no_success() -> None:
    cluster = REBOOT.cluster(web(1), applications.workload("Deployment", "slow", starts_in=SLOW))
    cluster.centre.hazards.images["web"] = pods.Image(crashes_after=60)
    require_stop(REBOOT.run(cluster, LIMIT), REBOOT, "KB_WORKLOAD", "default/web")


@pytest.mark.parametrize("is_ready", [True, long(False)])
def test_a_pod_that_has_flapped_for_an_hour_does_not_stop_the_run(is_ready: bool) -> None:
    cluster = REBOOT.cluster()
    cluster.centre.hazards.images["web"] = pods.Image(crashes_after=10)
    cluster.put(web(1, starts_in=0))
    cluster.centre.wait(3600)
    for expected in (not is_ready, is_ready):
        while bool(cluster.serving("web")) != expected:
            cluster.centre.wait(2)
    assert evicted_from(REBOOT.run(cluster, LIMIT).require_success())


def test_an_edit_of_a_custom_controller_that_does_not_scale_down_lowers_no_expectation() -> None:
    cluster = REBOOT.cluster(applications.DATABASES, web(kind="Database"))
    timeline = Timeline(cluster)
    timeline.before = lambda _: cluster.centre.hazards.denials.update(web="webhook")
    timeline.after(1, lambda: happenings.edit(cluster, "web", logLevel="debug"), delay=10)
    with timeline.running():
        report = REBOOT.run(cluster, LIMIT)
    require_stop(report, REBOOT, "KB_WORKLOAD", "default/web")
    assert report.replicas("web").lowest == 2


# --- replicas that must stay together ---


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


@pytest.mark.parametrize(
    "other", [{"value": "gpu"}, long({"effect": "NoExecute"})], ids=["another value", "another effect"]
)
def test_a_toleration_for_another_value_or_effect_opens_no_node(other: dict[str, str]) -> None:
    cluster, taint = REBOOT.cluster(), {"key": "dedicated", "value": "web", "effect": "NoSchedule"}
    for name, own in (("w-1", taint), ("w-2", taint | other), ("w-3", taint | other)):
        cluster.patch("nodes", name, spec={"taints": [own]})
    start(cluster, web(2, tolerations=[taint]))
    assert names_web(REBOOT.run(cluster, "--dry-run --limit w-1"))
    assert REBOOT.run(cluster, f"--limit w-1 {LIMIT}").require_success().replicas("web") == (2, 0, 2)


# --- one rule for the whole run and all checks ---


def test_a_webhook_that_postpones_an_eviction_with_status_500_is_asked_again() -> None:
    cluster = REBOOT.cluster(web(1))
    cluster.centre.hazards.rolled["web"] = 90
    REBOOT.run(cluster, "--limit w-1").require_success()
    assert [each["spec"]["nodeName"] for each in happenings.pods_of(cluster, "web")] == ["w-2"]


def test_the_eviction_of_a_bare_pod_that_appears_after_the_plan_is_reported() -> None:
    cluster = REBOOT.cluster()
    bare = plain("Pod", "job", spec={"nodeName": "w-2", "containers": [{"name": "job", "image": "job"}]})

    def create() -> None:
        cluster.store.put("pods", bare)
        cluster.centre.invalidate()

    report = REBOOT.run(cluster, listen=at("draining", create, "w-1"))
    assert cluster.store.get("pods", "default/job") or "default/job" in json.dumps(report.warnings)


def test_an_exempt_workload_causes_no_refusal() -> None:
    needs = {"envFrom": [{"secretRef": {"name": "own"}}]}
    cluster = REBOOT.cluster(plain("Secret", "own"), web(container=needs))
    cluster.store.delete("secrets", "default/own")
    REBOOT.run(cluster).require_refusal("KB_PREFLIGHT", "PodCannotStart")
    cluster.patch("deployments", "default/web", metadata={"annotations": {"kubeboot.io/skip-wait": "true"}})
    REBOOT.run(cluster, LIMIT).require_success()
