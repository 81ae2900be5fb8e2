"""`kubeboot plan`: what `up` would do on each machine, without doing it."""

from __future__ import annotations

import dataclasses
import threading
import time
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from kubeboot.actions.state import advice
from kubeboot.actions.state.revival import NOT_COMPARED
from kubeboot.config.node import Role
from kubeboot.engine.events import Emit, HostFinished, Notice, StepFinished
from kubeboot.engine.step import CLUSTER
from kubeboot.fleet.access import connect, login
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import departed, discover, members
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.ipv6 import apply as add_ipv6
from kubeboot.fleet.ipv6 import begin as ipv6
from kubeboot.fleet.network_switch import apply as network_switch
from kubeboot.fleet.options import FleetOptions, FleetResult
from kubeboot.fleet.runs import execute, machine_changes, stored_inventory, workers
from kubeboot.fleet.runs.execute import Preview, TaskRunner
from kubeboot.fleet.runs.purpose import PLAN
from kubeboot.fleet.runs.request import check_request
from kubeboot.fleet.runs.results import report_steps, run_finished, run_started
from kubeboot.fleet.runs.run import FleetRun, Revival
from kubeboot.fleet.runs.start import examine, start_revival, start_run
from kubeboot.fleet.runs.tasks import Task
from kubeboot.fleet.up import address_checks, departures, plan_departures, revival, update
from kubeboot.fleet.up.packages import RequireIp
from kubeboot.host.ssh.sessions import MAX_CONNECTIONS
from kubeboot.inventory.model import Machine
from kubeboot.kube.clients.cached import ClusterReadCache
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.steps import playbooks

_REFUSED = "`kubeboot up` would refuse this machine, because it fails preflight"


def plan(options: FleetOptions, emit: Emit, opener: login.OpenHost = login.open_host) -> FleetResult:
    """Compare every reachable machine with the description. Those that differ have the state `drift`."""
    start = time.monotonic()
    request = check_request(options, emit)
    emit(run_started("plan", request.options, request.machines))
    with connect.Connector(emit, opener, RequireIp(request.options, emit, dry_run=True)) as connector:
        connector.reserve(request.machines)
        connector.connect_early(
            machine for machine in request.machines if machine.role not in connect.DISCOVERY_ROLES
        )
        runner = TaskRunner(emit, threading.Event())
        examined = examine(request, connector, runner, PLAN)
        begin = start_revival if examined.is_down and not examined.refusal else start_run
        run = begin(examined, dry_run=True)
        listed = _ListedSteps()
        if run.revival is None or not _report_revival(run, run.revival):
            run.discover_etcd()
            address_checks.check(run)
            run.report_left_out()
            if run.cluster is None:
                _report_all(run, _new_cluster_tasks(run), (), listed)
            else:
                _report_update(run, run.cluster, listed)
        stored = _report_last_task(run, run.cluster, listed) if run.cluster else ()
    total = FleetResult((*run.final_results(), *stored), time.monotonic() - start)
    emit(run_finished(total))
    return total


class _ListedSteps:
    """Lists a cluster step only with the first task that has it, because the others would find it done."""

    def __init__(self) -> None:
        self._seen: set[tuple[str, str, str]] = set()

    def without_repeats(self, preview: Preview) -> Preview:
        """Return the preview without the cluster steps that were already listed with the same result."""
        shared = {
            step: (step.step, step.state, step.summary) for step in preview.steps if step.host == CLUSTER
        }
        steps = tuple(step for step in preview.steps if shared.get(step) not in self._seen)
        self._seen.update(shared.values())
        return dataclasses.replace(preview, steps=steps)


def _report_revival(run: FleetRun, found: Revival) -> bool:
    """Show how `up` would bring back the API. Return False if it responds, and only lacks the settings."""
    with ClusterReadCache() as answers:
        previews = [execute.preview(task, answers) for task in revival.plan_tasks(run, found).values()]
    if run.results.is_good(run.lead.name) and all(preview.clean for preview in previews):
        discover.require_no_settings(run.lead)
        return False
    if run.verdict.doubts:
        run.runner.emit(
            Notice("warning", f"`kubeboot up` would ask first, because {advice.risk(run.verdict)}")
        )
    run.runner.emit(Notice("warning", NOT_COMPARED.format("up")))
    for preview in previews:
        _report(run, preview)
    return True


def _report_update(run: FleetRun, cluster: Cluster, listed: _ListedSteps) -> None:
    removed = update.removed_machines(run)
    update.warn_of_storage(run, cluster, removed)
    demoted = departed.find_demoted(cluster, run.pending, run.connector)
    run.pending = tuple(machine for machine in run.pending if machine not in demoted)
    with departures.connecting(run, cluster, removed, demoted) as leaving:
        departures.require_clients(run, cluster, leaving)
        departures.move_endpoint(run, cluster, leaving)
        if departures.replaces_load_balancer(leaving):
            ignored = run.factory.ignored | {"endpointunreachable"}
            run.factory = dataclasses.replace(run.factory, ignored=ignored)
        if ipv6.is_wanted(run):
            tasks = add_ipv6.preview(run)
        elif network_switch.is_wanted(run):
            tasks = network_switch.preview(run)
        else:
            tasks = run.plan_machines(cluster, run.plan_etcd_machines(cluster), removed)
        _report_all(run, update.expecting_new_members(tasks), (*removed, *demoted), listed)
        clients = departures.Clients(run, cluster, leaving)
        run.removal_results = tuple(plan_departures.report(clients, each) for each in leaving)


