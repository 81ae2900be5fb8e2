"""Volumes that exist only on the machine being removed, as local-path and CSI drivers describe them."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.components.node import local_volumes
from kubeboot.components.node.local_volumes import RequireNoLocalVolumes
from kubeboot.engine.step import Blocked, Ok
from kubeboot.engine.values import Values
from kubeboot.plans import leave
from tests.fakes import cluster as clusters
from tests.fakes.api import FakeApi

pytestmark = pytest.mark.sim

HOST = "kubernetes.io/hostname"
ZONE = "topology.kubernetes.io/zone"


def a_node(name: str, ready: str = "True") -> dict[str, Any]:
    labels = {HOST: name, ZONE: "a" if name == "worker-1" else "b"}
    return {**clusters.a_node(ready=ready), "metadata": {"name": name, "labels": labels}}


def volume(key: str | None, *values: str, phase: str = "Bound", terms: str = "matchExpressions") -> Any:
    term = {terms: [{"key": key, "operator": "In", "values": list(values)}]}
    affinity = {"nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}} if key else {}
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": "pvc-1"},
        "spec": {"claimRef": {"namespace": "shop", "name": "data-db-0"}, **affinity},
        "status": {"phase": phase},
    }


@pytest.mark.parametrize(
    ("found", "is_alone"),
    [
        (volume(HOST, "worker-1"), True),
        (volume("metadata.name", "worker-1", terms="matchFields"), True),
        (volume(ZONE, "a"), True),
        (volume(HOST, "worker-1", "worker-2"), False),
        (volume(HOST, "worker-2"), False),
        (volume(ZONE, "b"), False),
        (volume(None), False),
        (volume(HOST, "worker-1", phase="Released"), False),
    ],
    ids=["by host", "by name", "alone in its zone", "of two", "of another", "zone", "shared", "unused"],
)
def test_a_machine_with_the_only_copy_of_a_volume_is_not_removed(found: Any, is_alone: bool) -> None:
    api = FakeApi(a_node("worker-1"), a_node("worker-2"), a_node("worker-3"), found)
    step = RequireNoLocalVolumes(id="remove/x", title="", on="@cluster", node="worker-1")
    check = step.check(clusters.on(api).view, Values())
    assert isinstance(check, Blocked if is_alone else Ok)
    if isinstance(check, Blocked):
        assert (check.reason, "shop/data-db-0" in check.message) == ("KB_LOCAL_VOLUMES", True)
        assert "`kubectl -n shop delete pvc data-db-0`" in str(check.hint)


def test_a_dead_machine_may_be_removed_and_its_claims_are_listed() -> None:
    api = FakeApi(a_node("worker-1", ready="Unknown"), a_node("worker-2"), volume(HOST, "worker-1"))
    step = RequireNoLocalVolumes(id="remove/x", title="", on="@cluster", node="worker-1")
    assert step.check(clusters.on(api).view, Values()) == Ok()
    assert local_volumes.claims_on(api, "worker-1") == ["shop/data-db-0"]


def test_a_removal_checks_for_local_volumes_before_any_change() -> None:
    identity = leave.MachineIdentity("worker-1")
    leaving = leave.LeavingMachine("worker-1", identity, "192.0.2.11", b"")
    steps = {step.id: step for step in leave.plan_removal("cp-1", leaving, leave.Draining(10.0)).steps}
    assert {leave.LOCAL_VOLUMES, "remove/workloads"} <= steps["remove/cordon"].requires
    assert {"remove/cordon", leave.LOCAL_VOLUMES} <= steps["remove/endpoint"].requires | steps[
        "remove/etcd"
    ].requires
    assert leave.LOCAL_VOLUMES not in {step.id for step in leave.plan_removal("cp-1", leaving, None).steps}
