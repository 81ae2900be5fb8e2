"""The share of a workload, and what may go down within it."""

from __future__ import annotations

import random
from typing import Any

from kubeboot.components.workloads.replicas import Controller, Workload, replica_of
from kubeboot.components.workloads.shares import Standing
from kubeboot.components.workloads.view import Budget
from tests.every import every
from tests.preflight.cluster import pod

READY = replica_of(pod("a"))


def standing(
    expected: int, missing: int = 0, kind: str = "Deployment", needs: int | None = None, **more: Any
) -> Standing:
    """`needs` is the number of healthy pods that its budget demands."""
    return Standing(
        controller=Controller(workload=Workload("default", "web", kind, "apps/v1")),
        ready=[READY] * (expected - missing),
        expected=expected,
        budget=None if needs is None else Budget("default", "web", {}, needs, is_closed=False),
        **more,
    )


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
