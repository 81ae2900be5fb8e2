"""`kubeboot plan`: what `up` would do on each machine, without doing it."""

from __future__ import annotations

import dataclasses
import threading
import time
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import get_args

from kubeboot.base import errors, read_only
from kubeboot.cluster.state import advice
from kubeboot.cluster.state.revival import NOT_COMPARED
from kubeboot.cluster.workloads import pool_checks
from kubeboot.config.node import Role
from kubeboot.config.rules import feature_gates
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit, Event, HostFinished, Notice, PredictedRefusal, StepFinished
from kubeboot.engine.step import CLUSTER
from kubeboot.fleet.access import connect, login
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import departed, discover, members
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.options import FleetOptions
from kubeboot.fleet.runs import (
    execute,
    machine_changes,
    network_change,
    staged_run,
    stored_inventory,
    workers,
)
from kubeboot.fleet.runs.disruptions import nodes_of
from kubeboot.fleet.runs.execute import Preview, TaskRunner
from kubeboot.fleet.runs.purpose import PLAN
from kubeboot.fleet.runs.request import check_request
from kubeboot.fleet.runs.results import report_steps, run_finished, run_started
from kubeboot.fleet.runs.run import FleetRun, Revival
from kubeboot.fleet.runs.start import Examined, examine, start_revival, start_run
from kubeboot.fleet.runs.tasks import Task
from kubeboot.host.ssh.sessions import MAX_CONNECTIONS
from kubeboot.inventory.model import Machine
from kubeboot.kube.clients.cached import ClusterReadCache
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.operations.up import (
    address_checks,
    departures,
    flat_settings,
    plan_departures,
    removal_consent,
    revival,
    summary,
    update,
    version_change,
)
from kubeboot.operations.up.ipv6 import apply as add_ipv6
from kubeboot.operations.up.ipv6 import begin as ipv6
from kubeboot.operations.up.network_switch import apply as network_switch
from kubeboot.operations.up.packages import RequireIp
from kubeboot.operations.up.reviewed_plan import ReviewedPlan
from kubeboot.operations.up.summary import Disruption, PlanResult
from kubeboot.preflight.model import Finding
from kubeboot.steps import playbooks

_REFUSED = "`kubeboot up` would refuse this machine, because it fails preflight"
_BLOCKED = "`kubeboot up` would fail at the step {}"


def plan(
    options: FleetOptions,
    emit: Emit,
    opener: login.OpenHost = login.open_host,
    reviewed: ReviewedPlan | None = None,
) -> PlanResult:
    """Compare every reachable machine with the description.

    Those that differ have the state `drift`, or `failed` if `up` would refuse them.
    """
    start = time.monotonic()
    request = reviewed.check_request(options, emit) if reviewed else check_request(options, emit)
    emit(run_started("plan", request.options, request.machines))
    with connect.Connector(emit, opener, RequireIp(request.options, emit, dry_run=True)) as connector:
        connector.reserve(request.machines)
        connector.connect_early(
            machine for machine in request.machines if machine.role not in connect.DISCOVERY_ROLES
        )
        examined = examine(request, connector, TaskRunner(emit, threading.Event()), PLAN)
        result = dataclasses.replace(_preview(examined, reviewed), seconds=time.monotonic() - start)
    emit(run_finished(result))
    return result


def require_reviewed(examined: Examined, reviewed: ReviewedPlan, *, has_upgraded: bool) -> None:
    """Refuse a run that would go beyond its reviewed plan."""
    silent = dataclasses.replace(examined.runner, emit=lambda event: None)
    with read_only.scope(is_thorough=True):
        _preview(dataclasses.replace(examined, runner=silent), reviewed, has_upgraded=has_upgraded)
    examined.connector.keep_connections()


def require_checks(examined: Examined, run: FleetRun) -> None:
    """Refuse a run that would disrupt a pool whose health check it lacks, before new machines join."""
    if run.health_checks().lacking:
        silent = dataclasses.replace(examined.runner, emit=lambda event: None)
        examined = dataclasses.replace(examined, runner=silent)
        with read_only.scope(is_thorough=True):
            _preview_update(examined, found := _Findings(examined))
        examined.connector.keep_connections()
        pool_checks.refuse(found.unchecked)


def _preview(examined: Examined, reviewed: ReviewedPlan | None, *, has_upgraded: bool = False) -> PlanResult:
    found = _Findings(examined)
    examined = dataclasses.replace(examined, runner=dataclasses.replace(examined.runner, emit=found.emit))
    if reviewed and not examined.is_down:
        cluster = examined.found.cluster
        reviewed.require_cluster(cluster.known.id if cluster else None)
        if cluster and not has_upgraded:
            reviewed.require_stored(flat_settings.stored(cluster))
    if target := version_change.find_target(examined):
        result = _preview_upgrade(examined, target, found)
    else:
        result = _preview_update(examined, found)
    if reviewed and result.is_compared:
        reviewed.require_covered(result, has_upgraded=has_upgraded)
    return result


