"""The plan names each workload that will be unavailable, and why."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.preflight import outages
from kubeboot.preflight.model import Finding
from tests.preflight.cluster import attachment, claiming, context, local_volume, node, pod

GPU = {"nodeSelector": {"gpu": "yes"}}
UNDRAINED = {"machines": frozenset(), "undrained": frozenset({"w-1"})}


def findings(*objects: Any, **changed: Any) -> list[Finding]:
    made = context(*objects, **{"machines": frozenset({"w-1"}), **changed})
    return [finding for check in outages.CHECKS for finding in check(made)]


@pytest.mark.parametrize(
    ("objects", "name", "words"),
    [
        ((pod("a"),), "SingleReplica", "ReplicaSet default/x"),
        ((pod("a"), pod("b", ready=False, nodeName="cp-1")), "SingleReplica", "ReplicaSet default/x"),
        ((pod("a", **GPU), pod("b", **GPU)), "PodOutage", "w-1: ReplicaSet default/x (unavailable)"),
        ((pod("a", **GPU), pod("b", nodeName="cp-1")), "PodOutage", "default/x (1 of 2 ready pods)"),
        ((pod("a", owner="Cluster", volumes=claiming("db")), local_volume("db", "w-1")),
         "LocalVolumes", "Cluster default/x (unavailable)"),
    ],
)  # fmt: skip
def test_a_drain_warns_once_of_each_outage(objects: tuple[Any, ...], name: str, words: str) -> None:
    (finding,) = findings(*objects)
    assert (finding.name, finding.level) == (name, "warning")
    assert words in finding.message


@pytest.mark.parametrize(
    "objects",
    [
        (pod("a"), pod("b")),
        (pod("a"), pod("b", nodeName="cp-1")),
        (pod("a", nodeName="cp-1"),),
        (pod("a", ready=False, **GPU),),
        (pod("a", owner="DaemonSet", **GPU),),
        (pod("a", owner="Job", restartPolicy="Never"),),
    ],
    ids=["two on the Node", "one elsewhere", "not drained", "broken", "DaemonSet", "Job"],
)
def test_a_drain_that_makes_nothing_unavailable_has_no_warning(objects: tuple[Any, ...]) -> None:
    assert findings(*objects) == []


def test_the_loss_is_counted_for_one_node_at_a_time() -> None:
    pods = (pod(name, nodeName=on, **GPU) for name, on in (("a", "w-1"), ("b", "w-2"), ("c", "w-2")))
    (finding,) = findings(node("w-2"), *pods, machines=frozenset({"w-1", "w-2"}))
    assert finding.message.endswith("w-1, w-2: ReplicaSet default/x (2 of 3 ready pods)")


def test_a_reboot_without_a_drain_names_the_workloads_and_warns_of_attached_volumes() -> None:
    pods = (pod("a"), pod("b", nodeName="cp-1"), pod("c", owner="DaemonSet"))
    (outage,) = findings(*pods, attachment("cp-1"), **UNDRAINED)
    assert outage.name == "PodOutage" and outage.message.endswith(
        ": ReplicaSet default/x (1 of 2 ready pods)"
    )
    found = findings(attachment("w-1"), **UNDRAINED)
    assert {each.name: each.level for each in found} == {"PodOutage": "warning", "AttachedVolumes": "warning"}
