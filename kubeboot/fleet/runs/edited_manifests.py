"""Finds manual edits in the static pod manifests that a run will overwrite."""

from __future__ import annotations

import functools
from collections.abc import Iterable

from kubeboot.components.control_plane import static_pod_edits
from kubeboot.components.control_plane.static_pod import EnsureStaticPod
from kubeboot.components.control_plane.static_pod_edits import Edits
from kubeboot.engine.events import Notice
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.tasks import Task
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView


def find(task: Task, view: HostView) -> tuple[Edits, ...]:
    """Return the manual manifest edits on one machine."""
    pods = (step.pod for step in task.plan.steps if isinstance(step, EnsureStaticPod))
    finders = [functools.partial(static_pod_edits.find_edits, pod, view) for pod in pods]
    return tuple(filter(None, batch_reads.read_together(finders)))


def warn(run: FleetRun, tasks: Iterable[Task]) -> None:
    """Warn about manual manifest edits that this run will overwrite."""

    def read(task: Task) -> tuple[Edits, ...]:
        view = task.machine.view()
        return batch_reads.fetch_and_read(view, lambda: find(task, view))

    found = run.results.on_each({task.name: task for task in tasks}, read)
    for name, edits in found.items():
        for each in edits:
            line = each.configuration(run.factory.spec)
            how = f"with `{line}`" if line else "with an equivalent patch"
            message = f"{each}; this run overwrites the file; to restore the edit, run `kubeboot up` {how}"
            run.runner.emit(Notice("warning", message, name))
