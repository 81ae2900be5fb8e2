"""A PodDisruptionBudget holds for all the pods that it selects, although Kubernetes checks only evictions."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Sequence

from kubeboot.base.quoting import arg
from kubeboot.components.workloads.replicas import Replica, Workload
from kubeboot.components.workloads.shares import Obstacle
from kubeboot.components.workloads.view import Budget


@dataclasses.dataclass(frozen=True)
class Cover:
    """The pods that a budget selects, of any workloads."""

    budget: Budget
    ready: Sequence[Replica]
    unready: Sequence[Replica]
    """The others, except those that are exempt or have a replacement already."""
    incomplete: Sequence[Workload] = ()
    """Those of their workloads that have yet to create a pod."""

    @property
    def spare(self) -> int:
        return max(len(self.ready) - self.budget.desired_healthy, 0)

    def count(self, going: Collection[str]) -> int:
        """Return how many of its ready pods have one of these UIDs."""
        return sum(pod.uid in going for pod in self.ready)

    def against_stop(self, going: Collection[str], tied: Collection[str] = ()) -> Obstacle | None:
        """Return why the pods with these UIDs may not go down in place.

        One Node's pods cannot be separated. They may exceed the budget once no wait could open it further:
        when all other pods are ready, apart from the `tied` ones, which need that Node's return.
        """
        missing = [pod for pod in self.unready if pod.name not in tied and pod.uid not in going]
        if self.count(going) <= self.spare or not (missing or self.incomplete):
            return None
        if missing:
            return self._obstacle(missing[0])
        short = self.incomplete[0]
        return Obstacle(
            f"{self._state}, while {short} lacks a pod", f"repair it (see `{short.kubectl('describe')}`)"
        )

    def against_eviction(self, going: Collection[str], evicted: Collection[str] = ()) -> Obstacle | None:
        """The same for evictions. The API server decides, unless it takes a pod for ready that is not."""
        unknown = [pod for pod in self.unready if pod.is_ready and pod.uid not in {*going, *evicted}]
        return self._obstacle(unknown[0]) if unknown and self.count(going) > self.spare else None

    @property
    def _state(self) -> str:
        name, ready = f"{self.budget.namespace}/{self.budget.name}", len(self.ready)
        required = self.budget.desired_healthy
        return f"is held by PodDisruptionBudget {name}, which has {ready} ready pods and requires {required}"

    def _obstacle(self, missing: Replica) -> Obstacle:
        return Obstacle(
            f"{self._state}, while pod {missing.name} of {missing.workload} is not ready",
            f"repair that pod (see `kubectl -n {arg(missing.namespace)} describe pod {arg(missing.name)}`)",
            missing,
        )
