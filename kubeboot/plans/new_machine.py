"""Saves processor time in `init` and `join` on a machine whose kubelet has not been set up yet.

Each reload of systemd takes a tenth of a second or more, during which no container can start. So all new
units are enabled by one command before the kubelet starts. Their own steps still start and verify them.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Iterator

from kubeboot.components.control_plane import control_plane_pods
from kubeboot.components.credentials import certificate_approver
from kubeboot.components.etcd import defragmentation, snapshots
from kubeboot.components.kubelet import kubelet_service
from kubeboot.components.network import coredns
from kubeboot.engine.plan import Plan, StepKey, predecessors, step_key
from kubeboot.engine.step import Step
from kubeboot.host.api import HostView
from kubeboot.plans.step_order import BEFORE_PODS, HOUSEKEEPING, KUBELET, ids
from kubeboot.steps import files, units

_ENABLE = "kubelet/enabled"
_ENABLED_TOGETHER = frozenset(
    {
        *HOUSEKEEPING,
        *BEFORE_PODS,
        certificate_approver.SERVICE_STEP,
        snapshots.TIMER_STEP,
        defragmentation.TIMER_STEP,
    }
)
"""The steps whose units do no harm if the machine boots before the run has finished."""
_BACKGROUND_WAITS = frozenset(
    {
        "control-plane/kube-controller-manager-ready",
        "control-plane/kube-scheduler-ready",
        "load-balancer/ready",
        "network/ready",
        "proxy/ready",
    }
)

_UnitStep = units.EnsureActive | units.EnsureEnabled | units.EnsureUnit


def shorten(plan: Plan, host: HostView) -> Plan:
    """Return a cheaper plan with the same result. Skipped steps must already have been removed from it."""
    if not {_ENABLE, KUBELET} <= ids(plan.steps) or host.stat(kubelet_service.FLAGS):
        return plan
    kubelet = host.unit(kubelet_service.UNIT)
    if kubelet.enabled or kubelet.active != "inactive":
        return plan
    background = _background_waits(plan)
    plan = _enable_together(plan, host.listdir(units.UNIT_DIRECTORY))
    steps = _start_kubelet_first(plan) if plan.command == "init" else plan.steps
    return dataclasses.replace(plan, steps=tuple(_give_way(step, background) for step in steps))


def _give_way(step: Step, background: Collection[str]) -> Step:
    if step.id == "crictl/binary":  # It is needed as soon as a pod can fail, but no sooner.
        return dataclasses.replace(step, after=step.after | {KUBELET})
    return dataclasses.replace(step, is_urgent=False) if step.id in background else step


def _enable_together(plan: Plan, existing: Collection[str]) -> Plan:
    new = dict(_new_units(plan, existing))
    starts = [step for step in plan.steps if isinstance(step, _UnitStep) and step.id in new]
    stopped = {kubelet_service.UNIT, *(step.unit for step in starts)}

    def adapt(step: Step) -> Step:
        if isinstance(step, units.EnsureEnabled) and step.id == _ENABLE:
            return dataclasses.replace(
                step,
                title="Enable the kubelet and kubeboot's units at boot",
                requires=step.requires.union(*new.values()),
                new_units=tuple(start.unit for start in starts),
                triggered_units=tuple(name for start in starts for name in _units_of(start)[1:]),
            )
        if step.id in new:
            return dataclasses.replace(step, after=step.after | {_ENABLE})
        if isinstance(step, files.EnsureFile) and isinstance(step.reader, units.UnitReader):
            # No process has read the file, so systemd need not be asked about one.
            return dataclasses.replace(step, reader=None) if step.reader.unit in stopped else step
        return step

    replaced = ids(step for step in starts if isinstance(step, units.EnsureEnabled))
    return dataclasses.replace(plan, steps=tuple(map(adapt, plan.steps))).without(replaced)


def _new_units(plan: Plan, existing: Collection[str]) -> Iterator[tuple[str, frozenset[str]]]:
    """Yield the id of each step whose unit this plan creates, with the steps that write its files."""
    for step in plan.steps:
        if not (isinstance(step, _UnitStep) and step.id in _ENABLED_TOGETHER):
            continue
        written = {
            each.path: each.id
            for each in plan.steps
            if each.id in step.requires
            and isinstance(each, files.EnsureFile | files.EnsureDir)
            and _ENABLE not in _earlier_steps(plan, each)
        }
        if all(f"{units.UNIT_DIRECTORY}/{n}" in written and n not in existing for n in _units_of(step)):
            yield step.id, frozenset(written.values())


def _units_of(step: _UnitStep) -> tuple[str, ...]:
    triggered = step.triggers if isinstance(step, units.EnsureActive) else ""
    return (step.unit, triggered) if triggered else (step.unit,)


def _start_kubelet_first(plan: Plan) -> Iterator[Step]:
    """A new cluster has only static pods until its scheduler runs, so that waits instead of the kubelet."""
    present = ids(plan.steps)
    moved = BEFORE_PODS & present if control_plane_pods.SCHEDULER in present else frozenset()
    for step in plan.steps:
        if step.id == KUBELET:
            yield dataclasses.replace(step, after=step.after - moved)
        elif step.id == control_plane_pods.SCHEDULER:
            yield dataclasses.replace(step, after=step.after | moved)
        else:
            yield dataclasses.replace(step, after=step.after | {KUBELET}) if step.id in moved else step


def _background_waits(plan: Plan) -> frozenset[str]:
    """Return the waits that run beside the wait for DNS, instead of before it."""
    answers = next((step for step in plan.steps if step.id == coredns.ANSWERS), None)
    return _BACKGROUND_WAITS - _earlier_steps(plan, answers) if answers else frozenset()


def _earlier_steps(plan: Plan, step: Step) -> set[str]:
    """Return the ids of the step's direct and indirect predecessors."""
    order, found, pending = predecessors(plan), set[StepKey](), [step_key(step)]
    while pending:
        new = order[pending.pop()] - found
        found |= new
        pending += new
    return {step_id for _, step_id in found}
