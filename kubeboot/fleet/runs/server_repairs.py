"""Adapts the task of a control plane or an etcd machine to what the verdict has found on it."""

from __future__ import annotations

import dataclasses

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.cluster.state import advice
from kubeboot.cluster.state.holding import ETCD, Program
from kubeboot.cluster.state.verdict import Verdict
from kubeboot.components.control_plane import api_server_pause, stuck_pods
from kubeboot.components.etcd.learner import AddLearner
from kubeboot.components.kubelet import version_change
from kubeboot.config import versions
from kubeboot.engine.plan import Plan
from kubeboot.fleet.runs.tasks import Task
from kubeboot.plans.pause import with_order
from kubeboot.plans.upgrade import KUBELET
from kubeboot.steps.artifacts import EnsureBinary


def may_catch_up(name: str, verdict: Verdict, version: str) -> bool:
    """Return whether a server has an earlier version than its cluster, as after a rolled-back disk.

    Raise if it works, because only an upgrade replaces it without an outage.
    """
    settings = next((each.settings for each in verdict.evidence.read if each.name == name), None)
    own, wanted = versions.parse(settings.kubernetes_version) if settings else None, versions.parse(version)
    if not (own and wanted and own < wanted):
        return False
    if name not in verdict.down:
        raise errors.Occupied(
            f"{name} is set up for {own}, but the cluster runs {wanted}",
            hint=f"run `kubeboot upgrade apply {arg(wanted)}`, and then {advice.AGAIN}",
            reason="KB_KUBELET_VERSION",
        )
    return True


def adapt(task: Task, verdict: Verdict) -> Task:
    """Let a damaged member be replaced, and a server that is down get the cluster's version."""
    if task.name not in verdict.down:
        return task
    plan = with_damage(task.plan, task.name, verdict)
    if _can_stop(task.name, verdict) and version_change.other_minor(plan, task.machine.host):
        plan = _with_other_kubelet(plan, task.on)
    return dataclasses.replace(task, plan=stuck_pods.add_steps(plan, task.on))


def with_damage(plan: Plan, name: str, verdict: Verdict) -> Plan:
    """Tell the step that replaces a member of its damage, which a running member does not show."""
    damage = next((each.damage for each in verdict.emptied if each.name == name), None)
    steps = (dataclasses.replace(s, damage=damage) if isinstance(s, AddLearner) else s for s in plan.steps)
    return dataclasses.replace(plan, steps=tuple(steps))


def _can_stop(name: str, verdict: Verdict) -> bool:
    running = [each.name for each in verdict.holders if each.programs.get(ETCD) is Program.RUNNING]
    others = [each for each in running if each != name and each not in verdict.dropped]
    return name not in running or verdict.is_majority(others)


def _with_other_kubelet(plan: Plan, node: str) -> Plan:
    """An upgrade would drain the Node, but waits for a healthy cluster, which needs this server first."""
    kubelet = next(step for step in plan.steps if isinstance(step, EnsureBinary) and step.id == KUBELET)
    stop = api_server_pause.EndStaticPods(
        id="repair/pods-ended",
        title="Stop the static pods of the former version",
        on=node,
        after=frozenset({"artifacts/", "images/"}),
        replaced=kubelet,
        names=api_server_pause.OTHERS | {api_server_pause.NAME},
    )
    later = dict.fromkeys((KUBELET, "kubelet/inputs", "kubelet/service"), (stop,))
    return dataclasses.replace(plan, steps=(stop, *with_order(version_change.permit(plan).steps, later)))
