"""Preflight on the machines of a run, and the installation of the packages that it finds missing."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping

from kubeboot.cluster.setup import packages, preflight
from kubeboot.engine.events import INSTALLING_PACKAGES, PREFLIGHT, HostFinished, HostStage
from kubeboot.fleet.discovery import owners_parts
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.runs.new_machines import check_new_machines, with_joining_nodes
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.tasks import Task
from kubeboot.preflight import checks
from kubeboot.preflight.declared_files import NO_SOURCE
from kubeboot.preflight.joining import find_mixed_networks
from kubeboot.preflight.model import Finding


def run_preflight(run: FleetRun, tasks: Mapping[str, Task], cluster: Cluster | None) -> None:
    """Run preflight on all machines at once, before anything is written."""
    for task in tasks.values():
        run.arrivals.add(task)
    run.results.on_each(tasks, lambda task: check_machine(run, task, cluster))


def check_machine(run: FleetRun, task: Task, cluster: Cluster | None) -> None:
    """Run preflight on one machine, and raise PreflightFailed for its errors.

    A missing package is not an error if the run may install it, and `install_packages` must follow.
    """
    findings = _find_problems(run, task, cluster)
    _offer_packages(run, task, cluster, findings)
    if run.installs_packages and task.node is not None:
        context, ignored = run.factory.preflight_context(task, task.node, cluster), run.factory.ignored
        installation = packages.plan_installation(context, findings, ignored)
        step, findings = installation.step, installation.remaining
        if "preflight" in run.factory.skip:
            step = preflight.find_missing_packages(context, ignored)
        if step is not None and not installation.is_blocked and not task.is_member:
            run.installations[task.name] = (step, cluster)
            return
    preflight.raise_for_findings(findings, run.runner.emit, emit_errors=True)


def _offer_packages(
    run: FleetRun, task: Task, cluster: Cluster | None, findings: tuple[Finding, ...]
) -> None:
    if (offer := run.options.offer_packages) and task.node is not None:
        context = run.factory.preflight_context(task, task.node, cluster)
        if packages.plan_installation(context, findings, run.factory.ignored).is_accepted(offer):
            run.installs_packages = True


def install_packages(run: FleetRun, task: Task) -> None:
    """Install what a new machine lacks, and check it again with these tools."""
    if task.name not in run.installations:
        return
    step, cluster = run.installations.pop(task.name)
    runner, host = run.runner, task.machine.host
    runner.emit(HostStage(task.name, INSTALLING_PACKAGES))
    with runner.turn(task.machine):
        done = packages.install(step, host, runner.emit, runner.stop)
    run.results.add(HostFinished(task.name, "changed", done.ok, done.changed, done.seconds), last=False)
    task = dataclasses.replace(task, machine=dataclasses.replace(task.machine, facts=host.facts()))
    findings = _find_problems(run, task, cluster)
    preflight.raise_for_findings(findings, runner.emit, emit_errors=True, installed=True)


def install_all_packages(run: FleetRun, tasks: Mapping[str, Task]) -> None:
    """Call `install_packages` on all of these machines in parallel, except those that have failed."""
    pending = {name: task for name, task in tasks.items() if name in run.installations}
    run.results.on_each(run.results.without_failed(pending), lambda task: install_packages(run, task))


def with_missing_packages(run: FleetRun, task: Task) -> Task:
    """Return the task with a first step that installs missing packages, if the run may do so."""
    if not run.installs_packages or task.node is None:
        return task
    context = run.factory.preflight_context(task, task.node, run.cluster)
    step = preflight.find_missing_packages(context, run.factory.ignored)
    return dataclasses.replace(task, plan=packages.with_installation(task.plan, step))


def _find_problems(run: FleetRun, task: Task, cluster: Cluster | None) -> tuple[Finding, ...]:
    run.runner.emit(HostStage(task.name, PREFLIGHT))
    earlier = () if task.is_member else run.arrivals.add(task)
    with task.machine.keep_connected():
        findings = run.factory.run_preflight(task, cluster and with_joining_nodes(cluster, earlier))
    # Only `up` needs the sources of files, and its `missing_files` checks them for all machines at once.
    findings = tuple(each for each in findings if each.name != NO_SOURCE)
    if "preflight" not in run.factory.skip:
        findings += check_new_machines(task, earlier, run.factory.ignored)
        findings += _find_missing_proxy(run, task, cluster)
        if cluster is None and task.node is not None:
            planes = (other.node.address for other in earlier if other.node and other.is_control_plane)
            findings += tuple(find_mixed_networks(task.node, task.machine.host, planes))
    return findings


def _find_missing_proxy(run: FleetRun, task: Task, cluster: Cluster | None) -> tuple[Finding, ...]:
    if cluster is None or task.is_member or task.machine.role != "worker":
        return ()
    return tuple(
        checks.with_level(dataclasses.replace(each, level="error", host=task.name), run.factory.ignored)
        for each in owners_parts.find_local_proxy(cluster.api, run.factory.spec)
    )