def _preview_update(examined: Examined, found: _Findings) -> PlanResult:
    begin = start_revival if examined.is_down and not examined.refusal else start_run
    run = begin(examined, dry_run=True)
    is_compared = run.revival is None or not _report_revival(run, run.revival, found)
    if is_compared:
        run.discover_etcd()
        address_checks.check(run)
        run.report_left_out()
        if run.cluster is None:
            _report_all(run, _new_cluster_tasks(run), (), found)
        else:
            _report_update(run, run.cluster, found)
    is_drifted = run.cluster is not None and _report_last_task(run, run.cluster, found)
    result = found.result(run, run, run.factory.spec, is_drifted=is_drifted)
    return result if is_compared else dataclasses.replace(result, is_compared=False, after={})


def _preview_upgrade(examined: Examined, target: str, found: _Findings) -> PlanResult:
    unchanged = version_change.require_alone(examined, target)
    run, upgrade = version_change.examine(examined, target)
    names = [each.name for each in run.machines if run.results.is_good(each.name)]
    drained = (run.nodes[node].name for node in upgrade.drained)
    found.disruptions += summary.of_upgrade(upgrade, names, drained)
    found.errors += (each.name for each in upgrade.findings if upgrade.is_refused and each.level == "error")
    for name in names:
        run.results.add(HostFinished(name, "drift", message=f"would be upgraded to {upgrade.target}"))
    spec = feature_gates.drop_obsolete(unchanged.factory.spec, upgrade.target)
    return dataclasses.replace(found.result(run, unchanged, spec), upgrade=upgrade)


class _Findings:
    """What the previews have found so far."""

    def __init__(self, examined: Examined) -> None:
        self._request, self._cluster = examined.request, examined.found.cluster
        self._emit = examined.runner.emit
        self.repairs_first = bool(examined.found.verdict.down) or examined.needs_mending
        """Whether `up` begins with a repair, so that a step may be blocked only until then."""
        self._seen: set[tuple[str, str, str]] = set()
        self._steps: list[StepFinished] = []
        self.disruptions: list[Disruption] = []
        self.refused: set[str] = set()
        self.errors: list[str] = []
        """The names of the checks for which `up` would refuse the whole run."""
        self.changes: list[Task] = []
        self.unchecked: tuple[Finding, ...] = ()

    def emit(self, event: Event) -> None:
        if isinstance(event, PredictedRefusal):
            self.errors.append(event.message.partition(":")[0])
        self._emit(event)

    def without_repeats(self, preview: Preview) -> Preview:
        """Keep a cluster step only in the first task that has it, because the others would find it done."""
        shared = {
            step: (step.step, step.state, step.summary) for step in preview.steps if step.host == CLUSTER
        }
        steps = tuple(step for step in preview.steps if shared.get(step) not in self._seen)
        self._seen.update(shared.values())
        return dataclasses.replace(preview, steps=steps)

    def add(self, name: str, steps: Iterable[StepFinished], *, is_member: bool) -> None:
        """Note a machine's steps under its name in the inventory."""
        pending = (step for step in steps if step.state != "ok" or step.change)
        named = [step if step.host == CLUSTER else dataclasses.replace(step, host=name) for step in pending]
        self._steps += (step for step in named if step.state != "ok")
        self.disruptions += summary.of_steps(named, is_member=is_member)

    def result(
        self, run: FleetRun, compared: FleetRun, spec: ClusterSpec, *, is_drifted: bool = False
    ) -> PlanResult:
        """Return the outcomes of `run`, and the settings after `compared` has applied `spec`."""
        hosts, cluster = run.final_results(), self._cluster
        if self.errors:
            message = f"`kubeboot up` would refuse to run, because of {', '.join(dict.fromkeys(self.errors))}"
            hosts += (HostFinished(CLUSTER, "failed", message=message, reason=errors.PreflightFailed.reason),)
            self._emit(hosts[-1])
            self.refused.add(CLUSTER)
        elif is_drifted:
            hosts += (HostFinished(CLUSTER, "drift", changed=1),)
        order = get_args(summary.Kind)
        return PlanResult(
            hosts,
            0.0,
            refused=frozenset(self.refused),
            selected=self._request.given.selected,
            requested=flat_settings.requested(self._request),
            cluster_name=spec.cluster_name,
            cluster_id=cluster.known.id if cluster else None,
            before=flat_settings.stored(cluster, compared.members) if cluster else {},
            after=flat_settings.resulting(compared, spec),
            lacking=compared.lacking_settings,
            disruptions=tuple(sorted(dict.fromkeys(self.disruptions), key=lambda d: order.index(d.action))),
            steps=tuple(self._steps),
        )


