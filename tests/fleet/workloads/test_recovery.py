"""What was ready on a machine is ready again before the next one is disrupted, and before a success."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from tests.fakes.datacentre import applications, pods
from tests.fakes.datacentre.applications import one_per_node, workload
from tests.fakes.datacentre.clusters import NEW, SINGLE, SMALL, Cluster, at
from tests.fleet.workloads.scenes import (
    LIMIT,
    REBOOT,
    SLOW,
    SWITCH,
    UPGRADE,
    Operation,
    break_on,
    complaint,
    evicted_from,
    for_operations,
    is_waiting,
    lose_image,
    on,
    once,
    plain,
    pods_of,
    require_stop,
    restarts,
    start,
    web,
)
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]
FIVE_WORKERS = "cp-1 w-1 w-2 w-3 w-4 w-5"
_ON_CONTROL_PLANES = {"key": "node-role.kubernetes.io/control-plane", "operator": "Exists"}


@for_operations("reboot upgrade replace remove", "update")
def test_slow_applications_lose_one_replica_at_a_time(operation: Operation) -> None:
    """`web` has two replicas on each worker."""
    cluster = operation.cluster(web(6), workload("StatefulSet", "db", starts_in=SLOW))
    report = operation.run(cluster).require_success()
    assert (report.replicas("web"), report.replicas("db")) == ((6, 5, 6), (3, 2, 3))
    assert any(map(is_waiting, report.events))
    assert not cluster.cordoned


@for_operations("reboot", "upgrade replace")
def test_replicas_that_need_a_node_each_return_in_turn(operation: Operation) -> None:
    cluster = operation.cluster(web(kind="StatefulSet", **one_per_node("web")))
    assert operation.run(cluster).require_success().replicas("web") == (3, 2, 3)


@for_operations("", "reboot upgrade")
def test_replicas_with_local_volumes_return_in_turn(operation: Operation) -> None:
    volumes = (each for n in range(3) for each in applications.local_volume(f"data-web-{n}", f"w-{n + 1}"))
    database = web(kind="StatefulSet")
    database["spec"]["volumeClaimTemplates"] = [{"metadata": {"name": "data"}}]
    assert operation.run(operation.cluster(*volumes, database)).require_success().replicas("web") == (3, 2, 3)


@pytest.mark.parametrize(
    ("kind", "options"), [("DaemonSet", ""), ("Deployment", "--no-drain"), long("StatefulSet", "--no-drain")]
)
def test_a_status_from_before_the_reboot_does_not_count(kind: str, options: str) -> None:
    report = REBOOT.run(REBOOT.cluster(web(kind=kind)), options).require_success()
    assert report.replicas("web") == (3, 2, 3)


@for_operations("reboot", "upgrade")
def test_max_unavailable_applies_only_to_daemon_sets_and_large_workloads(operation: Operation) -> None:
    daemons = workload("DaemonSet", "agent", starts_in=SLOW)
    large = workload("Deployment", "large", 15, starts_in=SLOW)
    cluster = operation.cluster(daemons, large, web(3), machines=FIVE_WORKERS)
    report = operation.run(cluster, "--max-unavailable 2").require_success()
    assert report.replicas("web") == (3, 2, 3)
    assert report.replicas("agent") == (5, 3 if operation is REBOOT else 5, 5)
    assert report.replicas("large").lowest < 12 and report.replicas("large").after == 15


@pytest.mark.long
def test_machines_of_one_batch_do_not_share_replicas_that_earlier_drains_have_moved() -> None:
    """At first the three applications are on w-1 and w-2, and each drain moves them on."""
    names = ("first", "second", "third")
    objects = (workload("Deployment", name, 2, starts_in=SLOW) for name in names)
    report = REBOOT.run(REBOOT.cluster(*objects, machines=FIVE_WORKERS), "--max-unavailable 100%")
    report.require_success()
    assert {report.replicas(name) for name in names} == {(2, 1, 2)}


@pytest.mark.long
def test_a_pod_that_ends_slowly_is_not_taken_for_its_replacement() -> None:
    cluster = REBOOT.cluster()
    cluster.centre.hazards.images["web"] = pods.Image(ends_within=25)
    start(cluster, web(6, "StatefulSet", starts_in=10))
    assert REBOOT.run(cluster).require_success().replicas("web") == (6, 5, 6)


@pytest.mark.long
def test_a_rollout_does_not_make_two_workloads_of_a_deployment() -> None:
    cluster = REBOOT.cluster(web(6))
    listen = at("draining", lambda: cluster.store.put("deployments", _with_new_template(cluster)), "w-2")
    replicas = REBOOT.run(cluster, listen=listen).require_success().replicas("web")
    assert replicas.lowest >= 5 and replicas.after == 6


def _with_new_template(cluster: Cluster) -> dict[str, Any]:
    return {**cluster.store.get("deployments", "default/web"), "spec": web(6, hostname="new")["spec"]}


@pytest.mark.parametrize("machines", [SMALL, long(SINGLE)])
def test_the_only_worker_can_be_rebooted(machines: str) -> None:
    everywhere = {"tolerations": [_ON_CONTROL_PLANES]} if machines == SINGLE else {}
    cluster = REBOOT.cluster(web(**everywhere), machines=machines)
    assert REBOOT.run(cluster).require_success().replicas("web") == (3, 0, 3)


def test_replicas_that_fit_nowhere_else_do_not_block_the_drain() -> None:
    report = REBOOT.run(REBOOT.cluster(web(**on("w-1"))), f"--limit w-1 {LIMIT}")
    assert report.require_success().replicas("web") == (3, 0, 3)


@pytest.mark.long
def test_workers_that_the_user_has_cordoned_are_no_place_to_go() -> None:
    cluster = REBOOT.cluster(web(6))
    for name in ("w-2", "w-3"):
        cluster.patch("nodes", name, spec={"unschedulable": True})
    assert REBOOT.run(cluster, LIMIT).require_success().replicas("web").after == 6
    assert cluster.cordoned == {"w-2", "w-3"}


@pytest.mark.long
def test_the_only_worker_is_replaced_one_replica_at_a_time() -> None:
    report = REBOOT.cluster(web(), machines=SMALL).only("cp-1 w-2").run("up --yes")
    assert report.require_success().replicas("web") == (3, 2, 3)


@pytest.mark.parametrize(
    "operation",
    [
        long(REBOOT),
        long(UPGRADE),
        long(Operation("up --yes", machines="cp-1 cp-4 cp-5")),
        long(Operation("node remove cp-2")),
    ],
)
def test_applications_on_control_planes_are_protected_too(operation: Operation) -> None:
    cluster = operation.cluster(web(6, tolerations=[_ON_CONTROL_PLANES]), machines="cp-1 cp-2 cp-3")
    assert operation.run(cluster).require_success().replicas("web") == (6, 5, 6)


@pytest.mark.long
def test_an_upgrade_on_the_control_planes_themselves_waits() -> None:
    cluster = UPGRADE.cluster(web(6, tolerations=[_ON_CONTROL_PLANES]), machines="cp-1 cp-2 cp-3")
    for name in (*cluster.names, *cluster.names):
        line = "upgrade node" if name != "cp-1" else f"{UPGRADE.line} --yes"
        _, lowest, after = cluster.run_on(name, line).require_success().replicas("web")
        assert lowest >= 5 and after == 6
    assert cluster.versions() == {NEW}


def _crash(cluster: Cluster) -> None:
    cluster.centre.hazards.images["web"] = pods.Image(crashes_after=1)


def _deny(kind: str) -> Callable[[Cluster], None]:
    return lambda cluster: cluster.centre.hazards.denials.update(web=kind)


def _delete(resource: str) -> Callable[[Cluster], None]:
    return lambda cluster: cluster.store.delete(resource, "default/own")


def _fill(cluster: Cluster) -> None:
    cluster.centre.hazards.room = dict.fromkeys(cluster.names, 0)


def _limit(cluster: Cluster) -> None:
    cluster.store.put("resourcequotas", plain("ResourceQuota", "few", spec={"hard": {"pods": "2"}}))


_NEEDS = {
    "volumes": [{"name": "settings", "configMap": {"name": "own"}}],
    "container": {"envFrom": [{"secretRef": {"name": "own"}}]},
}


@pytest.mark.parametrize("kind", ["Deployment", long("StatefulSet")])
@pytest.mark.parametrize(
    ("fault", "cause"),
    [
        (lose_image, "pull"),
        (_crash, "CrashLoopBackOff"),
        (_deny("policy"), "every container needs limits"),
        (_delete("configmaps"), 'configmap "own" not found'),
        (_fill, "Insufficient cpu"),
        long(_delete("secrets"), 'secret "own" not found'),
        long(_deny("silent webhook"), "no endpoints available"),
        long(_limit, "exceeded quota"),
    ],
)
def test_a_pod_that_cannot_start_stops_the_run_with_the_cause(
    fault: Callable[[Cluster], None], cause: str, kind: str
) -> None:
    """The fault appears after the checks."""
    needed = (plain("ConfigMap", "own"), plain("Secret", "own"))
    cluster = REBOOT.cluster(*needed, web(kind=kind, starts_in=0, **_NEEDS))
    report = REBOOT.run(cluster, LIMIT, listen=at("draining", lambda: fault(cluster), "w-1"))
    require_stop(report, REBOOT, "KB_WORKLOAD", "default/web", cause, "--workload-timeout")
    assert report.replicas("web").lowest == 2 and evicted_from(report) == ["w-1"]


@for_operations("remove", "upgrade replace update")
def test_every_command_stops_at_a_pod_that_cannot_start(operation: Operation) -> None:
    cluster = operation.cluster(web(6))
    lose_image(cluster)
    report = operation.run(cluster, LIMIT)
    require_stop(report, operation, "KB_WORKLOAD", "default/web", "pull")
    assert report.replicas("web").lowest == 5 and len(evicted_from(report)) == 1


@for_operations("reboot", "upgrade update replace")
def test_the_last_machine_is_waited_for_also_by_a_repeated_run(operation: Operation) -> None:
    cluster, last = operation.cluster(web()), "w-2" if operation.machines else "w-3"
    listen = once(lambda _: last in cluster.cordoned, lambda: lose_image(cluster))
    for _ in range(2):
        require_stop(operation.run(cluster, LIMIT, listen=listen), operation, "KB_WORKLOAD", "default/web")
    cluster.centre.hazards.images.clear()
    assert operation.run(cluster).require_success().replicas("web").after == 3


def test_a_pod_that_is_ready_between_its_crashes_has_not_recovered() -> None:
    cluster = REBOOT.cluster(web(starts_in=0))
    cluster.centre.hazards.images["web"] = pods.Image(crashes_after=8)
    report = REBOOT.run(cluster, "--workload-timeout 5m")
    assert report.code == 1 and report.replicas("web").lowest == 2, report.replicas("web")
    assert "2 of 3 ready pods (restarted, and has yet to stay ready)" in report.text


@for_operations("restart", "adopt switch patch")
def test_an_application_that_a_restart_breaks_stops_the_run(operation: Operation) -> None:
    """A network switch cannot proceed machine by machine."""
    cluster = operation.cluster(web())
    restarted = restarts(cluster)
    for _ in range(2):
        report = operation.run(cluster, LIMIT, listen=lambda _: break_on(cluster, *restarted()))
        require_stop(report, operation, "KB_WORKLOAD", "default/web")
        assert len(restarted()) == (3 if operation is SWITCH else 1)
    break_on(cluster)
    operation.run(cluster).require_success()
    assert cluster.serving("web") == 3


@for_operations("adopt", "restart switch patch")
def test_a_restart_makes_one_replica_at_a_time_look_unready(operation: Operation) -> None:
    """A Service sends no traffic to a pod that only looks unready."""
    cluster, counts = operation.cluster(web()), []
    report = operation.run(cluster, listen=lambda _: counts.append(sum(map(pods.is_ready, pods_of(cluster)))))
    report.require_success()
    assert min(counts) >= 2 and counts[-1] == 3 and not evicted_from(report)
    assert report.replicas("web") == (3, 3, 3)


@for_operations("reboot", "upgrade replace")
def test_a_node_that_fails_meanwhile_stops_the_run(operation: Operation) -> None:
    """The failing Node has no replica."""
    cluster = operation.cluster(web(2, starts_in=90))
    listen = once(is_waiting, cluster["w-3"].power_off)
    report = operation.run(cluster, LIMIT, listen=listen)
    assert report.code == 1 and "w-3" in complaint(report), report.last
    assert len(evicted_from(report)) == 1


@pytest.mark.long
def test_a_node_that_fails_during_the_last_reboot_prevents_a_success() -> None:
    cluster = REBOOT.cluster(web(1, starts_in=90, **on("w-3")))
    report = REBOOT.run(cluster, LIMIT, listen=at("draining", cluster["w-1"].power_off, "w-3"))
    require_stop(report, REBOOT, "KB_WORKLOAD", "w-1")


@pytest.mark.long
def test_a_node_that_returns_in_time_only_delays_the_run() -> None:
    cluster = REBOOT.cluster(web(2, starts_in=200))
    start(cluster)

    def listen(event: Any) -> None:
        if event.get("stage") == "draining" and event["host"] == "w-1":
            cluster["w-3"].power_off()
            cluster["w-3"].boots_at = cluster.centre.now + 300
        assert "w-2" not in cluster.cordoned or not cluster["w-3"].unreachable

    assert REBOOT.run(cluster, listen=listen).require_success().replicas("web") == (2, 1, 2)
