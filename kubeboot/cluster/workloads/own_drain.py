"""The checks of a worker that drains itself. With the kubelet's credentials, it cannot watch workloads."""

from __future__ import annotations

from kubeboot.base import errors, unknown
from kubeboot.components.node import drain, unmanaged_pods
from kubeboot.components.workloads import record, shortfalls
from kubeboot.components.workloads.replicas import Workload
from kubeboot.kube.clients.api import ApiAccessDenied, ApiView
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.records.workload_records import COMMANDS


def require_allowed(api: ApiView, node: str, ignored: frozenset[str], *, waits: bool = True) -> None:
    """Raise if the drain would lose a pod, or take a replica of a workload that another run waits for."""
    pods = drain.evictable(api, node) if drain.kubelet_reports(api, node) else []
    unmanaged_pods.require_none(node, pods, ignored)
    serving = {each for pod in pods if pod.is_ready for each in (pod.workload, pod.controller)}
    for command in COMMANDS if serving and waits else ():
        if names := shortened(sorted(map(str, serving & _read_awaited(api, command)))):
            raise errors.KubebootError(
                f"{node} cannot be drained, because an unfinished {record.describe(command)} has disrupted "
                f"{names}, and a worker cannot see whether that has recovered",
                hint="finish that command first, or continue anyway with `sudo kubeboot upgrade node "
                "--no-workload-wait`",
                reason=shortfalls.REASON,
            )


def _read_awaited(api: ApiView, command: str) -> set[Workload]:
    """A cluster that `up` has yet to update lets no worker read the record."""
    left = unknown.attempt(lambda: record.read(api, command), ApiAccessDenied)
    return {row.workload for row in left.workloads} if isinstance(left, record.Awaited) else set()
