"""Reorders `init` for a machine that has never run an API server, where CPU is scarce in the first seconds.

A new API server is idle for a second between creating its namespaces and its RBAC roles. After that it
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
"""Kinds that need only the API server's storage. A Service also needs its IP allocator."""
_FIRST_WORKLOADS = frozenset({"proxy/daemonset-kube-proxy", "dns/deployment-coredns"})
"""Workloads that need not wait for the CA ConfigMap: it is published before their pods start."""
_AFTER_DNS = frozenset({certificate_approver.SERVICE_STEP, snapshots.TIMER_STEP, defragmentation.TIMER_STEP})
"""Units that no pod waits for."""


def reorder(plan: Plan) -> Plan:
    """Apply objects during the idle second, and postpone everything that can wait until DNS responds."""
    steps = {step.id: step for step in plan.steps}
    if not {control_plane_pods.READY, coredns.ANSWERS} <= steps.keys():
        return plan
    ready = steps[control_plane_pods.READY]
    serving = waits.Await(
        id=SERVING,
        title="Wait for the API server's first response",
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
