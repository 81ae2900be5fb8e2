"""A run that was stopped or killed remembers what it was waiting for, and other commands honour that."""

from __future__ import annotations

import pytest

from tests.fakes.datacentre import earlier, pods
from tests.fakes.datacentre.applications import one_per_node
from tests.fakes.datacentre.centre import KILLED
from tests.fakes.datacentre.clusters import NEW, Cluster
from tests.fleet.workloads.scenes import (
    LIMIT,
    REBOOT,
    REMOVE,
    UPGRADE,
    Operation,
    delete,
    for_operations,
    lose_image,
    pods_of,
    require_stop,
    start,
    web,
)
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]
RECORD = "kube-system/kubeboot-workloads-os"
CONTROL_PLANE = {"key": "node-role.kubernetes.io/control-plane", "operator": "Exists"}


@for_operations("reboot remove", "replace upgrade update")
def test_a_repeated_run_continues_only_after_the_application_has_recovered(operation: Operation) -> None:
    cluster = operation.cluster(web())
    lose_image(cluster)
    require_stop(operation.run(cluster, LIMIT), operation, "KB_WORKLOAD")
    again = operation.run(cluster, LIMIT)
    require_stop(again, operation, "KB_WORKLOAD", "default/web")
    assert again.replicas("web") == (2, 2, 2)
    cluster.centre.hazards.images.clear()
    assert operation.run(cluster).require_success().replicas("web") == (2, 2, 3)
    assert not cluster.cordoned


@pytest.mark.long
@for_operations("reboot upgrade replace remove")
def test_a_kill_after_any_change_of_an_object_costs_no_second_replica(operation: Operation) -> None:
    prepared = operation.cluster(web(4, starts_in=80))
    changes = operation.run(prepared.fork()).require_success().changes
    subjects = ("pods/default/", "nodes/w-1", "nodes/w-2", "configmaps/kube-system/kubeboot-work")
    points = [number for number, each in enumerate(changes, 1) if each.subject.startswith(subjects)]
    assert points
    for point in points:
        cluster = prepared.fork()
        assert operation.run(cluster, kill_after=point).code == KILLED
        _, lowest, after = operation.run(cluster).require_success().replicas("web")
        assert lowest >= 3 and after == 4, changes[point - 1]


def stopped_by(operation: Operation) -> Cluster:
    """Return a cluster in which this command has taken one of two replicas, which cannot start again."""
    cluster = operation.cluster(web(2, **one_per_node("web")))
    lose_image(cluster)
    require_stop(operation.run(cluster, LIMIT), operation, "KB_WORKLOAD")
    assert cluster.serving("web") == 1
    return cluster


def last_node(cluster: Cluster) -> str:
    return str(next(pod["spec"]["nodeName"] for pod in pods_of(cluster) if pods.is_ready(pod)))


def disrupting(name: str, node: str) -> Operation:
    others = " ".join(each for each in ("cp-1", "w-1", "w-2", "w-3") if each != node)
    return {
        "reboot": Operation(f"os reboot --limit {node}"),
        "undrained": Operation(f"os reboot --no-drain --limit {node}"),
        "upgrade": UPGRADE,
        "remove": Operation(f"node remove {node}"),
        "replace": Operation("up --yes", machines=others),
        "managers": Operation(
            "up", {"kubelet": {"cpuManagerPolicy": "static", "kubeReserved": {"cpu": "1"}}}
        ),
    }[name]


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (REBOOT, "upgrade"), (REMOVE, "reboot"), long(REMOVE, "undrained"), long(REMOVE, "upgrade"),
        long(REBOOT, "remove"), long(REBOOT, "replace"), long(REBOOT, "managers"), long(UPGRADE, "remove"),
    ],
)  # fmt: skip
def test_no_other_command_takes_the_last_replica(first: Operation, second: str) -> None:
    cluster = stopped_by(first)
    if first is REMOVE:
        cluster = cluster.only("cp-1 w-2 w-3")
    operation = disrupting(second, last_node(cluster))
    report = operation.run(cluster, LIMIT)
    require_stop(report, operation, "KB_WORKLOAD", "default/web")
    assert report.replicas("web") == (1, 1, 1)
    cluster.patch("deployments", "default/web", metadata={"annotations": {"kubeboot.io/skip-wait": "true"}})
    operation.run(cluster, LIMIT).require_success()


@pytest.mark.long
def test_a_record_stops_nothing_that_leaves_its_workloads_alone_and_ends_with_their_recovery() -> None:
    cluster = stopped_by(REBOOT)
    cluster.run("up").require_success()
    idle, other = sorted({"w-1", "w-2", "w-3"} - {last_node(cluster)})
    cluster.run_on("cp-1", f"node remove {idle} {LIMIT}").require_success()
    assert cluster.serving("web") == 1 and cluster.store.get("configmaps", RECORD)
    cluster.centre.hazards.images.clear()
    start(cluster).run_on("cp-1", f"node remove {other} {LIMIT}").require_success()
    assert not cluster.store.get("configmaps", RECORD)


@pytest.mark.long
def test_a_worker_does_not_drain_itself_of_the_last_replica() -> None:
    cluster = stopped_by(REBOOT)
    cluster.run_on("cp-1", f"upgrade apply {NEW} --yes").require_success()
    node = last_node(cluster)
    cluster.run_on(node, "upgrade node").require_refusal("KB_WORKLOAD", "default/web")
    cluster.run_on(node, "upgrade node --no-workload-wait").require_success()


@pytest.mark.long
def test_a_forced_removal_keeps_the_record_of_an_earlier_one() -> None:
    cluster = stopped_by(REMOVE)
    (idle,) = {"w-2", "w-3"} - {last_node(cluster)}
    cluster.run_on("cp-1", f"node remove {idle} --force").require_success()
    assert cluster.run_on("cp-1", f"node remove {last_node(cluster)} {LIMIT}").replicas("web") == (1, 1, 1)


def test_a_cluster_of_version_1_4_keeps_its_last_replica() -> None:
    cluster = earlier.revived(earlier.V1_4)
    start(cluster, web(2, **one_per_node("web"), tolerations=[CONTROL_PLANE]))
    lose_image(cluster)
    assert cluster.run_on("workstation", f"os reboot --config cluster.yaml {LIMIT}").code == 1
    line = f"os reboot --no-drain --config cluster.yaml --limit {last_node(cluster)} {LIMIT}"
    record = cluster.store.get("configmaps", RECORD)
    delete(cluster, "configmaps", RECORD)
    cluster.put({**record, "metadata": {"name": "kubeboot-workloads-upgrade", "namespace": "kube-system"}})
    report = cluster.run_on("workstation", line)
    assert report.code == 1 and report.replicas("web") == (1, 1, 1)


@pytest.mark.long
def test_a_run_without_the_wait_ends_the_memory() -> None:
    cluster = REBOOT.cluster(web())
    lose_image(cluster)
    assert REBOOT.run(cluster, LIMIT).code == 1
    REBOOT.run(cluster, "--no-workload-wait").require_success()
    REBOOT.run(cluster, f"--limit w-1 {LIMIT}").require_success()


@pytest.mark.long
def test_a_successful_run_leaves_no_memory() -> None:
    cluster = REBOOT.cluster(web())
    REBOOT.run(cluster, "--limit w-1").require_success()
    delete(cluster, "deployments", "default/web")
    lose_image(cluster)
    start(start(cluster), web())
    REBOOT.run(cluster, f"--limit w-1 {LIMIT}").require_success()
