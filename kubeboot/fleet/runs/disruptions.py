"""Applies the workload guard to a fleet's machines, and reports its errors as their failures."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from kubeboot import unknown
from kubeboot.actions.workloads.guard import WorkloadGuard
from kubeboot.fleet.runs.results import MachineResults
from kubeboot.fleet.runs.tasks import Task

_LARGEST_BATCH = 100
"""Without another limit, the pods of this many Nodes are compared for each batch."""


@dataclasses.dataclass(frozen=True)
class Disruptions:
    """`before`, `after` and `finish` return why the run must stop, or None if it may go on."""

    guard: WorkloadGuard
    results: MachineResults
    lead: str

    def begin(self, tasks: Iterable[Task]) -> None:
        """Announce the machines that the run is going to disrupt."""
        self.guard.begin({*filter(None, _nodes(tasks).values())})

    def batches(self, workers: Sequence[Task], size: int | None = None) -> Iterator[list[Task]]:
        """Yield one worker as a canary, and then the others as `split` does."""
        ordered = sorted(workers, key=lambda task: not self.guard.is_unfinished(task.on))
        yield from self.split(ordered[:1])
        yield from self.split(ordered[1:], size)

    def split(self, workers: Sequence[Task], size: int | None = None) -> Iterator[list[Task]]:
        """Yield batches of at most `size` that share no small workload. Pods move, so each is chosen late."""
        left = {task.on: task for task in workers}
        while left:
            yield [left.pop(node) for node in self.guard.choose_batch([*left][: size or _LARGEST_BATCH])]

    def before(self, batch: Sequence[Task]) -> str | None:
        """Wait until these machines may be disrupted."""
        return self._attempt(lambda: self.guard.before(_nodes(batch)), batch[0].name) if batch else None

    def after(self, batch: Sequence[Task]) -> str | None:
        """Wait until their workloads have recovered."""
        return self._attempt(self.guard.after, batch[0].name) if batch else None

    def finish(self) -> str | None:
        """Wait for what an earlier run has left."""
        return self._attempt(self.guard.finish, self.lead)

    def _attempt(self, wait: Callable[[], None], machine: str) -> str | None:
        if not isinstance(result := unknown.attempt(wait), unknown.Unknown):
            return None
        self.results.revoke({machine: result.error})
        return f"the run stopped at {machine}"


def _nodes(tasks: Iterable[Task]) -> Mapping[str, str]:
    return {task.name: task.node.name if task.node and task.node.is_node else "" for task in tasks}
