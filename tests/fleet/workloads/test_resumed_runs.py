"""A run that was stopped or killed remembers what it was waiting for."""

from __future__ import annotations

import pytest

from tests.fakes.datacentre.applications import one_per_node
from tests.fakes.datacentre.centre import KILLED
from tests.fakes.datacentre.clusters import kill
from tests.fleet.workloads.scenes import (
    LIMIT,
    REBOOT,
    Operation,
    delete,
    evicted_from,
    for_operations,
    is_waiting,
    lose_image,
    once,
    require_stop,
    start,
    web,
)
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]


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


@for_operations("reboot", "upgrade replace remove")
@pytest.mark.parametrize("replicas", [6, long(3)])
def test_a_run_that_was_killed_while_it_waited_waits_again(operation: Operation, replicas: int) -> None:
    cluster = operation.cluster(web(replicas, starts_in=80))
    assert operation.run(cluster, listen=once(is_waiting, kill)).code == KILLED
    assert operation.run(cluster).require_success().replicas("web") == (replicas - 1, replicas - 1, replicas)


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


@pytest.mark.long
def test_a_run_for_other_machines_also_waits_for_what_a_stopped_run_has_left() -> None:
    cluster = REBOOT.cluster(web(**one_per_node("web")))
    lose_image(cluster)
    assert REBOOT.run(cluster, f"--limit w-2 {LIMIT}").code == 1
    report = REBOOT.run(cluster, f"--limit w-3 {LIMIT}")
    assert report.code and not evicted_from(report)


@pytest.mark.long
def test_a_run_that_a_dead_machine_has_stopped_waits_for_its_pods_once_it_is_back() -> None:
    cluster = REBOOT.cluster(web(starts_in=80, **one_per_node("web")))
    listen = once(lambda _: cluster["w-1"].boots_at, cluster["w-1"].power_off)
    cluster.centre.watch = lambda: listen(None)
    assert REBOOT.run(cluster).code == 1
    cluster["w-1"].power_on()
    assert REBOOT.run(cluster).require_success().replicas("web") == (2, 2, 3)


def test_a_run_without_the_wait_ends_the_memory() -> None:
    cluster = REBOOT.cluster(web())
    lose_image(cluster)
    assert REBOOT.run(cluster, LIMIT).code == 1
    REBOOT.run(cluster, "--no-workload-wait").require_success()
    REBOOT.run(cluster, f"--limit w-1 {LIMIT}").require_success()


def test_a_successful_run_leaves_no_memory() -> None:
    cluster = REBOOT.cluster(web())
    REBOOT.run(cluster, "--limit w-1").require_success()
    delete(cluster, "deployments", "default/web")
    lose_image(cluster)
    start(start(cluster), web())
    REBOOT.run(cluster, f"--limit w-1 {LIMIT}").require_success()
