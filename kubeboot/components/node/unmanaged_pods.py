"""The rule for pods without a controller: none is evicted or deleted, unless the user has allowed that."""

from __future__ import annotations

from collections.abc import Iterable

from kubeboot.base import errors
from kubeboot.components.workloads.replicas import Replica
from kubeboot.engine.step import Blocked
from kubeboot.kube.objects.names import shortened

FINDING = "UnmanagedPods"
FIX = "delete these pods, or manage them with a Deployment"


def describe(pods: Iterable[Replica]) -> str:
    """Name those of these pods that their eviction would lose, if there are any."""
    names = shortened(pod.full_name for pod in pods if pod.is_unmanaged and not pod.is_terminating)
    return names and f"no controller would recreate these pods after their eviction: {names}"


def is_waived(ignored: frozenset[str]) -> bool:
    """Return whether the value of --ignore-preflight-errors allows their loss."""
    return not ignored.isdisjoint((FINDING, FINDING.lower(), "all"))


def refusal(node: str, pods: Iterable[Replica], ignored: frozenset[str]) -> Blocked | None:
    """Return why these pods must not leave their Node, if they must not."""
    if is_waived(ignored) or not (problem := describe(pods)):
        return None
    return Blocked(
        f"{node} cannot be drained, because {problem}",
        f"{FIX}, or continue anyway with --ignore-preflight-errors={FINDING}",
        errors.PreflightFailed.reason,
    )


def require_none(node: str, pods: Iterable[Replica], ignored: frozenset[str]) -> None:
    """Raise the refusal as PreflightFailed."""
    if blocked := refusal(node, pods, ignored):
        raise errors.PreflightFailed(blocked.message, hint=blocked.hint)
