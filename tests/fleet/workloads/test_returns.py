"""Whole commands keep the pods that could not return, obey budgets, and check resumed Nodes again."""

from __future__ import annotations

from typing import Any

import pytest

from tests.fakes.api import merge
from tests.fakes.datacentre import applications, earlier
from tests.fakes.datacentre.centre import KILLED
from tests.fakes.datacentre.clusters import WORKERS, Cluster, kill
from tests.fleet.workloads.scenes import (
    LIMIT,
    REBOOT,
    RESTART,
    SLOW,
    Operation,
    evicted_from,
    for_operations,
    on,
    once,
    pods_of,
    require_stop,
    start,
    web,
)
from tests.model import happenings
from tests.model.timeline import Timeline
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]
NEVER = 10**6
FOUR_WORKERS = f"{WORKERS} w-4"
CONTROL_PLANE = {"key": "node-role.kubernetes.io/control-plane", "operator": "Exists"}


def roll_out_broken(cluster: Cluster, **pod: Any) -> None:
    happenings.edit(cluster, "web", template=web(starts_in=NEVER, **pod)["spec"]["template"])
    cluster.centre.invalidate()


@for_operations("reboot remove", "upgrade replace update")
def test_a_stuck_rollout_keeps_the_last_pod_of_a_stateful_set(operation: Operation) -> None:
    cluster = operation.cluster(web(2, "StatefulSet"))
    roll_out_broken(cluster)
    report = operation.run(start(cluster), LIMIT)
    require_stop(report, operation, "KB_WORKLOAD", "StatefulSet default/web", "web-1", "rollout undo")
    assert report.replicas("web") == (1, 1, 1) and not cluster.cordoned


@pytest.mark.long
def test_a_cluster_of_version_1_4_keeps_that_pod_too() -> None:
    cluster = start(earlier.revived(earlier.V1_4), web(2, "StatefulSet", tolerations=[CONTROL_PLANE]))
    roll_out_broken(cluster, tolerations=[CONTROL_PLANE])
    report = start(cluster).run_on("workstation", f"os reboot --config cluster.yaml {LIMIT}")
    assert report.code == 1 and report.replicas("web") == (1, 1, 1)


@pytest.mark.long
def test_a_pod_below_the_partition_returns_with_its_own_revision() -> None:
    strategy = {"updateStrategy": {"rollingUpdate": {"partition": 1}}}
    cluster = REBOOT.cluster(merge(web(2, "StatefulSet"), {"spec": strategy}))
    roll_out_broken(cluster)
    assert REBOOT.run(start(cluster), LIMIT).require_success().replicas("web") == (1, 0, 1)


def test_a_pod_behind_a_dead_node_stays_until_that_node_is_removed() -> None:
    cluster = REBOOT.cluster(web(2, "StatefulSet"))
    cluster["w-1"].power_off()
    report = REBOOT.run(start(cluster), f"--limit w-2 {LIMIT}")
    require_stop(report, REBOOT, "KB_WORKLOAD", "default/web", "bring back w-1", "node remove node/w-1")
    assert report.replicas("web") == (1, 1, 1) and "web-0" in report.text
    cluster.run_on("cp-1", "node remove w-1").require_success()
    assert (
        REBOOT.run(cluster.only("cp-1 w-2 w-3"), "--limit w-2").require_success().replicas("web").after == 2
    )


def test_a_sibling_that_fails_after_the_gate_stops_the_eviction() -> None:
    cluster = REBOOT.cluster(web(2, "StatefulSet"))

    def crash_first() -> None:
        happenings.spoil_pod(cluster, pods_of(cluster)[0], "crashing")
        cluster.centre.wait(2 * SLOW)  # The Leases then pause, so that the Nodes also seem silent.

    report = REBOOT.run(cluster, f"--limit w-2 {LIMIT}", listen=once(lambda _: cluster.cordoned, crash_first))
    require_stop(report, REBOOT, "KB_WORKLOAD", "default/web", "web-0")
    assert not evicted_from(report) and not cluster.cordoned


@pytest.mark.parametrize(("kind", "options"), [("Deployment", "--no-drain"), long("StatefulSet", "")])
def test_a_wait_that_expires_permits_nothing_even_in_the_next_run(kind: str, options: str) -> None:
    cluster = REBOOT.cluster(web(1, kind, starts_in=780))
    cluster.centre.wait(780)
    happenings.scale(cluster, "web", 2)
    cluster.centre.wait(5)
    for limit in ("", "--workload-timeout 1m"):
        report = REBOOT.run(cluster, f"--limit w-1 {options} {limit}")
        require_stop(report, REBOOT, "KB_WORKLOAD", "default/web")
        assert report.replicas("web") == (1, 1, 1)


