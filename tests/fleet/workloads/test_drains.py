"""Drains as operators expect them: budgets, postponed evictions, volumes and replaced workers."""

from __future__ import annotations

from typing import Any
from unittest import mock

import pytest

from tests.fakes.datacentre import admission, scheduler
from tests.fakes.datacentre.applications import DATABASES, budget
from tests.fakes.datacentre.clusters import Cluster
from tests.fakes.datacentre.pods import Hazards, Image
from tests.fleet.workloads.scenes import (
    LIMIT,
    REBOOT,
    REMOVE,
    REPLACE,
    Operation,
    complaint,
    delete,
    evicted_from,
    for_operations,
    require_stop,
    web,
)
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]
FORCED = "node.kubernetes.io/out-of-service"


@for_operations("remove", "reboot upgrade")
def test_no_pod_is_evicted_while_no_controller_can_remove_it_from_its_service(operation: Operation) -> None:
    cluster = operation.cluster(web())
    centre, delays = cluster.centre, []

    def admit(store: Any, hazards: Hazards, pod: Any, now: float) -> None:
        delays.append(now - hazards.leaderless_until)

    def listen(event: Any) -> None:
        if event.get("state") == "started" and event["step"].endswith("/cordon"):
            centre.hazards.leaderless_until = centre.now + 20

    with mock.patch.object(admission, "admit_eviction", admit):
        operation.run(cluster, listen=listen).require_success()
    assert delays and min(delays) >= 0


@for_operations("reboot", "upgrade replace remove")
def test_the_budget_of_an_operator_is_waited_for(operation: Operation) -> None:
    cluster = operation.cluster(DATABASES, web(kind="Database"))
    assert operation.run(cluster).require_success().replicas("web") == (3, 2, 3)


@pytest.mark.long
def test_an_operators_budget_that_never_opens_names_the_time_limit() -> None:
    cluster = REBOOT.cluster(DATABASES, web(1, "Database"))
    report = REBOOT.run(cluster, "--drain-timeout 1m")
    require_stop(report, REBOOT, "KB_DRAIN", "--drain-timeout")
    assert "--no-drain" not in report.text
    assert report.replicas("web") == (1, 1, 1) and not cluster.cordoned


@pytest.mark.long
def test_a_budget_that_waits_for_a_broken_replacement_names_its_cause() -> None:
    cluster = REBOOT.cluster(web(6), budget("web", maxUnavailable=1))
    cluster.centre.hazards.images["web"] = Image(can_be_pulled=False)
    report = REBOOT.run(cluster, "--drain-timeout 1m")
    require_stop(report, REBOOT, "KB_DRAIN", "ImagePullBackOff")
    assert report.replicas("web").lowest == 5


def test_the_users_own_closed_budget_is_still_refused() -> None:
    cluster = REBOOT.cluster(web(), budget("web", maxUnavailable=0))
    REBOOT.run(cluster).require_refusal("KB_PREFLIGHT", "BlockedBudget")


@pytest.mark.long
def test_the_turns_of_many_replicas_do_not_count_against_the_drains_time_limit() -> None:
    cluster = REBOOT.cluster(web(9, starts_in=80))
    assert REBOOT.run(cluster, "--drain-timeout 1m").require_success().replicas("web") == (9, 8, 9)


@for_operations("remove", "reboot upgrade replace")
def test_a_webhook_postpones_an_eviction(operation: Operation) -> None:
    cluster = operation.cluster(web(1))
    cluster.centre.hazards.postponed["web"] = 90
    assert evicted_from(operation.run(cluster).require_success())[0] == "w-1"


@pytest.mark.long
@for_operations("remove", "reboot upgrade replace")
def test_an_eviction_is_postponed_only_until_the_time_limit(operation: Operation) -> None:
    cluster = operation.cluster(web())
    cluster.centre.hazards.postponed["web"] = 90
    report = operation.run(cluster, "--drain-timeout 30s")
    assert report.code and "KB_DRAIN" in complaint(report) and "it is being migrated" in report.text
    assert not evicted_from(report) and not cluster.cordoned


