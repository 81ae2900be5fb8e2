"""Checks of the pods that an upgrade moves: what would keep them where they are, and what they would lose."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence

from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.objects.selectors import selects_labels
from kubeboot.preflight.model import Finding
from kubeboot.preflight.upgrade_context import PodState, UpgradeContext


def budgets(context: UpgradeContext) -> Iterator[Finding]:
    """PodDisruptionBudgets as the API server applies them to an eviction."""
    by_namespace: dict[str, list[PodState]] = defaultdict(list)
    for pod in context.moving:
        if pod.has_budget:
            by_namespace[pod.namespace].append(pod)
    protected: list[tuple[Object, PodState]] = []
    for budget in context.api.list("policy/v1", "PodDisruptionBudget") if by_namespace else ():
        pods = by_namespace.get(budget["metadata"]["namespace"], ())
        selector = budget["spec"].get("selector")
        protected += [(budget, pod) for pod in pods if selects_labels(selector, pod.labels)]
    names: dict[str, list[str]] = defaultdict(list)
    for budget, pod in protected:
        names[pod.full_name].append(budget["metadata"]["name"])
    blocked: dict[str, tuple[Object, list[PodState]]] = {}
    for budget, pod in protected:  # of several budgets for a pod, Kubernetes keeps the numbers of one
        if len(names[pod.full_name]) == 1 and not _lets_go(budget, pod):
            meta = budget["metadata"]
            blocked.setdefault(f"{meta['namespace']}/{meta['name']}", (budget, []))[1].append(pod)
    yield from (_blocked(budget, pods) for budget, pods in blocked.values())
    if doubled := {name: several for name, several in names.items() if len(several) > 1}:
        found = (f"{name} ({' and '.join(several)})" for name, several in doubled.items())
        yield Finding(
            "SeveralBudgets",
            "Kubernetes evicts no pod that has more than one PodDisruptionBudget, whatever they allow:"
            f" {shortened(found)}",
            "delete all but one of them, or change their selectors",
        )


def _lets_go(budget: Object, pod: PodState) -> bool:
    """As `pods/eviction` decides it (registry/core/pod/storage/eviction.go)."""
    status = budget.get("status") or {}
    if not pod.is_ready:
        if budget["spec"].get("unhealthyPodEvictionPolicy") == "AlwaysAllow":
            return True
        if status.get("currentHealthy", 0) >= status.get("desiredHealthy", 0) > 0:
            return True
    return int(status.get("disruptionsAllowed", 0)) > 0


def _blocked(budget: Object, pods: Sequence[PodState]) -> Finding:
    meta, status = budget["metadata"], budget.get("status") or {}
    healthy, desired, expected = (
        int(status.get(name, 0)) for name in ("currentHealthy", "desiredHealthy", "expectedPods")
    )
    failed = next((c for c in status.get("conditions") or () if c.get("reason") == "SyncFailed"), None)
    if failed:
        why, fix = f"it has no effect yet: {failed.get('message')}", "correct it, or delete it"
    elif not expected:
        why, fix = "it has not counted them yet", "run the same command again in a minute"
    elif desired >= expected:
        why = f"it needs all {expected} to be healthy"
        fix = "add a replica, or let one go with `maxUnavailable: 1`"
    else:
        why = f"{healthy} of {desired} needed are healthy"
        fix = f"`kubectl -n {meta['namespace']} get pods` shows which are not: bring them back"
    return Finding(
        "BlockedBudget",
        f"PodDisruptionBudget {meta['namespace']}/{meta['name']} allows no pod to move ({why}):"
        f" {_names(pods)} would block the upgrade",
        fix,
    )


def _names(pods: Sequence[PodState]) -> str:
    return shortened(pod.full_name for pod in pods)


def staying_pods(context: UpgradeContext) -> Iterator[Finding]:
    """Nodes whose pods nobody can take: an eviction would end them all at once."""
    if context.staying:
        yield Finding(
            "PodsStay",
            f"no other Node can take the pods of {shortened(sorted(context.staying))}: they run on while the"
            " kubelet gets another minor version, which Kubernetes does not support",
            "add a Node that can take them, or stop them before the upgrade", "warning",
        )  # fmt: skip


def unmanaged_pods(context: UpgradeContext) -> Iterator[Finding]:
    """Pods that nobody creates again."""
    if pods := [pod for pod in context.moving if not pod.is_owned]:
        yield Finding(
            "UnmanagedPods", f"nothing starts these pods again after they are moved: {_names(pods)}",
            "delete them, or let a Deployment own them",
        )  # fmt: skip


def slow_pods(context: UpgradeContext) -> Iterator[Finding]:
    """Pods whose time to end is longer than that for budgets."""
    if pods := [pod for pod in context.moving if pod.grace > context.drain_seconds]:
        yield Finding(
            "SlowPods",
            f"the upgrade may wait {max(pod.grace for pod in pods)} s for these pods to end: {_names(pods)}",
            "plan for that time, or shorten their terminationGracePeriodSeconds", "warning",
        )  # fmt: skip


def local_data(context: UpgradeContext) -> Iterator[Finding]:
    """Pods with emptyDir volumes."""
    if pods := [pod for pod in context.moving if pod.has_local_data]:
        yield Finding(
            "LocalData", f"these pods lose what is in their emptyDir volumes: {_names(pods)}",
            "save what you need", "warning",
        )  # fmt: skip


def single_backends(context: UpgradeContext) -> Iterator[Finding]:
    """Services that are away while their only pod moves."""
    if not context.drained:
        return
    single = sorted(n for n, count in context.backends.items() if count == 1 and n != "default/kubernetes")
    if single:
        yield Finding(
            "SingleReplica", f"Services with one ready pod are away while it moves: {shortened(single)}",
            "give them two replicas on different Nodes, and a preStop pause", "warning",
        )  # fmt: skip


CHECKS = (budgets, staying_pods, unmanaged_pods, slow_pods, local_data, single_backends)
