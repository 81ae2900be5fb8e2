"""A Node gets the labels and taints of its role, and keeps those that others added."""

from __future__ import annotations

import dataclasses
from typing import Any

import pytest

from kubeboot.base import errors
from kubeboot.components.node import node_registration
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Drift, Later, Ok, Step
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import ApiError, Object
from kubeboot.kube.objects import cluster
from kubeboot.kube.objects.cluster import CONTROL_PLANE_LABEL
from tests.fakes.api import FakeApi
from tests.fakes.cluster import CP, NOT_READY, a_node, on

pytestmark = pytest.mark.sim


def mark(spec: ClusterSpec | None = None, settings: NodeSettings = CP) -> Step:
    return next(
        step for step in node_registration.steps(spec or ClusterSpec(), settings) if step.id == "node/mark"
    )


def test_marking_is_deferred_while_the_node_does_not_exist() -> None:
    assert mark().check(on(FakeApi()).view, Values()) == Later("the Node cp-1")


def test_a_control_plane_is_marked_and_keeps_what_others_wrote() -> None:
    api = FakeApi(a_node(NOT_READY))
    found = mark().check(on(api).view, Values())
    assert (
        isinstance(found, Drift) and "taint node-role.kubernetes.io/control-plane:NoSchedule" in found.summary
    )
    mark().apply(on(api), Values())
    assert mark().check(on(api).view, Values()) == Ok()
    live = api.get("v1", "Node", "cp-1")
    assert live is not None and NOT_READY in live["spec"]["taints"]
    assert live["metadata"]["labels"] == {
        "kubernetes.io/os": "linux",
        CONTROL_PLANE_LABEL: "",
        node_registration.NO_EXTERNAL_BALANCER: "",
        "kubeboot.io/local-lb": "static",
        "rack": "7",
    }


def test_a_taint_of_another_value_is_replaced() -> None:
    wanted = dataclasses.replace(CP, taints=(("dedicated", "db", "NoSchedule"),))
    api = FakeApi(a_node({"key": "dedicated", "value": "web", "effect": "NoSchedule"}))
    mark(settings=wanted).apply(on(api), Values())
    live = api.get("v1", "Node", "cp-1")
    assert live is not None
    assert live["spec"]["taints"] == [{"key": "dedicated", "value": "db", "effect": "NoSchedule"}]


def test_a_single_machine_schedules_pods_and_serves_load_balancers() -> None:
    alone = mark(ClusterSpec(single=True), dataclasses.replace(CP, taints=()))
    api = FakeApi(a_node({"key": CONTROL_PLANE_LABEL, "effect": "NoSchedule"}))
    alone.apply(on(api), Values())
    assert alone.check(on(api).view, Values()) == Ok()
    live = api.get("v1", "Node", "cp-1")
    assert live is not None and not live["spec"].get("taints")
    assert node_registration.NO_EXTERNAL_BALANCER not in live["metadata"]["labels"]


@pytest.mark.parametrize(("races", "fails"), [(2, False), (5, True)])
def test_a_conflict_while_updating_the_taints_is_retried(races: int, fails: bool) -> None:
    api = Racing(a_node(NOT_READY), races=races)
    if fails:
        with pytest.raises(ApiError):
            mark().apply(on(api), Values())
    else:
        mark().apply(on(api), Values())
        assert mark().check(on(api).view, Values()) == Ok()


class Racing(FakeApi):
    """An API that fails the first `races` patches with a conflict."""

    def __init__(self, *objects: Object, races: int) -> None:
        super().__init__(*objects)
        self.races = races

    def patch_merge(self, *args: Any, **kwargs: Any) -> Object:
        if self.races:
            self.races -= 1
            raise ApiError("the object has been modified", status=409)
        return super().patch_merge(*args, **kwargs)


@pytest.mark.parametrize(
    ("present", "taken"),
    [(a_node(), True), (a_node(machine="mine"), False), (a_node(ready="False"), False), (None, False)],
)
def test_a_name_is_taken_by_another_machine_that_is_ready(present: Object | None, taken: bool) -> None:
    api = FakeApi(*((present,) if present else ()))
    if not taken:
        cluster.require_free_name(api, "cp-1", "mine")
        return
    with pytest.raises(errors.Occupied) as caught:
        cluster.require_free_name(api, "cp-1", "mine")
    assert caught.value.reason == "KB_NODE_NAME_TAKEN"
