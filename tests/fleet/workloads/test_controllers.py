"""The addons' controllers move to the only control plane, which can still be drained."""

from __future__ import annotations

import copy
from typing import Any

import pytest

from tests.components.optional_addons import rights
from tests.fakes.datacentre import pods
from tests.fakes.datacentre.clusters import NEW, SMALL, Cluster, at, created, kill
from tests.fleet.workloads.scenes import LIMIT, REBOOT, UPGRADE, Operation, for_operations, start, web

pytestmark = [pytest.mark.sim, pytest.mark.slow]

ADDONS = {"cert-manager": {}, "gateway": {}, "local-path": {}, "metallb": {"addresses": ["192.0.2.200/30"]}}
CONTROLLERS = (
    "cert-manager/cainjector",
    "cert-manager/controller",
    "cert-manager/webhook",
    "local-path-storage/local-path-provisioner",
    "metallb-system/controller",
    "projectcontour/contour-controller",
)


def a_cluster() -> Cluster:
    cluster = created(SMALL, addons=ADDONS)
    for name in cluster.names:
        cluster[name].outdated = ("kernel",)
    return cluster


def places(cluster: Cluster) -> set[str]:
    """Return the Nodes of the controllers' ready pods, and "" for a controller that has none."""

    def of(name: str) -> list[Any]:
        selector = cluster.store.get("deployments", name)["spec"]["selector"]
        found = pods.selected(cluster.store, name.partition("/")[0], selector)
        return [pod["spec"]["nodeName"] for pod in found if pods.is_ready(pod)] or [""]

    return {node for name in CONTROLLERS for node in of(name)}


@pytest.mark.parametrize("line", ["os reboot --dry-run", f"upgrade plan {NEW}"])
def test_the_plan_names_what_pauses(line: str) -> None:
    report = a_cluster().run(line)
    found = (each for event in report.events for each in event.get("findings", ()))
    [outage] = (each for each in found if each["name"] == "PodOutage")
    assert outage["level"] == "warning" and "control plane" in outage["hint"]
    words = (*CONTROLLERS, "cp-1", "certificates", "routes", "volumes", "LoadBalancer addresses")
    assert [word for word in words if word not in outage["message"]] == []


@for_operations("reboot", "update upgrade")
def test_the_controllers_pause_and_return_to_the_control_plane(operation: Operation) -> None:
    cluster = a_cluster()
    report = operation.run(cluster, LIMIT)
    report.require_success()
    assert set(report.disrupted("evict", "local-path-provisioner")) == {"cp-1"}
    assert places(cluster) == {"cp-1"} and not cluster.cordoned


@pytest.mark.long
def test_the_controllers_are_evicted_only_after_the_other_pods_have_gone() -> None:
    cluster = a_cluster()
    cluster.patch("nodes", "w-1", spec={"unschedulable": True})
    start(cluster, web(1, tolerations=[{"key": rights.CONTROL_PLANE, "effect": "NoSchedule"}]))
    cluster.patch("nodes", "w-1", spec={"unschedulable": False})
    report = REBOOT.run(cluster, "--limit cp-1")
    report.require_success()
    evicted = [each.subject for each in report.disruptions if each.op == "evict"]
    assert any("default/web" in each for each in evicted)
    assert all(any(name in each for name in CONTROLLERS) for each in evicted[-len(CONTROLLERS) :])


@pytest.mark.long
def test_a_control_plane_that_the_user_has_cordoned_reboots_with_a_warning() -> None:
    cluster = a_cluster()
    cluster.patch("nodes", "cp-1", spec={"unschedulable": True})
    report = REBOOT.run(cluster, f"{LIMIT} --limit cp-1")
    report.require_success()
    assert "as long as cp-1 is cordoned" in str(report.events)
    assert places(cluster) == {""} and cluster.cordoned == {"cp-1"}


@pytest.mark.long
@pytest.mark.parametrize(("operation", "stage"), [(UPGRADE, "replacing the kubelet"), (REBOOT, "rebooting")])
def test_a_run_that_was_killed_after_the_drain_is_resumed(operation: Operation, stage: str) -> None:
    cluster = a_cluster()
    operation.run(cluster, listen=at(stage, kill, "cp-1"))
    assert places(cluster) == {""} and cluster.cordoned == {"cp-1"}
    cluster.centre.wait(120)
    operation.run(cluster, LIMIT).require_success()
    assert places(cluster) == {"cp-1"} and not cluster.cordoned


@pytest.mark.long
def test_up_works_while_the_only_control_plane_is_drained() -> None:
    cluster = a_cluster()
    cluster.patch("nodes", "cp-1", spec={"unschedulable": True})
    REBOOT.run(cluster, "--limit cp-1").require_success()
    cluster.run("up").require_success()


def with_controllers_on_the_worker() -> Cluster:
    cluster = a_cluster()
    cluster.patch("nodes", "cp-1", spec={"unschedulable": True})
    for name in CONTROLLERS:
        old = copy.deepcopy(cluster.store.get("deployments", name))
        old["spec"]["template"]["spec"]["nodeSelector"] = {"kubernetes.io/os": "linux"}
        cluster.put(old)
    cluster.patch("nodes", "cp-1", spec={"unschedulable": False})
    cluster.centre.wait()
    return cluster


@pytest.mark.long
def test_only_an_upgrade_pauses_the_controllers_that_are_still_on_a_worker() -> None:
    cluster = with_controllers_on_the_worker()
    _, _, paused = str(cluster.run(f"upgrade plan {NEW}").events).partition("this pauses")
    assert all(word in paused for word in ("certificates", "routes", "volumes", "LoadBalancer addresses"))
    assert "this pauses" not in str(cluster.run("os reboot --dry-run").events)


def test_up_takes_the_power_from_an_earlier_versions_pods_on_the_worker() -> None:
    cluster = with_controllers_on_the_worker()
    store = cluster.store
    rules = [*store.get("clusterroles", "metallb")["rules"], rights.rule("", "services/status", "update")]
    cluster.patch("clusterroles", "metallb", rules=rules)
    cluster.centre.wait()

    def powers() -> set[str]:
        kinds = ("pods", "roles", "rolebindings", "clusterroles", "clusterrolebindings")
        found = rights.of_workers([obj for kind in kinds for obj in store.list(kind)])
        return {each.account for each in found if each.resource in ("pods/log", "services/status")}

    assert places(cluster) == {"w-1"} and len(powers()) == 3
    cluster.run("up").require_success()
    assert places(cluster) == {"cp-1"} and powers() == set()