def attach(cluster: Cluster) -> None:
    spec = {"attacher": "disks.example.org", "nodeName": "w-1", "source": {"persistentVolumeName": "data"}}
    kind = {"apiVersion": "storage.k8s.io/v1", "kind": "VolumeAttachment"}
    cluster.put({**kind, "metadata": {"name": "data"}, "spec": spec})


class Driver:
    """Detaches the volume after the taint, or some seconds after the cordon. It acts at each tick."""

    def __init__(self, cluster: Cluster, seconds: float, monkeypatch: pytest.MonkeyPatch) -> None:
        self.cluster, self.seconds, self.was_forced = cluster, seconds, False
        self.serving_when_forced = 0
        self.was_rebooted_early = False
        settle = cluster.centre.settle
        monkeypatch.setattr(cluster.centre, "settle", lambda: (self._act(), settle()))
        attach(cluster)

    def _act(self) -> None:
        store, now, machine = self.cluster.store, self.cluster.centre.now, self.cluster["w-1"]
        spec: Any = (store.get("nodes", "w-1") or {}).get("spec", {})
        if not store.get("volumeattachments", "data"):
            return
        self.was_rebooted_early |= machine.boots_at is not None
        if any(each["key"] == FORCED for each in spec.get("taints") or ()):
            self.was_forced = True
            self.serving_when_forced = sum(bool(each.workload) for each in machine.pod_containers.values())
        if self.was_forced or (
            spec.get("unschedulable") and now >= store.since.setdefault("detach", now) + self.seconds
        ):
            delete(self.cluster, "volumeattachments", "data")


@for_operations("reboot", "update")
def test_volumes_detach_before_a_reboot(operation: Operation, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = operation.cluster(web(starts_in=0))
    driver = Driver(cluster, 60, monkeypatch)
    assert operation.run(cluster, "--limit w-1").require_success().disrupted("reboot") == ["w-1"]
    assert not driver.was_rebooted_early and not driver.was_forced


@pytest.mark.long
def test_a_volume_that_stays_attached_prevents_the_reboot() -> None:
    cluster = REBOOT.cluster()
    attach(cluster)
    report = REBOOT.run(cluster, "--limit w-1")
    require_stop(report, REBOOT, "attached")
    assert not report.disrupted("reboot")
    assert cluster.store.get("nodes", "w-1")["spec"].get("taints") == [scheduler.CORDON]


@pytest.mark.parametrize(
    "operation", [REMOVE, Operation("up --yes", machines="cp-1 w-2 w-3")], ids=["remove", "up"]
)
@pytest.mark.parametrize("is_dead", [True, False])
def test_volumes_are_forced_only_off_a_machine_that_does_not_write(
    operation: Operation, is_dead: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If only the kubelet has stopped, the machine's containers still run."""
    cluster = operation.cluster(web())
    cluster["w-1"].power_off() if is_dead else cluster["w-1"].stop("kubelet.service")
    cluster.centre.wait(120)
    driver = Driver(cluster, 10**6, monkeypatch)
    report = operation.run(cluster, LIMIT)
    if is_dead:
        assert report.code == 0 and driver.was_forced, report.last
    else:  # only `up` is connected to the machine, and can stop them
        assert not driver.serving_when_forced and bool(report.code) == operation.is_local, report.last


@pytest.mark.long
@pytest.mark.parametrize("fault", ["unreachable", long("failed write")])
def test_up_removes_no_worker_after_its_replacement_has_failed(fault: str) -> None:
    cluster = REPLACE.cluster(web())
    cluster["w-5"].power_off() if fault == "unreachable" else cluster["w-5"].fail_at("/usr/local/bin/kubelet")
    report = REPLACE.run(cluster)
    assert report.code and not evicted_from(report)
    assert {"w-1", "w-2"} <= cluster.store.tables["nodes"].keys() and not cluster.cordoned
    cluster.centre.install("w-5")
    assert REPLACE.run(cluster).require_success().replicas("web") == (3, 2, 3)
    assert sorted(cluster.store.tables["nodes"]) == REPLACE.machines.split()
