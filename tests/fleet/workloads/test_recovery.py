"""What was ready on a machine is ready again before the next one is disrupted, and before a success."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.fakes.datacentre import pods
from tests.fakes.datacentre.applications import workload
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
    once,
    plain,
    pods_of,
    require_stop,
    restarts,
    web,
)
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]
_ON_CONTROL_PLANES = {"key": "node-role.kubernetes.io/control-plane", "operator": "Exists"}


@for_operations("reboot replace remove", "upgrade update")
def test_slow_applications_lose_one_replica_at_a_time(operation: Operation) -> None:
    """`web` has two replicas on each worker."""
    cluster = operation.cluster(web(6), workload("StatefulSet", "db", starts_in=SLOW))
    report = operation.run(cluster).require_success()
    assert (report.replicas("web"), report.replicas("db")) == ((6, 5, 6), (3, 2, 3))
    assert any(map(is_waiting, report.events))
    assert not cluster.cordoned


@pytest.mark.parametrize(
    ("kind", "options"), [("DaemonSet", ""), ("Deployment", "--no-drain"), long("StatefulSet", "--no-drain")]
)
def test_a_status_from_before_the_reboot_does_not_count(kind: str, options: str) -> None:
    report = REBOOT.run(REBOOT.cluster(web(kind=kind)), options).require_success()
    assert report.replicas("web") == (3, 2, 3)


@pytest.mark.long
@pytest.mark.parametrize("machines", [SMALL, long(SINGLE)])
def test_the_only_worker_can_be_rebooted(machines: str) -> None:
    everywhere = {"tolerations": [_ON_CONTROL_PLANES]} if machines == SINGLE else {}
    cluster = REBOOT.cluster(web(**everywhere), machines=machines)
    assert REBOOT.run(cluster).require_success().replicas("web") == (3, 0, 3)


@pytest.mark.long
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


@for_operations("remove", "upgrade replace update")
def test_every_command_stops_at_a_pod_that_cannot_start(operation: Operation) -> None:
    cluster = operation.cluster(web(6))
    lose_image(cluster)
    report = operation.run(cluster, LIMIT)
    require_stop(report, operation, "KB_WORKLOAD", "default/web", "pull")
    assert report.replicas("web").lowest == 5 and len(evicted_from(report)) == 1


@pytest.mark.long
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


@pytest.mark.long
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


@pytest.mark.long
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
