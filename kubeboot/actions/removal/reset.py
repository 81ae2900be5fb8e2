"""`kubeboot reset` on this machine."""

from __future__ import annotations

from kubeboot import errors
from kubeboot.actions.machine.run_plan import dry_run, run_and_report
from kubeboot.actions.options import ResetOptions, ResetResult
from kubeboot.actions.removal.leave_cluster import LeavePlan, node_name, plan_leaving
from kubeboot.components.cluster import foreign_cluster
from kubeboot.components.etcd import snapshots
from kubeboot.components.network import other_pod_network
from kubeboot.components.other_software import scope as reset_scope
from kubeboot.engine.events import Emit, Notice
from kubeboot.host.api import HostView
from kubeboot.host.local import LocalHost, LocalView
from kubeboot.kube.clients.api import NoApi
from kubeboot.plans import leave


def reset(options: ResetOptions, emit: Emit) -> ResetResult:
    """Remove kubeboot and its changes from this machine; a second reset changes nothing.

    A control plane leaves etcd first. If etcd would lose quorum, nothing is changed unless `force` is set.
    """
    host = LocalView(timeout_scale=options.timeout_scale)
    if foreign := foreign_cluster.find(host):
        emit(Notice("info", f"this machine is {foreign}, not kubeboot: nothing was changed"))
        return ResetResult(0, 0, 0.0)
    scope = reset_scope.read(host)
    undo_list = scope.undo_list
    leaving = _leave(host, emit, options.force) if undo_list else LeavePlan()
    if leaving.remark:
        emit(Notice("warning", leaving.remark))
    if remaining := snapshots.describe_remaining(host, undo_list):
        emit(Notice("info", remaining))
    for kept in scope.kept:
        emit(Notice("info", kept))
    plan = leave.plan_reset(host.name, scope, leave.has_kubeboot_files(host), leaving.steps, options.force)
    if options.dry_run:
        dry_run(plan, host.name, host, NoApi(), emit, cluster=leaving.access)
        return ResetResult(0, 0, 0.0)
    if host.facts().uid != 0:
        raise errors.PreflightFailed("reset needs root", hint="run `sudo kubeboot reset`")
    if host.stat("/etc/kubernetes/kubelet.conf") and not host.stat("/etc/kubernetes/pki/ca.key"):
        # a worker's kubelet is not authorised to delete its own Node
        command = f"`kubeboot node remove {node_name(host)}`"
        text = f"the Node object remains in the cluster; to delete it, run {command} on a control plane"
        emit(Notice("info", text))
    target = LocalHost(host.name, options.timeout_scale)
    outcome = run_and_report(
        plan, target, NoApi(), emit, timeout_scale=options.timeout_scale, cluster=leaving.access
    )
    if undo_list and (left := other_pod_network.describe_leftovers(host)):
        emit(Notice("info", left))
    for failure in outcome.failures:
        if failure.step == leave.ETCD and not options.force:
            raise failure
    if outcome.interrupted:
        outcome.raise_for_failure()
    problems = tuple(failure.message for failure in outcome.failures)
    return ResetResult(outcome.changed, outcome.ok, outcome.seconds, problems, scope.kept)


def _leave(host: HostView, emit: Emit, force: bool) -> LeavePlan:
    """Plan leaving the cluster. With `force`, an error such as a damaged key is only a warning."""
    try:
        return plan_leaving(host)
    except errors.KubebootError as error:
        if not force:
            raise
        command = f"`kubeboot node remove {node_name(host)}`"
        text = f"{error.message}: the cluster is not updated; run {command} on another control plane"
        emit(Notice("warning", text))
        return LeavePlan()
