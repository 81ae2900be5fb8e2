"""Static pods' manifests that somebody has edited by hand, on machines where a run writes them anew."""

from __future__ import annotations

import functools
from collections.abc import Iterable

from kubeboot.components.control_plane import static_pod_edits
from kubeboot.components.control_plane.static_pod import EnsureStaticPod
from kubeboot.components.control_plane.static_pod_edits import Edits
from kubeboot.engine.events import Notice
from kubeboot.fleet.access import connect
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.tasks import Task
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView


def find(task: Task, view: HostView) -> tuple[Edits, ...]:
    """Those of one machine."""
    pods = (step.pod for step in task.plan.steps if isinstance(step, EnsureStaticPod))
    finders = [functools.partial(static_pod_edits.find_edits, pod, view) for pod in pods]
    return tuple(filter(None, batch_reads.read_together(finders)))


def warn(run: FleetRun, tasks: Iterable[Task]) -> None:
    """Say what a run is about to lose that has no checks before it, or has passed them on other machines."""

    def read(task: Task) -> tuple[Edits, ...]:
        view = task.machine.view()
        return batch_reads.fetch_and_read(view, lambda: find(task, view))

    found, failed = connect.map_parallel({task.name: task for task in tasks}, read)
    run.results.fail(failed)
    for name, edits in found.items():
        for each in edits:
            line = each.configuration(run.factory.spec)
            how = f"with `{line}`" if line else "with a patch that says the same"
            message = f"{each}, and is written anew; afterwards `kubeboot up` {how} brings it back"
            run.runner.emit(Notice("warning", message, name))
