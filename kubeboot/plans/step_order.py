"""The order that all plans have in common."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable

from kubeboot.components.cluster import cluster_description
from kubeboot.components.credentials import admin_group
from kubeboot.components.node import (
    data_locations,
    declared_files,
    pool_steps,
    pool_undo,
    removed_settings,
    user_data_protection,
)
from kubeboot.engine.step import CLUSTER, Step, StepRef

IMAGES = {
    "etcd/manifest": "images/etcd",
    "control-plane/kube-apiserver": "images/kube-apiserver",
    "control-plane/kube-controller-manager": "images/kube-controller-manager",
    "control-plane/kube-scheduler": "images/kube-scheduler",
    "load-balancer/manifest": "images/haproxy",
    "virtual-ip/manifest": "images/keepalived",
}
"""The image of each static pod. It is imported first: otherwise the kubelet would pull it from a registry."""

AFTER_DESCRIPTION = frozenset({*IMAGES, "etcd/data-dir"})
"""Steps whose result a rerun with other settings would not replace, so the settings are recorded first."""

KUBELET = "kubelet/service"
AFTER_POOLS = frozenset({KUBELET, "etcd/turn"})
"""Pods may need what the pools provide, and a machine that cannot get it must not become an etcd member."""
HOUSEKEEPING = frozenset(
    {
        "renewal/timer",
        "ports/service",
        "load-balancer/timer",
        "etcd/data-watch",
        "node/cni-enabled",
    }
)
"""Units that nothing waits for. Each reloads systemd, which would delay the kubelet's start."""
BEFORE_PODS = frozenset({"packet-rules/service"})
"""Steps that precede the kubelet, because the connections of its first pods depend on them."""
READ_FIRST = {
    "control-plane/kube-apiserver": "kubeconfig/super-admin",
    admin_group.BINDING_STEP: admin_group.STEP,
    "load-balancer/timer": "load-balancer/servers",
}
"""For each step, another one that must see the state before it, to tell a first run from a later one."""


def ids(steps: Iterable[Step]) -> frozenset[StepRef]:
    """Return the ids of these steps, for the `requires` of other steps."""
    return frozenset(step.id for step in steps)


def with_common_order(steps: Iterable[Step], *, is_running: bool = False) -> tuple[Step, ...]:
    """Add the order that all plans have in common.

    First the directories that reset empties are journalled, and a change that would orphan containers or data
    is refused. A pod's step comes after its image, and after the cluster's spec is written to this machine.
    If the machine `is_running`, a failed step of its pools does not keep its kubelet stopped.
    """
    all_steps = tuple(declared_files.in_order(tuple(steps), is_running=is_running))
    all_steps += (*data_locations.steps(all_steps), *removed_settings.steps(all_steps))
    step_ids = {step.id for step in all_steps}
    of_pools = frozenset(each for each in step_ids if each.startswith(pool_steps.ON_MACHINE))
    return tuple(
        dataclasses.replace(
            step,
            requires=step.requires
            | _before(step, step_ids)
            | (set() if is_running or step.id not in AFTER_POOLS else of_pools),
            after=step.after | (_after(step) & step_ids) | (of_pools if step.id in AFTER_POOLS else set()),
        )
        for step in all_steps
    )


def _after(step: Step) -> set[str]:
    first = {READ_FIRST[step.id]} if step.id in READ_FIRST else set()
    if step.id.startswith(("kernel/sysctl-", "runtime/service")):
        return {pool_undo.STEP}  # kubeboot may now need a sysctl that a pool had.
    if step.id == KUBELET:
        return first | BEFORE_PODS
    if step.id == "kubelet/enabled":
        return {"runtime/data"}  # That repair restarts the kubelet.
    return first | {KUBELET} if step.id in HOUSEKEEPING else first


def _before(step: Step, step_ids: set[str]) -> frozenset[str]:
    image = IMAGES.get(step.id, "")
    needs_directories = step.on != CLUSTER and not step.id.startswith("trees/")
    requirements = {image, "images/pause"} if image else set()
    if step.id == KUBELET:
        requirements.add(user_data_protection.STEP_ID)
    if step.id in AFTER_DESCRIPTION:
        requirements.add(cluster_description.STEP_ID)
    return frozenset({"trees/"} if needs_directories else ()) | frozenset(requirements & step_ids)
