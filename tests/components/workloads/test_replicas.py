"""The workload of a pod, why a pod is not ready, and how a workload's ready pods are counted."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.components.workloads import replicas
from kubeboot.components.workloads.replicas import State, replica_of
from tests.fakes.api import FakeApi
from tests.preflight.cluster import controller, edited, owned_by, pod

NOON = "2026-11-20T12:00:00Z"
DELETED = {"deletionTimestamp": NOON}


def of(kind: str, owner: str, name: str = "a", **labels: str) -> Any:
    return edited(pod(name), metadata={"ownerReferences": [owned_by(kind, owner)], "labels": labels})


def of_deployment(deployment: str, revision: str, name: str = "a") -> Any:
    return of("ReplicaSet", f"{deployment}-{revision}", name, **{"pod-template-hash": revision})


def read(first: Any, *others: Any, **options: bool) -> State | None:
    """Return the state of the first pod's workload. That pod is in the cluster only if `others` has it."""
    own = replica_of(first)
    return replicas.read(FakeApi(*others), own.workload, own.node, own.owner_label, **options)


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


def test_only_ready_pods_that_are_meant_to_last_are_found_on_a_node() -> None:
    api = FakeApi(
        pod("web"),
        pod("job", owner="Job", restartPolicy="OnFailure"),
        pod("broken", ready=False),
        pod("far", nodeName="w-2"),
        edited(pod("ending"), metadata=DELETED),
        edited(pod("etcd", owner="Node"), metadata={"annotations": {"kubernetes.io/config.mirror": "x"}}),
    )
    assert [each.name for each in replicas.on_node(api, "w-1")] == ["web"]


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
    assert replica_of(edited(pod("a"), status=status)).has_crashed is has_crashed


def test_a_report_is_new_only_after_a_restart_or_a_change_of_readiness() -> None:
    ready = [{"type": "Ready", "status": "True", "lastTransitionTime": NOON}]
    changes = [
        {"status": main({"running": {}}, containerID="containerd://2")},
        {"status": {"conditions": ready}},
        {"metadata": {"uid": "another"}},
    ]
    assert len({replica_of(edited(pod("a"), **change)).report for change in (*changes, {})}) == 4
    relabelled = edited(pod("a"), metadata={"labels": {"role": "primary"}})
    assert replica_of(relabelled).report == replica_of(pod("a")).report


@pytest.mark.parametrize("selector", [{"matchLabels": {"app": "web"}}, {"matchExpressions": []}])
def test_a_deployment_counts_all_its_revisions_but_no_stranger_with_its_labels(selector: Any) -> None:
    own = (of_deployment("x", "1", "old"), of_deployment("x", "2", "new"))
    others = (of_deployment("y", "1", "stranger"), edited(of_deployment("x", "1"), metadata=DELETED))
    state = read(own[0], controller("Deployment", replicas=3, selector=selector), *own, *others)
    assert state is not None and (state.ready, state.size) == (2, 3)


@pytest.mark.parametrize("labels", [{}, {"example.org/cluster": "pg"}])
def test_a_custom_kind_has_the_size_of_its_own_pods(labels: dict[str, str]) -> None:
    """Its fields mean whatever its operator has chosen."""
    pods = [of("Cluster", owner, name, **labels) for name, owner in (("a", "pg"), ("b", "pg"), ("c", "y"))]
    state = read(pods[0], controller("Cluster", "pg", replicas="auto", selector="a=b"), *pods)
    assert state is not None and (state.ready, state.size) == (2, 2)


@pytest.mark.parametrize(("scheduled", "size"), [(1, 1), (2, 0)])
def test_a_daemon_set_lacks_a_pod_on_a_node_only_while_it_wants_more(scheduled: int, size: int) -> None:
    status = {"currentNumberScheduled": scheduled, "desiredNumberScheduled": 2}
    far = pod("b", owner="DaemonSet", nodeName="w-2")
    state = read(pod("a", owner="DaemonSet"), edited(controller("DaemonSet"), status=status), far)
    assert state is not None and (state.ready, state.size) == (0, size)


@pytest.mark.parametrize(("whole", "ready"), [(False, 999), (True, 1)])
def test_a_large_workload_is_counted_from_its_status(whole: bool, ready: int) -> None:
    large = edited(controller("ReplicaSet", replicas=1000), status={"readyReplicas": 999})
    state = read(pod("a"), large, pod("a"), whole=whole)
    assert state is not None and state.ready == ready


def test_a_workload_that_is_deleted_or_has_ended_has_no_state() -> None:
    assert read(pod("a"), pod("a")) is None
    assert read(pod("a"), pod("a"), edited(controller("ReplicaSet"), metadata=DELETED)) is None
    ended = edited(pod("a", owner=""), status={"phase": "Failed"})
    assert read(ended, ended) is None
