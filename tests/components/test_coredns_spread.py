"""CoreDNS's pods do not stay together on the machine that was the first."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.components import coredns
from kubeboot.engine.step import Drift, Ok
from kubeboot.engine.values import Values
from tests.fakes import cluster as clusters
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


def node(name: str, ready: str = "True", **spec: bool) -> dict[str, Any]:
    made = clusters.a_node(ready=ready)
    return {**made, "metadata": {"name": name}, "spec": spec}


def found(*objects: dict[str, Any]) -> object:
    return STEP.check(clusters.on(FakeApi(*objects)).view, Values())


def test_one_of_two_moves_once_there_is_another_machine() -> None:
    api = FakeApi(node("cp-1"), node("cp-2"), pod("coredns-a"), pod("coredns-b"))
    do = clusters.on(api)
    assert STEP.check(do.view, Values()) == Drift("move coredns-b away from cp-1", "change")
    STEP.apply(do, Values())
    api.put(pod("coredns-c", None))
    assert STEP.check(do.view, Values()) == Ok()
    STEP.apply(do, Values())
    assert [change.subject for change in api.changes] == ["Pod kube-system/coredns-b"]


@pytest.mark.parametrize("phase", ["Succeeded", "Failed"])
@pytest.mark.parametrize("place", ["cp-1", "cp-2"])
def test_pods_that_a_graceful_node_shutdown_has_left_do_not_count(phase: str, place: str) -> None:
    ended = {**pod("coredns-z", place), "status": {"phase": phase}}
    nodes = (node("cp-1"), node("cp-2"))
    moves = Drift("move coredns-b away from cp-1", "change")
    assert found(*nodes, pod("coredns-a"), pod("coredns-b"), ended) == moves
    assert found(*nodes, pod("coredns-a"), ended) == Ok()


def test_machines_that_join_at_once_move_the_same_one() -> None:
    api = FakeApi(node("cp-1"), node("cp-2"), node("cp-3"), pod("coredns-a"), pod("coredns-b"))
    api.put(pod("coredns-b", deletionTimestamp="2026-11-20T00:00:00Z"))
    assert STEP.check(clusters.on(api).view, Values()) == Ok()


def test_what_is_spread_or_alone_stays() -> None:
    nodes = (node("cp-1"), node("cp-2"))
    assert found(*nodes, pod("coredns-a"), pod("coredns-b", "cp-2")) == Ok()
    assert found(*nodes, pod("coredns-a")) == Ok()
    assert found(*nodes) == Ok()


def test_where_nobody_else_takes_them_they_stay() -> None:
    pods = (pod("coredns-a"), pod("coredns-b"))
    assert found(node("cp-1"), *pods) == Ok()
    assert found(node("cp-1"), node("cp-2", "Unknown"), *pods) == Ok()
    assert found(node("cp-1"), node("cp-2", unschedulable=True), *pods) == Ok()
