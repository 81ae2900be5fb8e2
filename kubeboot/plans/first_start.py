"""The order of `init` on a machine that has never run an API server: its first seconds are short of cores.

A new API server does nothing for a second between making its namespaces and its RBAC roles. After that it
competes with the controller manager's start, and later with the first pods.
"""

from __future__ import annotations

import dataclasses

from kubeboot.components.control_plane import control_plane_pods
from kubeboot.components.credentials import certificate_approver
from kubeboot.components.etcd import defragmentation, snapshots
from kubeboot.components.network import coredns, kube_proxy
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Step
from kubeboot.steps import objects, waits

SERVING = "control-plane/serving"
_STORED_ONLY = frozenset(
    {"Namespace", "ConfigMap", "ServiceAccount", "Role", "RoleBinding", "ClusterRole", "ClusterRoleBinding"}
)
"""Kinds that need nothing of the API server but its storage; a Service needs its allocator."""
_FIRST_WORKLOADS = frozenset({"proxy/daemonset-kube-proxy", "dns/deployment-coredns"})
"""No wait for the CA that their pods mount: the controller manager publishes it faster than a pod."""
_AFTER_DNS = frozenset({certificate_approver.SERVICE_STEP, snapshots.TIMER_STEP, defragmentation.TIMER_STEP})
"""Units that no pod waits for."""


def reorder(plan: Plan) -> Plan:
    """The plan with objects applied in the idle second, and all that can wait after DNS answers."""
    steps = {step.id: step for step in plan.steps}
    if not {control_plane_pods.READY, coredns.ANSWERS} <= steps.keys():
        return plan
    ready = steps[control_plane_pods.READY]
    serving = waits.Await(
        id=SERVING,
        title="Wait for the API server's first answer",
        on=ready.on,
        requires=ready.requires,
        condition=control_plane_pods.ApiServerServes(ready.on),
        rollback_on_failure=True,
        cost=3.0,
    )
    place = plan.steps.index(steps.get(control_plane_pods.RBAC_READY, ready))
    moved = tuple(map(_move, plan.steps))
    return dataclasses.replace(plan, steps=(*moved[:place], serving, *moved[place:]))


def _move(step: Step) -> Step:
    if step.id in (control_plane_pods.RBAC_READY, control_plane_pods.READY):
        return dataclasses.replace(step, requires=step.requires | {SERVING})
    if step.id in _FIRST_WORKLOADS:
        return dataclasses.replace(step, requires=step.requires - {kube_proxy.ROOT_CA})
    if step.id == "proxy/ready":
        return dataclasses.replace(step, requires=step.requires | {kube_proxy.ROOT_CA})
    if step.id in _AFTER_DNS:
        return dataclasses.replace(step, after=step.after | {coredns.ANSWERS})
    is_stored_only = isinstance(step, objects.EnsureObject) and step.obj.get("kind") in _STORED_ONLY
    if is_stored_only and control_plane_pods.READY in step.requires:
        return dataclasses.replace(step, requires=step.requires - {control_plane_pods.READY} | {SERVING})
    return step
