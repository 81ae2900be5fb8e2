"""The drain of a worker that joins again while its kubelet has another minor version than the cluster."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from kubeboot.base import timeouts
from kubeboot.cluster.machine.run_plan import run_plan
from kubeboot.cluster.workloads import own_drain
from kubeboot.components.kubelet import checkpoint_change, kubeconfig, version_change
from kubeboot.components.upgrade import upgrade_steps
from kubeboot.engine.events import Emit
from kubeboot.engine.plan import Plan
from kubeboot.host.api import HostTarget
from kubeboot.kube.clients import client
from kubeboot.kube.clients.api import Api
from kubeboot.plans import upgrade as plans


@contextlib.contextmanager
def drained(
    plan: Plan, host: HostTarget, api: Api, version: str, ignored: frozenset[str], emit: Emit
) -> Iterator[Plan]:
    """Yield the join plan, after a drain if it needs one. The Node is uncordoned if the block succeeds.

    The drain uses the kubelet's credentials, because `api` has only the permissions of a bootstrap token.
    """
    name = host.name
    node = api.get("v1", "Node", name) if plan.roles[name] == "worker" else None
    running = version_change.other_minor(plan, host) if node else ""

    def as_kubelet() -> Api:
        return client.from_kubeconfig(host.read(kubeconfig.PATH) or b"", read=host.read)

    if running:
        run_plan(plans.plan_reconnection(plan, name, running), host, api, emit)
        own, seconds = as_kubelet(), timeouts.scaled(timeouts.DRAIN_SECONDS)
        own_drain.require_allowed(own, name, ignored)
        run_plan(plans.plan_drain(name, name, seconds, ignored=ignored), host, own, emit)
        plan = checkpoint_change.with_handling(version_change.permit(plan), checkpoint_change.Handling.WARNS)
    yield plan
    if running or (node and upgrade_steps.may_uncordon(node, version)):
        run_plan(plans.plan_uncordon(name, name, version), host, as_kubelet(), emit)
