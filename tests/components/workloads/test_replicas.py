"""The workload of a pod, why a pod is not ready, and how many pods a controller wants."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.components.workloads import replicas
from kubeboot.components.workloads.replicas import replica_of
from tests.preflight.cluster import controller, edited, owned_by, pod

NOON = "2026-11-20T12:00:00Z"
DELETED = {"deletionTimestamp": NOON}


def of(kind: str, owner: str, name: str = "a", **labels: str) -> Any:
    return edited(pod(name), metadata={"ownerReferences": [owned_by(kind, owner)], "labels": labels})


def of_deployment(deployment: str, revision: str, name: str = "a") -> Any:
    return of("ReplicaSet", f"{deployment}-{revision}", name, **{"pod-template-hash": revision})


@pytest.mark.parametrize(
    ("found", "expected"),
    [
        (of_deployment("my-web", "5d78"), "Deployment default/my-web"),
        (of("ReplicaSet", "web-5d78"), "ReplicaSet default/web-5d78"),
        (of("ReplicaSet", "web", **{"pod-template-hash": "5d78"}), "ReplicaSet default/web"),
        (of("Cluster", "pg"), "Cluster default/pg"),
        (pod("a", owner=""), "Pod default/a"),
        (edited(pod("a"), metadata={"ownerReferences": [{**owned_by("Node"), "controller": False}]}),
         "Pod default/a"),
    ],
)  # fmt: skip
def test_a_pod_belongs_to_its_controller_or_to_the_deployment_above_it(found: Any, expected: str) -> None:
    assert str(replica_of(found).workload) == expected


def test_kubectl_is_given_the_group_of_a_custom_kind() -> None:
    custom, built_in = replica_of(of("Cluster", "pg")), replica_of(of("StatefulSet", "db"))
    assert custom.workload.kubectl("get") == "kubectl -n default get cluster.example.org pg"
    assert built_in.workload.kubectl("get") == "kubectl -n default get statefulset db"


@pytest.mark.parametrize(
    ("found", "is_lasting", "stays"),
    [
        (pod("web"), True, False),
        (pod("agent", owner="DaemonSet"), True, True),
        (pod("job", owner="Job", restartPolicy="OnFailure"), False, False),
        (edited(pod("done"), status={"phase": "Succeeded"}), True, True),
        (edited(pod("etcd", owner="Node"), metadata={"annotations": {replicas.MIRROR: "x"}}), False, True),
    ],
)
def test_which_pods_are_waited_for_and_which_a_drain_leaves(
    found: Any, is_lasting: bool, stays: bool
) -> None:
    assert (replica_of(found).is_lasting, replica_of(found).stays) == (is_lasting, stays)


def main(state: Any, **more: Any) -> Any:
    return {"containerStatuses": [{"name": "main", "ready": False, "state": state, **more}]}


PREPARED = {"name": "init", "ready": True, "state": {"terminated": {"exitCode": 0, "reason": "Completed"}}}
CRASHED = {"terminated": {"exitCode": 3, "reason": "Error"}}


@pytest.mark.parametrize(
    ("status", "problem"),
    [
        ({"phase": "Pending", "conditions": None}, "Pending: it is not ready"),
        ({"conditions": [{"type": "PodScheduled", "status": "False", "message": "0/3 nodes are available"}]},
         "Unschedulable: 0/3 nodes are available"),
        ({"phase": "Failed", "reason": "Evicted", "message": "low on memory"}, "Evicted: low on memory"),
        ({**main({"waiting": {"reason": "ErrImagePull", "message": "not found"}}),
          "initContainerStatuses": [PREPARED]}, "ErrImagePull: not found"),
        (main({"waiting": {"reason": "CrashLoopBackOff"}}, lastState=CRASHED),
         "CrashLoopBackOff (container main exited with code 3)"),
        ({**main({"waiting": {"reason": "PodInitializing"}}),
          "initContainerStatuses": [{"name": "init", "ready": False, "state": CRASHED}]},
         "Error (container init exited with code 3)"),
        ({**main({"running": {}}, lastState=CRASHED),
          "conditions": [{"type": "Ready", "status": "False", "message": "unready: [main]"}]},
         "NotReady: unready: [main]"),
    ],
)  # fmt: skip
def test_the_most_specific_reason_explains_an_unready_pod(status: Any, problem: str) -> None:
    assert replica_of(edited(pod("a", ready=False), status=status)).problem == problem


@pytest.mark.parametrize(
    ("last", "has_crashed"),
    [
        ({"reason": "Error", "startedAt": "2026-11-20T11:59:55Z"}, True),
        ({"reason": "OOMKilled", "startedAt": "2026-11-19T12:00:00Z"}, False),
        ({"reason": "Unknown", "startedAt": "2026-11-20T11:59:55Z"}, False),
        ({"reason": "ContainerStatusUnknown", "startedAt": None, "finishedAt": None}, False),
    ],
)
def test_only_a_short_run_is_a_crash(last: Any, has_crashed: bool) -> None:
    status = main({"running": {}}, lastState={"terminated": {"exitCode": 1, "finishedAt": NOON, **last}})
    assert (replica_of(edited(pod("a"), status=status)).crash is not None) is has_crashed


def test_a_report_is_new_only_after_a_restart_or_a_change_of_readiness() -> None:
    ready = [{"type": "Ready", "status": "True", "lastTransitionTime": NOON}]
    changes = [
        {"status": main({"running": {}}, containerID="containerd://2")},
        {"status": {"conditions": ready}},
    ]
    assert len({replica_of(edited(pod("a"), **change)).report for change in (*changes, {})}) == 3
    relabelled = edited(pod("a"), metadata={"labels": {"role": "primary"}})
    assert replica_of(relabelled).report == replica_of(pod("a")).report


@pytest.mark.parametrize(
    ("found", "wanted"),
    [
        (controller("Deployment"), 1),
        (controller("StatefulSet", replicas=0), 0),
        (edited(controller("DaemonSet"), status={"desiredNumberScheduled": 4}), 4),
        (controller("Cluster", instances=3), 3),
        (controller("Cluster", replicas="auto"), None),
    ],
)
def test_each_kind_states_its_size_in_its_own_way(found: Any, wanted: int | None) -> None:
    workload = replicas.workload_of(found)
    read = replicas.controller_of(workload, found)
    assert read is not None and read.wanted == wanted
    assert replicas.controller_of(workload, edited(found, metadata=DELETED)) is None
