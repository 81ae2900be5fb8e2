"""Finds out what a run would change on each machine, and whether preflight allows it."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping

from kubeboot.base import errors, retries
from kubeboot.cluster.setup import preflight
from kubeboot.components.load_balancer import haproxy
from kubeboot.components.node import drain, unmanaged_pods
from kubeboot.engine.events import CHECKING, HostFinished, HostStage
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.runs import execute, machine_preflight, moves
from kubeboot.fleet.runs.new_machines import find_duplicates
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.tasks import Task
from kubeboot.host.ssh.sessions import MAX_CONNECTIONS
from kubeboot.kube.clients.cached import ClusterReadCache
from kubeboot.preflight.model import ClusterToJoin


def find_changes(
    run: FleetRun, members: Mapping[str, Task], answers: ClusterReadCache, cluster: Cluster
) -> dict[str, Task]:
    """Return the tasks that would change something, and mark the other machines as finished."""
    changes = run.results.on_each(
        members, lambda task: find_change(run, task, answers, cluster), MAX_CONNECTIONS
    )
    return {name: task for name, task in changes.items() if task is not None}


def find_change(run: FleetRun, task: Task, answers: ClusterReadCache, cluster: Cluster) -> Task | None:
    """Return the task if it would change something, or else mark the machine as finished."""
    preview = examine(run, task, answers, cluster)
    if preview.refusal is not None:
        raise preview.refusal
    if not preview.clean:
        return preview.change
    for decision in preview.decisions:
        run.runner.emit(decision)
    run.results.add(HostFinished(task.name, "ok", ok=len(preview.steps)))
    return None


def examine(run: FleetRun, task: Task, answers: ClusterReadCache, cluster: Cluster | None) -> execute.Preview:
    """Return what the task would change, and whether preflight allows it.

    Raises if the machine is a clone of a Node's machine, or if another machine has its address, because
    the plan would then be wrong.
    """
    run.runner.emit(HostStage(task.name, CHECKING))
    _check_identity(run, task, cluster)
    if cluster is not None:
        plan = haproxy.with_all_servers(task.plan, cluster.surroundings.peers)
        task = dataclasses.replace(task, plan=plan)
    with task.machine.keep_connected():
        has_packages = run.installs_packages
        preview = _preview(machine_preflight.with_missing_packages(run, task), answers)
        if task.former_addresses:
            moves.require_no_conflict(preview.steps)
        elif not preview.clean:
            try:
                machine_preflight.check_machine(run, task, cluster)
                if cluster is not None and preview.needs_drain and not task.is_down:
                    _check_drain(run, task, cluster)
            except errors.PreflightFailed as error:
                return dataclasses.replace(preview, refusal=error)
            if run.installs_packages and not has_packages:
                preview = _preview(machine_preflight.with_missing_packages(run, task), answers)
    return preview


def _check_drain(run: FleetRun, task: Task, cluster: Cluster) -> None:
    pods = drain.evictable(cluster.api, task.on) if drain.kubelet_reports(cluster.api, task.on) else ()
    unmanaged_pods.require_none(task.on, pods, run.factory.ignored)


def _preview(task: Task, answers: ClusterReadCache) -> execute.Preview:
    """The checks of a server that is down do not wait for it."""
    if not task.is_down:
        return execute.preview(task, answers)
    with retries.only_once(), ClusterReadCache(repeats=False) as own:
        return execute.preview(task, own)


def _check_identity(run: FleetRun, task: Task, cluster: Cluster | None) -> None:
    if cluster is not None and task.former_addresses:
        moves.require_original(task, cluster)
        known = moves.after_move(task, cluster, run.options.inventory, run.connector)
        machine_preflight.check_machine(run, task, known)
    elif cluster is not None and not task.is_member:
        findings = find_duplicates(task, ClusterToJoin(cluster.surroundings.peers), run.factory.ignored)
        preflight.raise_for_findings(findings, run.runner.emit, emit_errors=True)
