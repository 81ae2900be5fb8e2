"""Checks the pods that a drain evicts: what would block their eviction, and what data they would lose."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence

from kubeboot.base.quoting import arg
from kubeboot.components.node import unmanaged_pods as unmanaged
from kubeboot.components.workloads import replicas
from kubeboot.components.workloads.replicas import Replica
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects.names import full_name, shortened
from kubeboot.kube.objects.selectors import selects_labels
from kubeboot.preflight.model import Finding
from kubeboot.preflight.upgrade_context import UpgradeContext


def budgets(context: UpgradeContext) -> Iterator[Finding]:
    """Check PodDisruptionBudgets in the same way as the API server does for an eviction."""
    by_namespace: dict[str, list[Replica]] = defaultdict(list)
    for pod in context.moving:
        if not (pod.is_pending or pod.is_terminating):  # Budgets do not apply to these.
            by_namespace[pod.namespace].append(pod)
    protected: list[tuple[Object, Replica]] = []
    for budget in context.api.list("policy/v1", "PodDisruptionBudget") if by_namespace else ():
        pods = by_namespace.get(budget["metadata"]["namespace"], ())
        selector = budget["spec"].get("selector")
        protected += [(budget, pod) for pod in pods if selects_labels(selector, pod.labels)]
    names: dict[str, list[str]] = defaultdict(list)
    for budget, pod in protected:
        names[pod.full_name].append(budget["metadata"]["name"])
    blocked: dict[str, tuple[Object, list[Replica]]] = {}
    for budget, pod in protected:  # if a pod has several budgets, Kubernetes updates the status of only one
        if len(names[pod.full_name]) == 1 and not _allows_eviction(budget, pod):
            meta = budget["metadata"]
            blocked.setdefault(f"{meta['namespace']}/{meta['name']}", (budget, []))[1].append(pod)
    for budget, held in blocked.values():
        yield _operated(context, budget, held) or _blocked(budget, held)
    yield from _exhausted(context, [each for each in protected if full_name(each[0]) not in blocked])
    if doubled := {name: several for name, several in names.items() if len(several) > 1}:
        found = (f"{name} ({' and '.join(several)})" for name, several in doubled.items())
        yield Finding(
            "SeveralBudgets",
            "Kubernetes refuses to evict a pod that matches more than one PodDisruptionBudget:"
            f" {shortened(found)}",
            "delete all but one of these budgets, or change their selectors",
        )


def _exhausted(context: UpgradeContext, protected: Sequence[tuple[Object, Replica]]) -> Iterator[Finding]:
    """Find the budgets that a drain uses up halfway, because the evicted pods cannot start elsewhere."""
    evicted: Counter[tuple[str, str]] = Counter()
    for budget, pod in protected:
        if pod.is_ready and not context.places.can_move(pod):
            key = (full_name(budget), pod.node)
            if evicted[key] == (budget.get("status") or {}).get("disruptionsAllowed"):
                yield _operated(context, budget, [pod]) or Finding(
                    "BlockedBudget",
                    f"PodDisruptionBudget {full_name(budget)} would block the drain of {pod.node},"
                    " because no other Node can take its pods",
                    "add a Node that can run these pods, or pass --no-drain",
                )
            evicted[key] += 1


def _operated(context: UpgradeContext, budget: Object, pods: Sequence[Replica]) -> Finding | None:
    """Only warn of a budget that an operator manages. Many are opened once the Node is cordoned."""
    if not replicas.is_operated(context.api, pods[0], (budget,)):
        return None
    return Finding(
        "BlockedBudget",
        f"PodDisruptionBudget {full_name(budget)} holds {_names(pods)} now, so the drain will wait until"
        " their operator allows the eviction",
        f"no action is needed if that takes less than {context.drain_seconds:.0f} s; or allow more time with"
        " --drain-timeout",
        "warning",
    )


def _allows_eviction(budget: Object, pod: Replica) -> bool:
    """Return whether the budget allows the eviction, as registry/core/pod/storage/eviction.go decides."""
    status = budget.get("status") or {}
    if not pod.is_ready:
        if budget["spec"].get("unhealthyPodEvictionPolicy") == "AlwaysAllow":
            return True
        if status.get("currentHealthy", 0) >= status.get("desiredHealthy", 0) > 0:
            return True
    return int(status.get("disruptionsAllowed", 0)) > 0


def _blocked(budget: Object, pods: Sequence[Replica]) -> Finding:
    meta, status = budget["metadata"], budget.get("status") or {}
    healthy, desired, expected = (
        int(status.get(name, 0)) for name in ("currentHealthy", "desiredHealthy", "expectedPods")
    )
    failed = next((c for c in status.get("conditions") or () if c.get("reason") == "SyncFailed"), None)
    if failed:
        why, fix = f"it is not in effect yet: {failed.get('message')}", "correct or delete the budget"
    elif not expected:
        why, fix = "it has not counted its pods yet", "run the same command again in a minute"
    elif desired >= expected:
        why = f"it requires all {expected} pods to be healthy"
        fix = "add a replica, or allow one eviction with `maxUnavailable: 1`"
    else:
        why = f"{healthy} of {desired} required pods are healthy"
        fix = f"find the unhealthy pods with `kubectl -n {arg(meta['namespace'])} get pods`, and repair them"
    return Finding(
        "BlockedBudget",
        f"PodDisruptionBudget {meta['namespace']}/{meta['name']} allows no evictions ({why}):"
        f" {_names(pods)} would block the drain",
        fix,
    )


def _names(pods: Sequence[Replica]) -> str:
    return shortened(pod.full_name for pod in pods)


def staying_pods(context: UpgradeContext) -> Iterator[Finding]:
    """Check for Nodes whose pods cannot run elsewhere, so that a drain would stop all of them at once."""
    if context.staying:
        yield Finding(
            "PodsStay",
            f"no other Node can run the pods of {shortened(sorted(context.staying))}, so they keep running"
            " while the kubelet changes to another minor version, which Kubernetes does not support",
            "add a Node that can run these pods, or stop them before the upgrade", "warning",
        )  # fmt: skip


def unmanaged_pods(context: UpgradeContext) -> Iterator[Finding]:
    """Check for pods that no controller would recreate."""
    if problem := unmanaged.describe(context.moving):
        yield Finding("UnmanagedPods", problem, unmanaged.FIX)


def slow_pods(context: UpgradeContext) -> Iterator[Finding]:
    """Check for pods whose termination grace period is longer than the drain timeout."""
    if pods := [pod for pod in context.moving if pod.grace > context.drain_seconds]:
        yield Finding(
            "SlowPods",
            f"the drain may wait {max(pod.grace for pod in pods)} s for these pods to terminate: "
            f"{_names(pods)}",
            "plan for that time, or shorten their terminationGracePeriodSeconds", "warning",
        )  # fmt: skip


def local_data(context: UpgradeContext) -> Iterator[Finding]:
    """Check for pods with emptyDir volumes."""
    if pods := [pod for pod in context.moving if pod.has_local_data]:
        yield Finding(
            "LocalData", f"these pods will lose the data in their emptyDir volumes: {_names(pods)}",
            "back up any data that you need", "warning",
        )  # fmt: skip


CHECKS = (budgets, staying_pods, unmanaged_pods, slow_pods, local_data)