def under_one_budget(operation: Operation, machines: str = WORKERS) -> Cluster:
    selector = {"matchExpressions": [{"key": "app", "operator": "In", "values": ["web", "api"]}]}
    return operation.cluster(
        web(1, "StatefulSet", **on("w-2")),
        applications.workload("StatefulSet", "api", 1, starts_in=45, **on("w-3")),
        applications.budget("both", minAvailable=1, selector=selector),
        machines=machines,
    )


@pytest.mark.parametrize("options", ["--no-drain", long("")])
def test_a_budget_for_several_workloads_separates_their_reboots(options: str) -> None:
    cluster = under_one_budget(REBOOT)
    timeline, serving = Timeline(cluster), set[int]()
    timeline.observe = lambda: serving.add(cluster.serving("web") + cluster.serving("api"))
    with timeline.running():
        REBOOT.run(cluster, f"--max-unavailable 2 {options}").require_success()
    assert serving == {1, 2}


def test_a_budget_that_another_workload_has_used_up_holds_a_restart() -> None:
    cluster = under_one_budget(RESTART, FOUR_WORKERS)
    happenings.spoil_pod(cluster, pods_of(cluster, "api")[0], "crashing")
    kubelet = start(cluster)["w-2"].programs["kubelet"]
    require_stop(RESTART.run(cluster, LIMIT), RESTART, "KB_WORKLOAD", "default/both", "api-0")
    assert cluster["w-2"].programs["kubelet"] is kubelet


def interrupted(*objects: Any) -> Cluster:
    """Return a cluster in which a reboot was killed when both w-2 and w-3 were cordoned."""
    cluster = REBOOT.cluster(*objects)
    listen = once(lambda _: cluster.cordoned == {"w-2", "w-3"}, kill)
    assert REBOOT.run(cluster, "--max-unavailable 2", listen=listen).code == KILLED
    return cluster


def test_the_resumed_node_goes_first_whose_return_the_other_needs() -> None:
    """Meanwhile, the member with a volume on w-3 has lost its pod, and cannot start behind the cordon."""
    volumes = (each for n in (0, 1) for each in applications.local_volume(f"data-web-{n}", f"w-{n + 2}"))
    claims = {"volumeClaimTemplates": [{"metadata": {"name": "data"}}], "podManagementPolicy": "Parallel"}
    cluster = interrupted()
    for is_cordoned in (False, True):
        for name in ("w-2", "w-3"):
            cluster.patch("nodes", name, spec={"unschedulable": is_cordoned})
        start(cluster, *volumes, *[merge(web(2, "StatefulSet"), {"spec": claims})] * (not is_cordoned))
    happenings.delete_pod(cluster, pods_of(cluster)[1])
    cluster.centre.wait(5)
    report = REBOOT.run(cluster, f"--max-unavailable 1 {LIMIT}").require_success()
    assert report.replicas("web") == (1, 1, 2) and not cluster.cordoned


def test_a_resumed_restart_waits_for_a_replica_that_is_starting_elsewhere() -> None:
    """The first run is killed in a batch of several Nodes. Its DaemonSet makes it record them."""
    cluster = RESTART.cluster(machines=FOUR_WORKERS)

    def kill_in_batch(event: Any) -> None:
        if event.get("stage") == "changing" and event["host"] not in ("cp-1", "w-1"):
            kill()

    start(cluster, applications.workload("DaemonSet", "agent"))
    assert RESTART.run(cluster, listen=kill_in_batch).code == KILLED
    start(cluster, web(4))
    cluster.centre.hazards.images["web"] = happenings.FAULTS["withdrawn"]
    happenings.delete_pod(cluster, next(p for p in pods_of(cluster) if p["spec"]["nodeName"] == "w-1"))
    cluster.centre.wait(5)
    kubelets = {name: cluster[name].programs["kubelet"] for name in ("w-2", "w-3", "w-4")}
    require_stop(RESTART.run(cluster, LIMIT), RESTART, "KB_WORKLOAD", "default/web")
    assert all(cluster[name].programs["kubelet"] is each for name, each in kubelets.items())
