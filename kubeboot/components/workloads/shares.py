"""The rule of every disruption: a workload is never short of more than its share of replicas."""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from typing import NamedTuple

from kubeboot.components.workloads.replicas import UNSCHEDULABLE, Controller, Replica, Workload
from kubeboot.components.workloads.view import Budget

SMALL = 10
"""A workload with at most this many replicas loses one at a time."""


class Obstacle(NamedTuple):
    """Why a disruption must wait although the share allows it. `cause` follows the workload's name."""

    cause: str
    advice: str
    witness: Replica | None = None
    """The pod that shows it."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class Standing:
    """How many replicas a workload has now, and how many it should have."""

    controller: Controller
    ready: Sequence[Replica]
    proven: Sequence[Replica] = ()
    """The ready pods without the new ones that may yet crash as an earlier one did."""
    unready: Sequence[Replica] = ()
    """All pods that are not ready and have not ended. The next four fields have some of these."""
    starting: Sequence[Replica] = ()
    """They may still become ready, or have yet to stay so."""
    leaving: Sequence[Replica] = ()
    failing: Sequence[Replica] = ()
    """They have crashed or are late, although no Node has failed them."""
    cut_off: Sequence[Replica] = ()
    """Their Nodes are down."""
    expected: int
    """Includes the replicas that are starting or missing, but not those that were already failing."""
    owed: int = 0
    """How many of the replicas that were ready before a disruption are not ready again."""
    has_crashed: bool = False
    """Whether one of those has crashed."""
    overdue: Sequence[Replica] = ()
    """The pods that have failed while the run waited for them."""
    budget: Budget | None = None
    max_unavailable: int = 1
    obstacle: Obstacle | None = None

    def held_by(self, obstacle: Obstacle) -> Standing:
        return dataclasses.replace(self, obstacle=obstacle)

    @property
    def workload(self) -> Workload:
        return self.controller.workload

    @property
    def missing(self) -> int:
        return max(self.expected - len(self.ready), 0)

    @property
    def is_incomplete(self) -> bool:
        """Whether a pod is missing that has not even been created, and that no unready pod holds up."""
        return self.missing > 0 and not self.unready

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
