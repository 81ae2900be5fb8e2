"""Tells the user what a restore undoes or leaves on the surviving machines, before anything changes."""

from __future__ import annotations

import dataclasses
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping

from kubeboot.components.load_balancer import haproxy
from kubeboot.components.network import flannel_backends, former_backend
from kubeboot.config import versions
from kubeboot.engine.events import StepFinished
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Impact
from kubeboot.fleet.runs import execute
from kubeboot.fleet.runs.tasks import Task
from kubeboot.kube.objects.names import shortened
from kubeboot.operations.backup.tasks import RestoreTasks
from kubeboot.plans import upgrade

_COVERED = frozenset({haproxy.SERVERS, "kubelet/service"})
"""Steps that differ only because of the reconnection, or because of another step that is reported."""


@dataclasses.dataclass(frozen=True)
class Comparison:
    """A survivor's steps after its redirection, and the warnings about it."""

    steps: tuple[StepFinished, ...]
    warnings: tuple[str, ...]


def compare(factory: RestoreTasks, redirection: Task, *, drains: bool) -> Comparison:
    """Compare a worker or load balancer with the cluster that is to be restored."""
    task = factory.describe_survivor(redirection.machine)
    reconnection = factory.plan_reconnection(task)
    checked = execute.preview_alone(task).steps
    changes = {step.step: step for step in checked if step.state == "drift"}
    steps = [changes[step.id] for step in reconnection.steps if step.id in changes]
    warnings = list(_describe_restarts(factory, task, changes))
    title, impact = "Reconnect to the restored cluster", Impact.RESTART if warnings else Impact.NONE
    steps.append(StepFinished("restore/reconnected", task.on, title, "later", 0.0, 0.0, impact=impact))
    if factory.changes_backend(task):
        steps += later(reconnection.only(lambda step: step.id == former_backend.DELETED), task.on)
        backend = flannel_backends.of(factory.spec).title
        warnings.append(f"the pod network returns to {backend}, which interrupts pod traffic between Nodes")
    planned = {step.id for plan in (redirection.plan, reconnection) for step in plan.steps}
    others = [step for step in changes.values() if step.step not in planned]
    own, target = factory.survivors[task.name].kubelet, factory.spec.kubernetes_version
    if factory.replaces_kubelet(task.name):
        how = "which restarts the kubelet"
        if task.machine.role == "worker" and versions.is_other_minor(own, target):
            how = "without a drain, so its pods may restart"
            if drains:
                how = "after a drain; if no other Node can take its pods, they may restart in place"
                steps += later(upgrade.plan_drain(task.on, task.on, 0.0), task.on)
            else:
                others = [
                    dataclasses.replace(each, impact=Impact.RESTART, outage=how) if each.outage else each
                    for each in others
                ]
        steps += others
        warnings.append(f"the kubelet {own} is replaced with {target} and the cluster's settings, {how}")
    elif kept := [step.step for step in others if step.step not in _COVERED]:
        changing = (change.resume_command for change in factory.backup.changes)
        commands = " and then ".join(f"`{command}`" for command in (*changing, "kubeboot up"))
        warnings.append(
            f"the machine keeps settings that differ from the restored cluster's ({shortened(kept)}); "
            f"run {commands} afterwards"
        )
    if versions.parse(own) is None:
        warnings.append(f"the kubelet's version could not be read, so it was not compared with {target}")
    return Comparison(tuple(steps), tuple(warnings))


def _describe_restarts(factory: RestoreTasks, task: Task, changed: Iterable[str]) -> Iterator[str]:
    if task.machine.role != "worker":
        return
    if all(node.name != task.on for node in factory.backup.nodes):
        yield "the restored cluster has no such Node, so the kubelet restarts to register, and its pods stop"
    elif not {"kubeconfig/kubelet", "kubelet/certificate-request"}.isdisjoint(changed):
        yield "the kubelet restarts to use the restored cluster's endpoint and CA"
    if factory.renews_tokens(task.name):
        yield "if the ServiceAccount key was rotated after the backup, the kubelet restarts to renew tokens"


def later(plan: Plan, host: str) -> list[StepFinished]:
    """Return the steps of a plan that cannot be checked before the cluster runs."""
    return [
        StepFinished(step.id, host, step.title, "later", 0.0, 0.0, impact=step.impact) for step in plan.steps
    ]


def grouped(comparisons: Mapping[str, Comparison]) -> list[str]:
    """Return each warning once, with the machines that it applies to."""
    names: defaultdict[str, list[str]] = defaultdict(list)
    for name, comparison in comparisons.items():
        for warning in comparison.warnings:
            names[warning].append(name)
    return [f"{shortened(machines)}: {warning}" for warning, machines in names.items()]
