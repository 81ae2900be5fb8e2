"""Applies the workload guard and the pools' rules to a fleet, and reports errors as machines' failures."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence

from kubeboot.base import errors
from kubeboot.cluster.workloads.guard import WorkloadGuard
from kubeboot.components.workloads.turns import Turn
from kubeboot.fleet.runs.batches import split_canaries
from kubeboot.fleet.runs.pool_limits import PoolLimits
from kubeboot.fleet.runs.results import MachineResults, RunStopped
from kubeboot.fleet.runs.tasks import Task
from kubeboot.preflight.model import Finding


@dataclasses.dataclass(frozen=True)
class Disruptions:
    """`before`, `after` and `finish` raise RunStopped if the run must not go on."""

    guard: WorkloadGuard
    results: MachineResults
    lead: str
    pools: PoolLimits = dataclasses.field(default_factory=PoolLimits)

    def require_checks(self, tasks: Iterable[Task]) -> None:
        """Raise if a pool's health check is unknown. Call it with all machines before the first change."""
        self.guard.checks.require_known(nodes_of(tasks))

    def preview_checks(self, tasks: Iterable[Task]) -> tuple[Finding, ...]:
        """Name the checks of these machines' pools, and return why `require_checks` would raise."""
        return self.guard.checks.preview(nodes_of(tasks))

    def has_rules(self, task: Task) -> bool:
        """Return whether one of the machine's pools has a limit or a check."""
        return bool(self.pools.of(task.name) or self.guard.checks.of_pools(task.name))

    def begin(self, tasks: Iterable[Task], drained: Collection[str] = (), limit: int | None = None) -> None:
        """Announce the machines that the run is going to disrupt, at most `limit` of them at once."""
        nodes = nodes_of(tasks)
        largest = limit and max((self.pools.batch_size(name, limit) for name in nodes), default=limit)
        self.guard.begin({*filter(None, nodes.values())}, drained, largest)

    def waves(self, workers: Sequence[Task], first: Sequence[Task] = ()) -> list[list[Task]]:
        """Return the `first` workers, a canary of each further pool, and then all others together."""
        canaries, rest = self.canaries(workers, first)
        return [wave for wave in ([*first], *([task] for task in canaries), rest) if wave]

    def canaries(self, workers: Sequence[Task], first: Sequence[Task] = ()) -> tuple[list[Task], list[Task]]:
        """Return a worker of each pool that the `first` ones lack, and the other workers."""
        return split_canaries(workers, lambda task: self.pools.pools_of(task.name), first)

    def batches(self, workers: Sequence[Task], size: int | None = None) -> Iterator[list[Task]]:
        """Yield an interrupted batch, the canaries, and then the others as `split` does."""
        first = [task for task in workers if self.guard.is_unfinished(task.on)]
        for wave in self.waves([task for task in workers if not self.guard.is_unfinished(task.on)], first):
            yield from self.split(wave, size)

    def split(self, workers: Sequence[Task], size: int | None = None) -> Iterator[list[Task]]:
        """Yield batches of `size` that the pools and workloads allow. Pods move, so each is chosen late."""
        left = {task.on: task for task in workers}
        while left:
            yield [left.pop(task.on) for task in self._choose(left, size)]

    def _choose(self, left: Mapping[str, Task], size: int | None) -> list[Task]:
        tasks = [*left.values()]
        # The guard chooses among all Nodes of an interrupted run, because one may wait for another.
        if not any(map(self.guard.is_unfinished, left)):
            if size:
                sizes = {task.name: self.pools.batch_size(task.name, size) for task in tasks}
                size = sizes[tasks[0].name]
                tasks = [task for task in tasks if sizes[task.name] >= size]
            tasks = self._fit(tasks)
        return self._fit([left[node] for node in self.guard.choose_batch([task.on for task in tasks], size)])

    def _fit(self, tasks: Sequence[Task]) -> list[Task]:
        by_name = {task.name: task for task in tasks}
        return [by_name[name] for name in self.pools.fit(by_name)]

    def by_pools(self, tasks: Sequence[Task]) -> Iterator[list[Task]]:
        """Yield batches that obey only the pools' limits and checks, for work that awaits no workloads."""
        left = {task.name: task for task in tasks}
        while left:
            batch = [left.pop(name) for name in self.pools.fit([*left])]
            self.check(batch)
            yield batch

    def check(self, batch: Sequence[Task]) -> None:
        """Wait until the health checks of these machines have passed. `before` includes this."""
        with self._stopping_at(batch[0].name):
            self.guard.checks.run(nodes_of(batch))

    def before(self, batch: Sequence[Task], *, stops_pods: bool = True) -> None:
        """Wait until these machines may be disrupted."""
        if batch:
            with self._stopping_at(batch[0].name):
                self.guard.before(nodes_of(batch), stops_pods=stops_pods)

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


def nodes_of(tasks: Iterable[Task]) -> Mapping[str, str]:
    """Return the Node of each machine, or "" if it has none."""
    return {task.name: task.node.name if task.node and task.node.is_node else "" for task in tasks}
