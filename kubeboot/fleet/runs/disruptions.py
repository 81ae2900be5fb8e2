"""Applies the workload guard to a fleet's machines, and reports its errors as their failures."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence

from kubeboot import errors
from kubeboot.actions.workloads.guard import WorkloadGuard
from kubeboot.components.workloads.turns import Turn
from kubeboot.fleet.runs.results import MachineResults, RunStopped
from kubeboot.fleet.runs.tasks import Task


@dataclasses.dataclass(frozen=True)
class Disruptions:
    """`before`, `after` and `finish` raise RunStopped if the run must not go on."""

    guard: WorkloadGuard
    results: MachineResults
    lead: str

    def begin(self, tasks: Iterable[Task], drained: Collection[str] = (), limit: int | None = None) -> None:
        """Announce the machines that the run is going to disrupt, at most `limit` of them at once."""
        self.guard.begin({*filter(None, _nodes(tasks).values())}, drained, limit)

    def batches(self, workers: Sequence[Task], size: int | None = None) -> Iterator[list[Task]]:
        """Yield one worker as a canary, or an interrupted batch, and then the others as `split` does."""
        first = [task for task in workers if self.guard.is_unfinished(task.on)] or workers[:1]
        nodes = {task.on for task in first}
        yield from self.split(first, size)
        yield from self.split([task for task in workers if task.on not in nodes], size)

    def split(self, workers: Sequence[Task], size: int | None = None) -> Iterator[list[Task]]:
        """Yield batches of at most `size` that the workloads allow. Pods move, so each is chosen late."""
        left = {task.on: task for task in workers}
        while left:
            yield [left.pop(node) for node in self.guard.choose_batch([*left], size)]

    def before(self, batch: Sequence[Task], *, stops_pods: bool = True) -> None:
        """Wait until these machines may be disrupted."""
        if batch:
            with self._stopping_at(batch[0].name):
                self.guard.before(_nodes(batch), stops_pods=stops_pods)

    def run_together(self, batch: Sequence[Task], work: Callable[[Task, Turn | None], None]) -> None:
        """Work on the machines of a batch at once. Each gets what it needs to take turns with the others."""

        def run(task: Task) -> None:
            with self.guard.turn(task.on) as turn:
                work(task, turn)

        keeps_api = all(task.machine.role == "worker" for task in batch)
        with self.guard.following() if keeps_api else contextlib.nullcontext():
            self.results.on_each({task.name: task for task in batch}, run)

    def after(self, batch: Sequence[Task]) -> None:
        """Wait until their workloads have recovered."""
        if batch:
            with self._stopping_at(batch[0].name):
                self.guard.after()

    def finish(self) -> None:
        """Wait until all disrupted workloads are ready, including those of an earlier run."""
        with self._stopping_at(self.lead):
            self.guard.finish()

    @contextlib.contextmanager
    def _stopping_at(self, machine: str) -> Iterator[None]:
        """Report the block's error as the failure of this machine, and stop the run."""
        try:
            yield
        except errors.Interrupted:
            raise
        except errors.KubebootError as error:
            self.results.revoke({machine: error})
            raise RunStopped(f"the run stopped at {machine}") from error


def _nodes(tasks: Iterable[Task]) -> Mapping[str, str]:
    return {task.name: task.node.name if task.node and task.node.is_node else "" for task in tasks}
