"""Changes for which `up` drains a Node: those of the settings that its kubelet checkpoints."""

from __future__ import annotations

import dataclasses

from kubeboot.components.kubelet import checkpoint_change
from kubeboot.components.kubelet.checkpoint_change import Handling
from kubeboot.components.node import drain
from kubeboot.components.workloads.turns import Turn
from kubeboot.engine.plan import Plan
from kubeboot.fleet.options import UpgradeOptions
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.tasks import Task

_BYPASS = "keep the former settings of the kubelet's CPU and memory managers"


def batch_size(run: FleetRun) -> int:
    """Return how many workers are drained at once, which is the default of an upgrade."""
    return UpgradeOptions(run.options).batch_size(len(run.options.inventory.with_role("worker")))


def without_drain(task: Task) -> Task:
    """Return the task of a machine that must be repaired before it could be drained."""
    return _with_handling(task, Handling.WARNS)


def apply(run: FleetRun, task: Task, turn: Turn | None, *, last: bool) -> None:
    """Drain the Node if it needs that, and change it. Its own plan uncordons it once it is Ready."""
    if task.needs_drain:
        seconds, mark = run.options.drain_seconds, checkpoint_change.CORDONED
        steps = drain.steps(
            "kubelet", task.on, seconds, ignored=run.factory.ignored, mark=mark, bypass=_BYPASS, turn=turn
        )
        plan = Plan(task.plan.command, f"{task.on}: drain it", steps, task.plan.roles)
        run.run_task(dataclasses.replace(task, plan=plan), "draining", last=False)
        if not run.results.is_good(task.name):
            return
        task = _with_handling(task, Handling.HAS_DRAINED)
    if turn:
        turn.stop_pods(reboots=False)
    run.run_task(task, "changing", last=last)


def _with_handling(task: Task, handling: Handling) -> Task:
    if not task.needs_drain:
        return task
    return dataclasses.replace(task, plan=checkpoint_change.with_handling(task.plan, handling))
