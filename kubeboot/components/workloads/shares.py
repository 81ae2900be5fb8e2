"""The rule of every disruption: a workload is never short of more than its share of replicas."""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence

from kubeboot.components.workloads.replicas import UNSCHEDULABLE, Controller, Replica, Workload
from kubeboot.components.workloads.view import Budget

SMALL = 10
"""A workload with at most this many replicas loses one at a time."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class Standing:
    """How many replicas a workload has now, and how many it should have."""

    controller: Controller
    ready: Sequence[Replica]
    unready: Sequence[Replica]
    """All other pods that have not ended."""
    starting: Sequence[Replica]
    """Those of the others that may still become ready, or that have yet to stay so."""
    expected: int
    """Includes the replicas that are starting or missing, but not those that were already failing."""
    owed: int
    """How many of the replicas that were ready before a disruption are not ready again."""
    has_crashed: bool
    """Whether one of those has crashed."""
    budget: Budget | None
    max_unavailable: int

    @property
    def workload(self) -> Workload:
        return self.controller.workload

    @property
    def missing(self) -> int:
        return max(self.expected - len(self.ready), 0)

    @property
    def lacks_room(self) -> bool:
        """Whether replicas are missing only because the scheduler has found no Node for them."""
        unplaced = sum(pod.reason == UNSCHEDULABLE for pod in self.unready)
        is_starting = any(pod.node for pod in self.starting)
        return 0 < self.missing <= unplaced and not (is_starting or self.has_crashed)

    @property
    def share(self) -> int:
        """The number of replicas that may be missing at once. It is at least one, and otherwise never all."""
        if self.workload.is_daemon_set:
            share = self.max_unavailable
        elif self.budget is not None:
            share = self.expected - self.budget.desired_healthy
        else:
            share = 1 if self.expected <= SMALL else self.expected // 2
        return max(min(share, self.expected - 1), 1)

    @property
    def spare(self) -> int:
        """The number of further replicas that may go down now."""
        return 0 if self.has_crashed else max(self.share - self.missing, 0)

    def allows_together(self, count: int, already_down: int = 0) -> bool:
        """Return whether replicas that cannot be separated may go down. They may exceed the share alone.

        `already_down` is the number of missing replicas that belong to the same group.
        """
        return count <= self.spare or self.missing <= already_down
