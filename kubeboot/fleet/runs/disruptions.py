"""Applies the workload guard to a fleet's machines, and reports its errors as their failures."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence

from kubeboot import unknown
from kubeboot.actions.workloads.guard import WorkloadGuard
from kubeboot.components.workloads.turns import Turn
from kubeboot.fleet.runs.results import MachineResults
from kubeboot.fleet.runs.tasks import Task


@dataclasses.dataclass(frozen=True)
class Disruptions:
    """`before`, `after` and `finish` return why the run must stop, or None if it may go on."""

    guard: WorkloadGuard
    results: MachineResults
    lead: str

    def begin(self, tasks: Iterable[Task], drained: Collection[str] = (), limit: int | None = None) -> None:
        """Announce the machines that the run is going to disrupt, at most `limit` of them at once."""
        self.guard.begin({*filter(None, _nodes(tasks).values())}, drained, limit)

    def batches(self, workers: Sequence[Task], size: int | None = None) -> Iterator[list[Task]]:
        """Yield one worker as a canary, and then the others as `split` does."""
        ordered = sorted(workers, key=lambda task: not self.guard.is_unfinished(task.on))
        yield from self.split(ordered[:1])
        yield from self.split(ordered[1:], size)

    def split(self, workers: Sequence[Task], size: int | None = None) -> Iterator[list[Task]]:
        """Yield batches of at most `size` that the workloads allow. Pods move, so each is chosen late."""
        left = {task.on: task for task in workers}
        while left:
            yield [left.pop(node) for node in self.guard.choose_batch([*left], size)]

    def before(self, batch: Sequence[Task], *, stops_pods: bool = True) -> str | None:
        """Wait until these machines may be disrupted."""
        wait = functools.partial(self.guard.before, _nodes(batch), stops_pods=stops_pods)
        return self._attempt(wait, batch[0].name) if batch else None

    def run_together(self, batch: Sequence[Task], work: Callable[[Task, Turn | None], None]) -> None:
        """Work on the machines of a batch at once. Each gets what it needs to take turns with the others."""

        def run(task: Task) -> None:
            with self.guard.turn(task.on) as turn:
                work(task, turn)

        keeps_api = all(task.machine.role == "worker" for task in batch)
        with self.guard.following() if keeps_api else contextlib.nullcontext():
            self.results.on_each({task.name: task for task in batch}, run)

    def after(self, batch: Sequence[Task]) -> str | None:
        """Wait until their workloads have recovered."""
        return self._attempt(self.guard.after, batch[0].name) if batch else None

    def finish(self) -> str | None:
        """Wait until all disrupted workloads are ready, including those of an earlier run."""
        return self._attempt(self.guard.finish, self.lead)

    def _attempt(self, wait: Callable[[], None], machine: str) -> str | None:
        if not isinstance(result := unknown.attempt(wait), unknown.Unknown):
            return None
        self.results.revoke({machine: result.error})
        return f"the run stopped at {machine}"


def _nodes(tasks: Iterable[Task]) -> Mapping[str, str]:
    return {task.name: task.node.name if task.node and task.node.is_node else "" for task in tasks}
