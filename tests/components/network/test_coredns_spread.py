"""The CoreDNS pods are spread out instead of all staying on the first machine."""

from __future__ import annotations

import base64
from pathlib import Path
from typing import Any

import pytest

from kubeboot.base import clocks
from kubeboot.components.network import coredns
from kubeboot.engine import scheduler
from kubeboot.engine.journal import Journal
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import CLUSTER, Drift, Ok
from kubeboot.engine.values import Values
from kubeboot.pki import build, profiles
from tests.components.credentials.test_approver_script import KEY, Cluster, Request
from tests.fakes import cluster as clusters
from tests.fakes import tls
from tests.fakes.api import FakeApi

pytestmark = pytest.mark.sim

STEP = coredns.spread_step("node/ready")


def pod(name: str, node: str | None = "cp-1", **meta: str) -> dict[str, Any]:
    labels = {"k8s-app": "kube-dns"}
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "namespace": "kube-system", "labels": labels, **meta},
        "spec": {"nodeName": node} if node else {},
    }


def node(name: str, ready: str = "True", **spec: object) -> dict[str, Any]:
    made = clusters.a_node(ready=ready)
    return {**made, "metadata": {"name": name}, "spec": spec}


def found(*objects: dict[str, Any]) -> object:
    return STEP.check(clusters.on(FakeApi(*objects)).view, Values())


def test_one_of_two_pods_is_moved_once_there_is_another_machine() -> None:
    api = FakeApi(node("cp-1"), node("cp-2"), pod("coredns-a"), pod("coredns-b"))
    do = clusters.on(api)
    assert STEP.check(do.view, Values()) == Drift("move coredns-b away from cp-1", "change")
    STEP.apply(do, Values())
    api.put(pod("coredns-c", None))
    assert STEP.check(do.view, Values()) == Ok()
    STEP.apply(do, Values())
    assert [change.subject for change in api.changes] == ["Pod kube-system/coredns-b"]


@pytest.mark.parametrize("replicas", range(2, 6))
def test_the_run_succeeds_before_the_replacement_pod_exists(replicas: int) -> None:
    api = FakeApi(node("cp-1"), node("cp-2"), *(pod(f"coredns-{n}") for n in range(replicas)))
    target, plan = clusters.on(api), Plan("join", "", (coredns.spread_step(),), {})
    hosts = {CLUSTER: scheduler.HostContext(target, Journal(target.host))}
    assert scheduler.run(plan, hosts, lambda event: None).failures == ()
    assert len(api.changes) == 1


@pytest.mark.parametrize("phase", ["Succeeded", "Failed"])
@pytest.mark.parametrize("place", ["cp-1", "cp-2"])
def test_pods_that_a_graceful_node_shutdown_has_left_do_not_count(phase: str, place: str) -> None:
    ended = {**pod("coredns-z", place), "status": {"phase": phase}}
    nodes = (node("cp-1"), node("cp-2"))
    moves = Drift("move coredns-b away from cp-1", "change")
    assert found(*nodes, pod("coredns-a"), pod("coredns-b"), ended) == moves
    assert found(*nodes, pod("coredns-a"), ended) == Ok()


@pytest.mark.parametrize("condition", ["unschedulable", "unreachable", "not-ready"])
def test_a_run_waits_only_for_a_taint_that_is_about_to_be_removed(condition: str) -> None:
    taints = [{"key": f"node.kubernetes.io/{condition}", "effect": "NoSchedule"}]
    wait, _ = coredns.spread_again_steps()

    def waits(other: dict[str, Any], second_pod: str = "cp-1") -> bool:
        api = FakeApi(node("cp-1"), other, pod("coredns-a"), pod("coredns-b", second_pod))
        return wait.check(clusters.on(api).view, Values()) != Ok()

    assert waits(node("cp-2", taints=taints))
    assert not waits(node("cp-2", taints=taints), second_pod="cp-2")
    assert not waits(node("cp-2", taints=taints, unschedulable=True))
    assert not waits(node("cp-2", "False", taints=taints))
    assert not waits(node("cp-2", taints=[{"key": "dedicated", "effect": "NoSchedule"}]))


def test_machines_that_join_concurrently_move_only_one_pod() -> None:
    api = FakeApi(node("cp-1"), node("cp-2"), node("cp-3"), pod("coredns-a"), pod("coredns-b"))
    api.put(pod("coredns-b", deletionTimestamp="2026-11-20T00:00:00Z"))
    assert STEP.check(clusters.on(api).view, Values()) == Ok()


def test_pods_that_are_already_spread_and_single_pods_are_not_moved() -> None:
    nodes = (node("cp-1"), node("cp-2"))
    assert found(*nodes, pod("coredns-a"), pod("coredns-b", "cp-2")) == Ok()
    assert found(*nodes, pod("coredns-a")) == Ok()
    assert found(*nodes) == Ok()


def test_pods_are_not_moved_when_no_other_node_can_run_them() -> None:
    pods = (pod("coredns-a"), pod("coredns-b"))
    assert found(node("cp-1"), *pods) == Ok()
    assert found(node("cp-1"), node("cp-2", "Unknown"), *pods) == Ok()
    assert found(node("cp-1"), node("cp-2", unschedulable=True), *pods) == Ok()


def test_a_tainted_node_counts_only_if_the_pods_tolerate_it() -> None:
    nodes = (node("cp-1"), node("w-1", taints=[{"key": "gpu", "value": "a", "effect": "NoSchedule"}]))
    pods = (pod("coredns-a"), pod("coredns-b"))
    assert found(*nodes, *pods) == Ok()
    for each in pods:
        each["spec"]["tolerations"] = [{"key": "gpu", "operator": "Exists"}]
    assert isinstance(found(*nodes, *pods), Drift)


@pytest.mark.needs("linux", "openssl")
@pytest.mark.parametrize(
    ("pods", "worker", "moves"),
    [
        ("b cp-1\na cp-1\n", "True", True),
        ("a cp-1\nb cp-1\n", "False", False),
        ("a cp-1\nb cp-1\n", "True tainted", False),
        ("a cp-1\nb w-1\n", "True", False),
        ("a \nb \n", "True", False),
        ("b cp-1\n", "True", False),
    ],
)
def test_the_approver_script_moves_one_pod_after_a_join(
    tmp_path: Path, pods: str, worker: str, moves: bool
) -> None:
    cluster = Cluster(tmp_path)
    for name, text in (("policy", ""), ("pods", pods), ("readiness", f"cp-1 True\nw-1 {worker}\n")):
        (tmp_path / name).write_text(text)
    issued = build.certificate(
        profiles.kubelet_profile("w-1"), KEY.public_key(), tls.authority(), days=1, at=clocks.utc_now()
    )
    cluster.review(Request(), f"/joined 1 2026-03-01T10:00:00Z {base64.b64encode(issued).decode()}")
    assert [" delete pod b " in call for call in cluster.calls] == ([True] if moves else [])
