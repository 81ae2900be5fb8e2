"""The health checks of the local machine, for commands that change a member without a fleet."""

from __future__ import annotations

from kubeboot.cluster.machine.run_plan import ClusterAccess, dry_run
from kubeboot.cluster.options import RunOptions, WorkloadOptions
from kubeboot.cluster.workloads import pool_checks
from kubeboot.config.node import NodeSettings
from kubeboot.config.pools import IMPLICIT
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit, Event, StepFinished
from kubeboot.engine.plan import Plan
from kubeboot.host.api import HostView
from kubeboot.kube.clients.api import Api, ApiView

POOLS_ANNOTATION = "kubeboot.io/pools"
"""A Node's own claim, for `node remove`, which cannot ask the machine. It only ever adds health checks."""


def announce_pools(node: NodeSettings, api: Api) -> None:
    """Note the pools of a machine that no list has on its Node."""
    claim = ",".join(name for name in node.pools.names if name not in IMPLICIT) or None
    found = api.get("v1", "Node", node.name) if node.is_node and (claim or node.has_pool_record) else None
    if found and (found["metadata"].get("annotations") or {}).get(POOLS_ANNOTATION) != claim:
        api.patch_merge("v1", "Node", node.name, {"metadata": {"annotations": {POOLS_ANNOTATION: claim}}})


def create(
    spec: ClusterSpec,
    given: ClusterSpec,
    node: NodeSettings,
    host: HostView,
    api: ApiView,
    options: WorkloadOptions,
    emit: Emit,
) -> pool_checks.HealthChecks:
    """Return this machine's checks. `spec` has the cluster's settings, and `given` only the user's."""
    record = host.facts().pool_record if node.has_pool_record else ""
    own = {*node.pools.names, *pool_checks.recorded_pools(record)}
    return pool_checks.HealthChecks(api, options, emit, spec.pools, given.pools, lambda _: own)


def require_for_repeat(
    plan: Plan,
    spec: ClusterSpec,
    given: ClusterSpec,
    node: NodeSettings,
    host: HostView,
    api: ApiView,
    access: ClusterAccess | None,
    options: RunOptions,
    emit: Emit,
) -> None:
    """Run the checks if a member's repeated `init` or `join` would disrupt it."""
    checks = create(spec, given, node, host, api, WorkloadOptions(health_check=options.health_check), emit)
    if not ((options.health_check or checks.of_pools(node.name)) and host.kubelet_version()):
        return
    events: list[Event] = []
    dry_run(plan, node.name, host, api, events.append, cluster=access)
    if pool_checks.disrupts_pods(each for each in events if isinstance(each, StepFinished)):
        checks.require({node.name: node.name if node.is_node else ""}, dry=options.dry_run)
