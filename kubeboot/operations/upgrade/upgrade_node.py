"""`kubeboot upgrade node`: upgrades a manually joined machine to the version of its cluster."""

from __future__ import annotations

import dataclasses
import functools

from kubeboot.base import errors
from kubeboot.base.paths import ADMIN_CONF
from kubeboot.cluster.machine import artifact_source, cluster_access, membership, unfinished_repair
from kubeboot.cluster.machine.run_plan import dry_run, run_plan, without_frame
from kubeboot.cluster.options import NO_WAIT, WorkloadOptions
from kubeboot.cluster.pod_traffic.check import TrafficCheck
from kubeboot.cluster.setup import existing_settings
from kubeboot.cluster.workloads import own_checks, own_drain
from kubeboot.components.kubelet.kubeconfig import PATH
from kubeboot.components.network import providers
from kubeboot.components.upgrade import upgrade_steps
from kubeboot.config import versions
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit, Notice
from kubeboot.engine.plan import Plan
from kubeboot.host.local import LocalHost, LocalView
from kubeboot.kube.clients import client
from kubeboot.kube.clients.client import Client
from kubeboot.kube.objects import cluster as kube_cluster
from kubeboot.kube.objects.cluster import ClusterFacts
from kubeboot.kube.records import unfinished_changes
from kubeboot.kube.records.upgrade_record import Upgrade
from kubeboot.pki import addresses
from kubeboot.plans import join as join_plan
from kubeboot.plans import settings
from kubeboot.plans import upgrade as plans

_CANNOT_WAIT = (
    "a worker may not read the cluster's workloads, so this command cannot wait for them to recover; check "
    "`kubectl get pods -A` before the next machine, or use `kubeboot upgrade apply` with an inventory"
)


@dataclasses.dataclass(frozen=True)
class NodeUpgradeResult:
    """The Node and its version, and how many steps changed something."""

    node: str
    version: str
    changed: int
    ok: int


def control_plane_version() -> str | None:
    """Return the version that this control plane should run; None if this is not a control plane."""
    host = LocalView()
    member = membership.find(host) if host.facts().uid == 0 else None
    if member is None or member.role != "control_plane":
        return None
    unfinished_repair.require_none(host)
    api = cluster_access.lazy_api(host, (ADMIN_CONF,), existing_settings.local_api_server(host))
    record = Upgrade.read(api)
    if record is not None and not record.finished:
        return record.target
    return kube_cluster.cluster_spec(api).kubernetes_version


def upgrade_worker(
    spec: ClusterSpec,
    emit: Emit,
    *,
    drain_seconds: float | None,
    workloads: WorkloadOptions = NO_WAIT,
    ignored: frozenset[str] = frozenset(),
    dry: bool = False,
) -> NodeUpgradeResult:
    """Upgrade this worker with the kubelet's credentials. It is not drained if `drain_seconds` is None."""
    host = LocalView()
    api, cluster = _read_cluster(host)
    unfinished_changes.require_allowed("upgrade node", cluster.changes)
    version = _require_version(host, cluster)
    node, plan = _plan(spec, host, cluster, version, emit, dry=dry)
    drain, uncordon = None, plans.plan_uncordon(node.name, node.name, version)
    running = host.kubelet_version() or kube_cluster.kubelet_version(api.get("v1", "Node", node.name) or {})
    if drain_seconds is not None and versions.is_other_minor(running, version):
        own_drain.require_allowed(api, node.name, ignored, waits=workloads.waits)
        drain = plans.plan_drain(node.name, node.name, drain_seconds, ignored=ignored)
    if workloads.waits and running != version:
        emit(Notice("warning", _CANNOT_WAIT))
    if running != version or workloads.health_check:
        checks = own_checks.create(cluster.spec, spec, node, host, api, workloads, emit)
        checks.require({node.name: node.name}, dry=dry)
    if dry:
        steps = (*drain.steps, *plan.steps) if drain else (*plan.steps, *uncordon.steps)
        dry_run(dataclasses.replace(plan, steps=steps), node.name, host, api, emit)
        if drain:
            emit(Notice("info", f"{node.name} is drained first, and uncordoned once it runs {version}"))
        return NodeUpgradeResult(node.name, version, 0, 0)
    target = LocalHost(node.name)
    run = functools.partial(run_plan, host=target, api=api, emit=emit)
    if drain:
        if host.kubelet_version():
            run(plans.plan_reconnection(plan, node.name, running), emit=without_frame(emit))
        try:
            run(drain)
        except errors.KubebootError:
            run(uncordon)
            raise
    outcome = run(plan)
    if drain or outcome.ok:
        run(uncordon)
    if others := upgrade_steps.describe_other_pods(api, node.name):
        emit(Notice("warning", f"kubeboot did not wait for these user-managed pods to be Ready: {others}"))
    TrafficCheck(cluster.spec, api, emit, kubelet=api).require(node.name, target)
    return NodeUpgradeResult(node.name, version, outcome.changed, outcome.ok)


def _read_cluster(host: LocalView) -> tuple[Client, ClusterFacts]:
    """Read the cluster with this worker's kubelet credentials. Raise PreflightFailed on other machines."""
    member = membership.find(host) if host.facts().uid == 0 else None
    kubeconfig = host.read(PATH)
    if member is None or member.role != "worker" or kubeconfig is None:
        raise errors.PreflightFailed(
            "this machine is not a Node of a cluster, or the command is not running as root",
            hint="run it with sudo on a control plane or a worker; `kubeboot upgrade apply --config FILE`"
            " upgrades load balancers and etcd machines",
            reason="KB_MEMBER",
        )
    api = client.from_kubeconfig(kubeconfig, read=host.read)
    return api, kube_cluster.read_facts(api, member.authority)


def _require_version(host: LocalView, cluster: ClusterFacts) -> str:
    """Return the version to install. Raise Occupied (KB_UPGRADE) while an API server is older than that."""
    record = cluster.upgrade
    if record is None or record.finished:
        return cluster.spec.kubernetes_version
    target, data = record.destination, host.read(PATH) or b""
    for address, port in cluster.control_planes:
        server = addresses.url(address, port)
        running = client.from_kubeconfig(data, read=host.read, server=server).version()
        kubelet, api_server = versions.parse(target), versions.parse(running)
        if kubelet and api_server and versions.kubelet_skew(api_server, kubelet):
            raise errors.Occupied(
                f"the API server at {address} runs {running}, and a kubelet must not be newer than it",
                hint="upgrade the control planes first: `sudo kubeboot upgrade node` on each of them",
                reason="KB_UPGRADE",
            )
    return target


def _plan(
    local_spec: ClusterSpec,
    host: LocalView,
    cluster: ClusterFacts,
    version: str,
    emit: Emit,
    *,
    dry: bool,
) -> tuple[NodeSettings, Plan]:
    facts, member = host.facts(), membership.find(host)
    spec = join_plan.cluster_spec(local_spec, cluster).model_copy(update={"kubernetes_version": version})
    address = host.route_source(cluster.control_planes[0][0]) if cluster.control_planes else None
    machine = settings.Machine(
        facts, "worker", existing_settings.read_node(host, member), address, is_running=True
    )
    spec, node = settings.resolve_machine(spec, machine)
    source = artifact_source.select(spec, facts.arch, emit, role="worker", dry=dry)
    plan = join_plan.plan_worker(spec, node, source, cluster)
    return node, plans.plan_machine(plan, node, version, agents=providers.of(spec).daemon_sets())
