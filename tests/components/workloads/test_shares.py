"""The share of a workload, and what may go down within it."""

from __future__ import annotations

import random
from typing import Any

import pytest

from kubeboot.components.workloads.replicas import Controller, Workload, replica_of
from kubeboot.components.workloads.shares import Standing
from kubeboot.components.workloads.view import Budget
from tests.every import every
from tests.preflight.cluster import edited, pod

READY, STARTING = replica_of(pod("a")), replica_of(pod("b", ready=False))
NO_NODE = {"conditions": [{"type": "PodScheduled", "status": "False", "message": "Insufficient cpu"}]}
UNPLACED = replica_of(edited(pod("c", nodeName=None), status=NO_NODE))


def standing(
    expected: int, missing: int = 0, kind: str = "Deployment", needs: int | None = None, **more: Any
) -> Standing:
    """`needs` is the number of healthy pods that its budget demands."""
    fields = {"unready": (), "starting": (), "owed": 0, "has_crashed": False, "max_unavailable": 3, **more}
    return Standing(
        controller=Controller(workload=Workload("default", "web", kind, "apps/v1")),
        ready=[READY] * (expected - missing),
        expected=expected,
        budget=None if needs is None else Budget("default", "web", {}, needs, is_closed=False),
        **fields,
    )


@pytest.mark.parametrize(
    ("found", "spare"),
    [
        (standing(1), 1),
        (standing(10), 1),
        (standing(10, 1), 0),
        (standing(11), 5),
        (standing(12, 4), 2),
        (standing(12, 1, has_crashed=True), 0),
        (standing(6, needs=3), 3),
        (standing(20, needs=19), 1),
        (standing(3, needs=3), 1),
        (standing(3, needs=0), 2),
        (standing(20, 1, "DaemonSet"), 2),
        (standing(2, kind="DaemonSet"), 1),
    ],
)
def test_missing_replicas_use_up_the_share(found: Standing, spare: int) -> None:
    assert found.spare == spare


@every("seed", range(200))
def test_no_share_is_the_last_of_several_replicas(seed: int) -> None:
    draw = random.Random(seed)  # noqa: S311
    expected = draw.randint(2, 30)
    kind, needs = draw.choice(
        [("DaemonSet", None), ("Deployment", None), ("Deployment", draw.randint(0, 30))]
    )
    found = standing(expected, draw.randrange(expected), kind, needs, max_unavailable=draw.randint(1, 50))
    assert found.spare < len(found.ready)


def test_inseparable_replicas_exceed_the_share_only_alone() -> None:
    assert standing(6).allows_together(3)
    assert not standing(6, 1).allows_together(3)
    assert standing(6, 1).allows_together(2, already_down=1)


def test_a_pod_that_has_long_been_pending_does_not_explain_one_that_is_starting() -> None:
    assert standing(3, 1, unready=[UNPLACED], starting=[UNPLACED]).lacks_room
    assert not standing(3, 1, unready=[UNPLACED, STARTING], starting=[STARTING]).lacks_room
    assert not standing(3, unready=[UNPLACED]).lacks_room
