"""Observes what a command does not print: the graphs of its plans, its batches and its health checks.

Every call is passed on unchanged.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any, NamedTuple

from kubeboot.engine.plan import Plan
from kubeboot.fleet.access import connect
from kubeboot.fleet.runs import health
from kubeboot.fleet.runs.execute import TaskRunner
from kubeboot.fleet.runs.tasks import Task
from tests.fakes.datacentre import boundary

HEALTH_CHECK = "(health check)"


class Work(NamedTuple):
    """The part of a machine's plan that a stage runs."""

    machine: str
    stage: str
    plan: Plan


class Trace:
    """`log` has the notices, the health checks and the batches of work, independent of the thread order."""

    def __init__(self) -> None:
        self.log: list[tuple[Work, ...] | str] = []
        self._pending: list[Work | str] = []
        self._depth = 0

    def listen(self, event: Any) -> None:
        if event["kind"] == "Notice":
            self._add(event["message"])

    def _add(self, *entries: Work | str) -> None:
        self._pending += entries
        if not self._depth:
            work = sorted((each for each in self._pending if isinstance(each, Work)), key=lambda w: w.machine)
            self.log += [tuple(work)] if work else []
            indent = "    " if work else ""
            self.log += sorted(indent + each for each in self._pending if isinstance(each, str))
            self._pending = []

    @contextlib.contextmanager
    def _together(self) -> Iterator[None]:
        self._depth += 1
        try:
            yield
        finally:
            self._depth -= 1
            self._add()

    def observing(self) -> contextlib.AbstractContextManager[None]:
        run, wait = TaskRunner.run, health.wait_until_healthy

        def run_task(runner: TaskRunner, task: Task, stage: str) -> Any:
            with self._together():
                self._add(Work(task.name, stage, task.plan))
                return run(runner, task, stage)

        def check_health(*arguments: Any, **options: Any) -> Any:
            self._add(HEALTH_CHECK)
            return wait(*arguments, **options)

        return boundary.replacing(
            (TaskRunner, "run", run_task),
            (health, "wait_until_healthy", check_health),
            (connect, "map_parallel", self._together()(connect.map_parallel)),
        )