def _report_revival(run: FleetRun, revived: Revival, found: _Findings) -> bool:
    """Show how `up` would bring back the API. Return False if it responds, and only lacks the settings."""
    with ClusterReadCache() as answers:
        previews = [execute.preview(task, answers) for task in revival.plan_tasks(run, revived).values()]
    if run.results.is_good(run.lead.name) and all(preview.clean for preview in previews):
        discover.require_no_settings(run.lead)
        return False
    if run.verdict.doubts:
        run.runner.emit(
            Notice("warning", f"`kubeboot up` would ask first, because {advice.risk(run.verdict)}")
        )
    run.runner.emit(Notice("warning", NOT_COMPARED.format("up")))
    for preview in previews:
        _report(run, preview, found)
    return True


def _report_update(run: FleetRun, cluster: Cluster, found: _Findings) -> None:
    removed = removal_consent.removed_machines(run)
    removal_consent.warn_of_storage(run, cluster, removed)
    demoted = departed.find_demoted(cluster, run.members, run.pending, run.connector)
    run.pending = tuple(machine for machine in run.pending if machine not in demoted)
    with departures.connecting(run, cluster, removed, demoted) as leaving:
        departures.require_clients(run, cluster, leaving)
        departures.move_endpoint(run, cluster, leaving)
        if departures.replaces_load_balancer(leaving):
            ignored = run.factory.ignored | {"endpointunreachable"}
            run.factory = dataclasses.replace(run.factory, ignored=ignored)
        disrupted: dict[str, Task] = {}
        if ipv6.is_wanted(run):
            tasks = add_ipv6.preview(run)
            disrupted = staged_run.members(tasks)
            found.disruptions.append(Disruption("add-ipv6", CLUSTER, description="add IPv6 permanently"))
        elif network_switch.is_wanted(run):
            tasks = network_switch.preview(run)
            disrupted = (
                {} if network_switch.is_rollback(run) else network_change.nodes(staged_run.members(tasks))
            )
        else:
            tasks = run.plan_machines(cluster, run.plan_etcd_machines(cluster), removed)
        _report_all(run, update.expecting_new_members(tasks), (*removed, *demoted), found)
        clients = departures.Clients(run, cluster, leaving)
        for departure in leaving:
            result, steps = plan_departures.report(clients, departure)
            run.removal_results += (result,)
            found.refused |= {result.host} if result.state == "failed" else set()
            found.add(departure.name, steps, is_member=False)
            found.disruptions += plan_departures.disruptions(departure)
        disrupted |= update.find_guarded(run, cluster, found.changes)
        machines = {**nodes_of(disrupted.values()), **plan_departures.drained(cluster, leaving)}
        found.unchecked = run.health_checks().preview(machines)
        pool_checks.predict(found.unchecked, run.runner.emit)


def _report_all(
    run: FleetRun, tasks: Mapping[str, Task], leaving: Iterable[Machine], found: _Findings
) -> None:
    for preview in _previews(run, tasks, leaving):
        _report(run, found.without_repeats(preview), found)
        if preview.task.is_member and not preview.clean:
            found.changes.append(preview.change)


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


def _report(run: FleetRun, preview: Preview, found: _Findings) -> None:
    """Emit a machine's steps, and those that follow once there is a cluster to join."""
    later = (
        tuple(_later_steps(preview.task, run.factory.hooks.playbooks))
        if _is_preparation(preview.task)
        else ()
    )
    result = report_steps(preview.task.name, (*preview.steps, *later), run.runner.emit)
    found.add(preview.task.name, (*preview.steps, *later), is_member=preview.task.is_member)
    for decision in preview.decisions:
        run.runner.emit(decision)
    if not result.changed:
        result = dataclasses.replace(result, state="ok")
    blocked = None if found.repairs_first else next((s for s in preview.steps if s.state == "blocked"), None)
    if cause := preview.refusal or blocked:
        message = _BLOCKED.format(cause.step) if cause is blocked else _REFUSED
        result = dataclasses.replace(
            result, state="failed", message=message, hint=cause.hint, reason=cause.reason
        )
        found.refused.add(result.host)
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


def _report_last_task(run: FleetRun, cluster: Cluster, found: _Findings) -> bool:
    """Return whether the stored inventory or the placement of CoreDNS would change."""
    preview = found.without_repeats(stored_inventory.preview_inventory(run, cluster))
    if run.options.limit or preview.clean:
        return False
    for step in preview.steps:
        run.runner.emit(step)
    found.add(CLUSTER, preview.steps, is_member=False)
    return True
