"""`kubeboot reset` on this machine."""

from __future__ import annotations

import contextlib
import functools

from kubeboot.base import errors, retries, unknown, waiting
from kubeboot.base.quoting import arg
from kubeboot.cluster.machine import affiliation, cluster_access, own_cluster
from kubeboot.cluster.machine.run_plan import dry_run, run_and_report
from kubeboot.cluster.options import ResetOptions, ResetResult
from kubeboot.cluster.setup import existing_settings
from kubeboot.components.cluster import cluster_description, drill_machine, foreign_cluster
from kubeboot.components.etcd import etcd_machine, saved_snapshots
from kubeboot.components.kubelet import kubeconfig as kubelet_kubeconfig
from kubeboot.components.load_balancer import haproxy, haproxy_machine
from kubeboot.components.network import other_pod_network
from kubeboot.components.node import pod_mounts
from kubeboot.components.other_software import scope as reset_scope
from kubeboot.engine.events import Emit, Notice
from kubeboot.engine.step import CLUSTER
from kubeboot.host.api import HostView
from kubeboot.host.local import LocalHost, LocalView
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.objects import cluster
from kubeboot.operations.remove.leave_cluster import LeavePlan, node_name, plan_leaving
from kubeboot.pki import addresses, kubeconfig
from kubeboot.plans import leave


def reset(options: ResetOptions, emit: Emit) -> ResetResult:
    """Remove kubeboot and its changes from this machine; a second reset changes nothing.

    A control plane leaves etcd first. If etcd would lose quorum, nothing is changed unless `force` is set.
    With `force`, a cluster that does not respond gets only the short retry period.
    """
    with retries.as_brief_command() if options.force else contextlib.nullcontext():
        return _reset(options, emit)


def _reset(options: ResetOptions, emit: Emit) -> ResetResult:
    host = LocalView()
    if foreign := foreign_cluster.find(host):
        emit(Notice("info", f"this machine is {foreign}, not kubeboot: nothing was changed"))
        return ResetResult(0, 0, 0.0)
    scope = reset_scope.read(host)
    undo_list = scope.undo_list
    leaving = _leave(host, emit, options.force) if undo_list else LeavePlan()
    may_refuse = options.precedes_question or not (options.force or options.dry_run)
    if may_refuse and (obstacle := leaving.obstacle):
        raise errors.KubebootError(
            obstacle.message, hint=obstacle.hint, reason=obstacle.reason, host=CLUSTER, step=leave.ETCD
        )
    if leaving.remark:
        emit(Notice("warning", leaving.remark))
    if remaining := saved_snapshots.describe_remaining(host, undo_list):
        emit(Notice("info", remaining))
    for kept in scope.kept:
        emit(Notice("info", kept))
    plan = leave.plan_reset(
        host.name,
        scope,
        leave.has_kubeboot_files(host),
        leaving.steps if options.force else leave.with_volume_check(leaving.steps, options.ignore_preflight),
        options.force,
        force_unmount=options.force_unmount,
        has_volumes=pod_mounts.has_writable_volumes(host),
    )
    if options.dry_run:
        dry_run(plan, host.name, host, NoApi(), emit, cluster=leaving.access)
        return ResetResult(0, 0, 0.0)
    if host.facts().uid != 0:
        raise errors.PreflightFailed("reset needs root", hint="run `sudo kubeboot reset`")
    if host.stat(kubelet_kubeconfig.PATH) and not own_cluster.is_control_plane(host):
        # a worker's kubelet is not authorised to delete its own Node
        command = f"`kubeboot node remove {arg(node_name(host))}`"
        text = f"the Node object remains in the cluster; to delete it, run {command} on a control plane"
        emit(Notice("info", text))
    target = LocalHost(host.name)
    outcome = run_and_report(plan, target, NoApi(), emit, cluster=leaving.access)
    for failure in outcome.failures:
        is_guard = failure.step in leave.RESET_GUARDS and not options.force
        if is_guard or failure.reason == pod_mounts.REASON:
            raise failure
    if undo_list and (left := other_pod_network.describe_leftovers(host)):
        emit(Notice("info", left))
    if outcome.interrupted:
        outcome.raise_for_failure()
    problems = tuple(failure.message for failure in outcome.failures)
    return ResetResult(outcome.changed, outcome.ok, outcome.seconds, problems, scope.kept)


def describe_cluster() -> str:
    """Return this machine's cluster for the confirmation. Damaged or unreadable files are no obstacle."""
    host = LocalView()
    for describe in (_described_by_role, _described_by_settings, _described_by_kubeconfig):
        with contextlib.suppress(ValueError), waiting.probing():
            description = unknown.attempt(functools.partial(describe, host))
            if not isinstance(description, unknown.Unknown) and description:
                return description
    return "its cluster"


def _described_by_role(host: HostView) -> str:
    if drill_machine.is_drill(host):
        return "its restore drill"
    peers = etcd_machine.initial_peers(host) if host.stat(etcd_machine.DESCRIPTION) else ()
    return f"its etcd cluster ({', '.join(peers)})" if peers else ""


def _described_by_settings(host: HostView) -> str:
    server = existing_settings.local_api_server(host)
    api = cluster_access.lazy_api(host, (kubelet_kubeconfig.PATH,), server)
    is_ready = host.stat(kubelet_kubeconfig.PATH) and api.readiness_problem() is None
    spec = cluster.cluster_spec(api) if is_ready else cluster_description.read_description(host)
    return affiliation.describe(spec) if spec else ""


def _described_by_kubeconfig(host: HostView) -> str:
    data = host.read(kubelet_kubeconfig.PATH) or host.read(haproxy_machine.KUBECONFIG)
    config = kubeconfig.decode(data or b"")
    servers = ", ".join(addresses.join(*server) for server in haproxy.read_api_servers(host))
    return f"cluster {config.cluster} ({servers or config.server.removeprefix('https://')})"


def _leave(host: HostView, emit: Emit, force: bool) -> LeavePlan:
    """Plan leaving the cluster. With `force`, an error such as a damaged key is only a warning."""
    leaving = unknown.attempt(lambda: plan_leaving(host, force=force))
    if not isinstance(leaving, unknown.Unknown):
        return leaving
    # An interrupted reset has left the cluster and stopped the kubelet before it deletes any key.
    is_stopped = host.unit("kubelet.service").active != "active"
    if not force and not (is_stopped and leaving.error.reason == own_cluster.NO_CREDENTIALS):
        raise leaving.error
    command = f"`kubeboot node remove {arg(node_name(host))}`"
    emit(
        Notice(
            "warning", f"{leaving.why}: the cluster is not updated; run {command} on another control plane"
        )
    )
    return LeavePlan()