def _report_all(
    run: FleetRun, tasks: Mapping[str, Task], leaving: Iterable[Machine], listed: _ListedSteps
) -> None:
    for preview in _previews(run, tasks, leaving):
        _report(run, listed.without_repeats(preview))


def _new_cluster_tasks(run: FleetRun) -> dict[str, Task]:
    """Return the tasks for a new cluster. Control planes get the future addresses of the etcd machines."""
    etcd = run.etcd
    members = {name: m for name, m in run.selected.items() if etcd and m.role == "etcd"}
    tasks: dict[str, Task] = {}
    if etcd is not None:
        first = etcd.first.name
        tasks = run.results.on_each(
            members,
            lambda m: (
                run.factory.set_up_etcd(m, etcd)
                if etcd.invitation or m.name == first
                else run.factory.prepare(m)
            ),
        )
        joining = [task.node.address for task in tasks.values() if task.node and not task.is_member]
        run.factory = run.factory.with_etcd_members(etcd, run.factory.spec, joining)
    etcd_is_later = etcd is not None and etcd.invitation is None
    given = etcd.client_files if etcd else {}
    others = {name: machine for name, machine in run.selected.items() if name not in members}

    def make(machine: ConnectedMachine) -> Task:
        return (
            dataclasses.replace(run.factory.create_cluster(machine, given), etcd_is_later=etcd_is_later)
            if machine.name == run.lead.name
            else run.factory.prepare(machine)
        )

    return {**tasks, **run.results.on_each(others, make)}


def _previews(run: FleetRun, tasks: Mapping[str, Task], leaving: Iterable[Machine]) -> Iterable[Preview]:
    """Return the previews of all machines in order. Machines that connect late do not delay the others.

    A machine may have the address of another that is `leaving`.
    """
    cluster = _without_nodes(
        run.cluster, {peer.name for machine in leaving for peer in _nodes_of(run, machine)}
    )
    machines = {m.name: m for m in run.machines if m.name in tasks or m in run.pending}
    for task in tasks.values():
        if not task.is_member:
            run.arrivals.add(task)

    def examine(machine: Machine) -> Preview:
        task = tasks.get(machine.name) or make_task(run.connector.connect(machine))
        return machine_changes.examine(run, task, answers, cluster)

    def make_task(reached: ConnectedMachine) -> Task:
        return run.join_task(reached, run.cluster) if run.cluster else workers.preparation_task(run, reached)

    with ClusterReadCache() as answers:
        previews = run.results.on_each(machines, examine, MAX_CONNECTIONS)
    return previews.values()


def _without_nodes(cluster: Cluster | None, names: set[str]) -> Cluster | None:
    if cluster is None:
        return None
    peers = tuple(peer for peer in cluster.surroundings.peers if peer.name not in names)
    return dataclasses.replace(cluster, surroundings=dataclasses.replace(cluster.surroundings, peers=peers))


def _nodes_of(run: FleetRun, machine: Machine) -> Iterator[NodeInfo]:
    """Yield the Nodes with the machine's name or address."""
    for peer in run.cluster.surroundings.peers if run.cluster else ():
        if peer.name == members.recorded_name(machine) or machine.address in peer.addresses:
            yield peer


def _report(run: FleetRun, preview: Preview) -> None:
    """Emit a machine's steps, and those that follow once there is a cluster to join."""
    later = (
        tuple(_later_steps(preview.task, run.factory.hooks.playbooks))
        if _is_preparation(preview.task)
        else ()
    )
    result = report_steps(preview.task.name, (*preview.steps, *later), run.runner.emit)
    for decision in preview.decisions:
        run.runner.emit(decision)
    if not result.changed:
        result = dataclasses.replace(result, state="ok")
    if (error := preview.refusal) is not None:
        run.runner.emit(Notice("warning", f"{_REFUSED}; {error.hint}", result.host))
        result = dataclasses.replace(result, message=_REFUSED, hint=error.hint, reason=error.reason)
    run.results.add(result)


def _is_preparation(task: Task) -> bool:
    """Return whether the task only prepares the machine for joining."""
    return (
        task.node is not None
        and not task.is_member
        and task.access.api is None
        and task.plan.command == "join"
    )


def _later_steps(task: Task, paths: Mapping[str, Path]) -> Iterator[StepFinished]:
    role = task.node.role if task.node else "worker"
    yield StepFinished("join", task.name, f"Join as {_ROLES[role]}", "later", 0.0, 0.0)
    if "after_host" in paths:
        title = playbooks.describe_hook(paths["after_host"].name, "after_host")
        yield StepFinished("hook/after_host", task.name, title, "later", 0.0, 0.0)


_ROLES: Mapping[Role, str] = {
    "control_plane": "a control plane",
    "worker": "a worker",
    "etcd": "an etcd member",
    "load_balancer": "a load balancer",
}


def _report_last_task(run: FleetRun, cluster: Cluster, listed: _ListedSteps) -> tuple[HostFinished, ...]:
    """Return an outcome for `@cluster` if the stored inventory or the placement of CoreDNS would change."""
    preview = listed.without_repeats(stored_inventory.preview_inventory(run, cluster))
    if run.options.limit or preview.clean:
        return ()
    for step in preview.steps:
        run.runner.emit(step)
    return (HostFinished(CLUSTER, "drift", changed=1),)
