"""One run of `up` or `plan`: its setup, and the state and operations that its phases share."""

from __future__ import annotations

import dataclasses
import functools
import time
from collections.abc import Callable, Collection, Mapping
from typing import TypeVar

from kubeboot import errors
from kubeboot.actions.machine import affiliation, damage, endpoint_check, stored_version
from kubeboot.actions.setup import packages, preflight
from kubeboot.actions.workloads.guard import WorkloadGuard
from kubeboot.artifacts import sources
from kubeboot.components.cluster import identity
from kubeboot.components.load_balancer import haproxy
from kubeboot.config import endpoint
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit, HostFinished, HostStage, Notice
from kubeboot.engine.step import Step
from kubeboot.fleet.access import connect
from kubeboot.fleet.access.connect import ConnectedMachine, Connector, ConnectResult
from kubeboot.fleet.discovery import (
    departed,
    discover,
    left_out,
    next_record,
    owners_etcd,
    owners_parts,
    silent_cluster,
    topology,
)
from kubeboot.fleet.discovery import members as cluster_members
from kubeboot.fleet.discovery.discover import Cluster, Discovery
from kubeboot.fleet.discovery.members import Member, Members
from kubeboot.fleet.options import FleetOptions, FleetResult
from kubeboot.fleet.runs import etcd, execute, hooks, last_task, moves, run_settings
from kubeboot.fleet.runs.delivery import ArtifactSources
from kubeboot.fleet.runs.disruptions import Disruptions
from kubeboot.fleet.runs.etcd import EtcdMachines
from kubeboot.fleet.runs.execute import TaskRunner
from kubeboot.fleet.runs.hooks import Hooks
from kubeboot.fleet.runs.new_machines import NewMachines, check_new_machines, find_duplicates
from kubeboot.fleet.runs.purpose import UP, Purpose
from kubeboot.fleet.runs.results import GOOD, MachineResults, run_finished
from kubeboot.fleet.runs.tasks import Task, TaskFactory
from kubeboot.host.model import Facts
from kubeboot.host.ssh.sessions import MAX_CONNECTIONS
from kubeboot.inventory.model import Machine
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.clients.cached import ReadCache
from kubeboot.kube.records import kubeboot_version, unfinished_changes
from kubeboot.plans import revival
from kubeboot.preflight import checks
from kubeboot.preflight.joining import find_mixed_networks
from kubeboot.preflight.model import ClusterToJoin, Finding

T = TypeVar("T")
Stage = Callable[[Task], str]


@dataclasses.dataclass(frozen=True)
class Request:
    """The user's request, validated before the first connection.

    `given`: the options as they were given. `options`: the same, completed by the roles in the inventory.
    `machines`: those selected by --limit, and all control planes and etcd machines.
    """

    given: FleetOptions
    options: FleetOptions
    machines: tuple[Machine, ...]
    hooks: Hooks


def check_request(given: FleetOptions, emit: Emit) -> Request:
    """Return the request. Raise ConfigInvalid if the inventory, a bundle or a playbook cannot be used."""
    sources.require_paths(given.spec.artifacts)
    spec, inventory = topology.with_inventory_roles(given.spec, given.inventory), given.inventory
    selected = {machine.name for machine in inventory.select(given.limit)}
    machines = tuple(m for m in inventory.machines if m.name in selected or m.role in connect.DISCOVERY_ROLES)
    playbooks = hooks.load(spec, inventory, emit)
    return Request(given, dataclasses.replace(given, spec=spec), machines, playbooks)


def discover_cluster(
    request: Request,
    connector: Connector,
    runner: TaskRunner,
    purpose: Purpose = UP,
    *,
    dry_run: bool = False,
    corrected: bool = False,
    may_revive: bool = False,
    moved: Mapping[str, str] | None = None,
) -> FleetRun:
    """Connect to control planes and etcd machines, and read from them which cluster exists.

    With `dry_run`, no artifact server is contacted. `corrected` is passed to `discover.discover`.
    `may_revive`: the caller revives a cluster that is down. `moved`: the addresses that it has changed.
    """
    request = _decide_etcd_roles(request, connector, runner.emit)
    options = request.options
    reached, found = discover.discover(
        options.inventory, connector, purpose.read_foreign, corrected=corrected
    )
    if moved and found.cluster:
        found = Discovery(found.cluster.with_moved(moved), found.lead, moved)
    known = found.cluster.known if found.cluster else affiliation.read_known(found.lead.view())
    if known.authority:
        discover.require_one_cluster((each for each in reached.machines if each is not found.lead), known)
    if found.cluster is not None:
        unfinished_changes.require_allowed(purpose.command, found.cluster.facts.changes)
        if not (purpose.changes_version or purpose.read_foreign):
            stored_version.require_current(found.lead.view(), found.cluster.facts.spec)
    departed.require_node_names(found.cluster, options.inventory, request.machines, connector)
    given, stored = request.given.spec, None
    is_down = purpose.changes_settings and found.cluster is None and damage.has_served(found.lead.host)
    if is_down and not may_revive:
        discover.require_no_settings(found.lead)
    elif is_down:
        unchanged = dataclasses.replace(options, spec=revival.with_stored_settings(options.spec))
        stored = run_settings.resolve(unchanged, ClusterSpec(), found, lambda event: None)
        options = dataclasses.replace(options, spec=revival.without_staged_settings(options.spec))
    spec = run_settings.resolve(options, given, found, runner.emit, has_stages=purpose.changes_settings)
    options = dataclasses.replace(options, spec=spec)
    if found.cluster is not None and purpose.changes_settings:
        spec = run_settings.decide_verification(spec, found.cluster, runner.emit)
        options = dataclasses.replace(options, spec=spec)
    elif purpose.changes_settings:
        silent_cluster.require_no_paused_upgrade(found.lead, reached.machines, spec.kubernetes_version)
    artifacts = ArtifactSources(
        options.spec, runner.emit, dry_run=dry_run, stored_catalogs=options.catalogs, control_plane=found.lead
    )
    saved_id = request.options.spec.cluster_id
    factory = TaskFactory(options.spec, artifacts, request.hooks, options.ignore_preflight, options.skip)
    factory = dataclasses.replace(
        factory,
        is_new_cluster=found.cluster is None and stored is None,
        cluster_id=known.id if found.cluster else identity.choose(found.lead.view(), saved=saved_id),
        reconnects=purpose.changes_settings,
        signs_kubelets=run_settings.signs_kubelets(options, found.cluster),
    )
    return FleetRun(
        options,
        request.machines,
        factory,
        runner,
        connector,
        reached,
        found.cluster,
        found.lead,
        moved=found.moved,
        purpose=purpose,
        given_spec=given,
        stored_spec=stored,
    )


def _decide_etcd_roles(request: Request, connector: Connector, emit: Emit) -> Request:
    """Find out from the control planes whether kubeboot manages the inventory's etcd group."""
    inventory = request.given.inventory
    if not owners_etcd.is_in_inventory(inventory, connector):
        topology.require_etcd_roles(request.given.spec, inventory)
        return request
    return without_user_managed_etcd(request, emit)


def without_user_managed_etcd(request: Request, emit: Emit) -> Request:
    """Leave the inventory's etcd group out of the request, and say so."""
    inventory = request.given.inventory
    names = ", ".join(machine.name for machine in inventory.with_role("etcd"))
    emit(Notice("info", f"etcd on {names} is not managed by kubeboot and is left unchanged"))
    given = dataclasses.replace(request.given, inventory=owners_etcd.without_members(inventory))
    return check_request(given, emit)


@dataclasses.dataclass
class FleetRun:
    """The state that the phases of a run share, and the operations on several machines in parallel."""

    options: FleetOptions
    machines: tuple[Machine, ...]
    factory: TaskFactory
    runner: TaskRunner
    connector: Connector
    discovered: ConnectResult
    """The control planes and etcd machines that responded in time."""
    cluster: Cluster | None
    """The cluster as it was discovered, or None if it has yet to be created."""
    lead: ConnectedMachine
    """The primary control plane, through which the cluster is reached or on which it is created."""
    etcd: EtcdMachines | None = None
    """Dedicated etcd machines."""
    removal_results: tuple[HostFinished, ...] = ()
    """The outcome of each machine that left the inventory."""
    moved: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The current address of each control plane whose address has changed, by its former address."""
    purpose: Purpose = UP
    given_spec: ClusterSpec = dataclasses.field(default_factory=ClusterSpec)
    """Only the settings that the user specified. `options.spec` includes the cluster's settings too."""
    stored_spec: ClusterSpec | None = None
    """The settings in the primary control plane's files, if the cluster exists and must be revived."""

    def __post_init__(self) -> None:
        self.results = MachineResults(self.runner.emit)
        self._endpoint_problem = ""
        self.arrivals = NewMachines()
        self.installs_packages = self.options.install_packages
        """Also set once the user has accepted the offer to install them."""
        self.nodes: dict[str, ConnectedMachine] = {}
        """The machines that this run has planned or set up, by the names of their Nodes."""
        self._installations: dict[str, tuple[Step, Cluster | None]] = {}
        """The step that installs each machine's missing packages, and the cluster used for that check."""
        self._facts: dict[str, Facts] = {each.name: each.facts for each in self.discovered.machines}
        """The facts of the machines that have been discovered or planned."""
        self.results.fail(self.discovered.failures)
        selected = self.options.inventory.select(self.options.limit)
        names = {machine.name for machine in selected}
        self.selected = {r.name: r for r in self.discovered.machines if r.name in names}
        """Selected machines that are connected."""
        contacted = {*self.discovered.failures, *(reached.name for reached in self.discovered.machines)}
        self.pending = tuple(machine for machine in selected if machine.name not in contacted)
        """Selected machines still to be connected: workers, load balancers and slow control planes."""

    @functools.cached_property
    def members(self) -> Members:
        """The cluster's members before this run."""
        found = self.cluster
        if found is None:
            return Members()
        return cluster_members.read(found.api, found.facts.spec, found.lead.view(), found.surroundings.peers)

    @functools.cached_property
    def disruptions(self) -> Disruptions:
        """The guard of the applications. Related commands, such as those of `os`, share its record."""
        api, command = self.cluster.api if self.cluster else NoApi(), self.purpose.command.split()[0]
        guard = WorkloadGuard(api, command, self.options.workloads, self.runner.emit)
        return Disruptions(guard, self.results, self.lead.name)

    @functools.cached_property
    def departed(self) -> tuple[Machine, ...]:
        """The machines that left the inventory, and that this run offers to remove."""
        options = self.options
        if (
            self.cluster is None
            or options.limit
            or options.from_addresses
            or not self.purpose.changes_settings
        ):
            return ()
        return departed.find_removed(self.cluster, self.members, options.inventory, self.connector)

    @functools.cached_property
    def left_out(self) -> tuple[Member, ...]:
        """The members that are neither in the inventory nor among the `departed`."""
        facts = left_out.read_doubtful(self.members, self.machines, self.connector) | self._facts
        missing = left_out.find(self.members, self.options.inventory.machines, facts, self.given_spec)
        leaving = {self.members.of_stored.get(machine.name) for machine in self.departed}
        return tuple(member for member in missing if member not in leaving)

    def report_left_out(self) -> None:
        """Name the members that this run does not work on."""
        left_out.report(self.left_out, self.options.inventory, self.runner.emit)
        left_out.report_limit(self.options.inventory, self.options.limit, self.runner.emit)

    def find_absent(self, tasks: Mapping[str, Task], found: Members) -> tuple[Member, ...]:
        """Return the members without a task: those that are unlisted, excluded, unreachable or refused."""
        machines = [task.machine for task in self.results.without_failed(tasks).values()]
        return found.without([m.entry for m in machines], {m.name: m.facts for m in machines})

    def discover_etcd(self) -> None:
        """Read which dedicated etcd machines are members. An existing cluster tolerates no response."""
        try:
            self.etcd = etcd.discover(self.options.inventory, self.discovered)
        except errors.Unreachable as error:
            if self.cluster is None:
                raise
            silent = [reached.name for reached in self.discovered.machines if reached.role == "etcd"]
            self.results.fail(dict.fromkeys(silent, error))

    def connect_pending(self) -> None:
        """Connect to the remaining selected machines, and mark the unreachable ones as failed."""
        reached = self.connector.connect_all(self.pending)
        self.results.fail(reached.failures)
        self.selected |= {machine.name: machine for machine in reached.machines}
        self.pending = ()

    def final_results(self) -> tuple[HostFinished, ...]:
        """Return the outcome of each machine in inventory order, followed by the removed machines."""
        return (*self.results.in_order(machine.name for machine in self.machines), *self.removal_results)

    def check_endpoint(self) -> None:
        """Test the control plane endpoint from the primary control plane, for the result of `finish`."""
        if self.cluster is None or self.runner.stop.is_set() or not self.results.is_good(self.lead.name):
            return
        waits = any(each.changed for each in self.results.in_order(each.name for each in self.machines))
        self._endpoint_problem = endpoint_check.check(
            self.cluster.api, self.lead.host, self.factory.spec, self.runner.emit, waits=waits
        )

    def finish(self, start: float) -> FleetResult:
        """Report the result of a run that began at `start`, and record its version if it changed anything."""
        result = FleetResult(
            self.final_results(), time.monotonic() - start, endpoint_problem=self._endpoint_problem
        )
        if self.cluster is not None and any(host.state != "drift" and host.changed for host in result.hosts):
            kubeboot_version.record(self.cluster.api)
        self.runner.emit(run_finished(result, interrupted=self.runner.stop.is_set()))
        return result

    def drop_failed(self) -> None:
        """Leave machines that failed out of all later phases."""
        self.pending = tuple(machine for machine in self.pending if self.results.is_good(machine.name))
        self.selected = self.results.without_failed(self.selected)

    def plan_tasks(
        self, machines: Mapping[str, ConnectedMachine], make: Callable[[ConnectedMachine], T]
    ) -> dict[str, T]:
        """Return a task for each machine, and mark the machines that cannot be planned as failed."""
        tasks, failed = connect.map_parallel(machines, make)
        self.results.fail(failed)
        return tasks

    def join_task(self, machine: ConnectedMachine, cluster: Cluster) -> Task:
        """Return a machine's task in an existing cluster."""
        if machine.role == "etcd" and self.etcd is not None:
            return self.factory.set_up_etcd(machine, self.etcd)
        task = self.factory.join(machine, cluster)
        self._facts[machine.name] = machine.facts
        self._note_node(task)
        return task

    def _note_node(self, task: Task) -> None:
        if task.node is not None and task.node.is_node:
            self.nodes[task.node.name] = task.machine

    def plan_etcd_machines(self, cluster: Cluster) -> dict[str, Task]:
        """Return a task for each dedicated etcd machine."""
        machines = self.results.without_failed(self.selected)
        etcd = {name: machine for name, machine in machines.items() if machine.role == "etcd"}
        return self.plan_tasks(etcd, lambda machine: self.join_task(machine, cluster))

    def plan_machines(
        self, cluster: Cluster, members: Mapping[str, Task], removed: tuple[Machine, ...] = ()
    ) -> dict[str, Task]:
        """Return a task for each machine. `members` are the tasks of the dedicated etcd machines."""
        if self.etcd is not None:
            joining = [task.node.address for task in members.values() if task.node and task.joins_etcd]
            leaving = [machine.name for machine in removed]
            self.factory = self.factory.with_etcd_members(self.etcd, cluster.facts.spec, joining, leaving)
        machines = self.results.without_failed(self.selected)
        others = {name: machine for name, machine in machines.items() if machine.role != "etcd"}
        return {**members, **self.plan_tasks(others, lambda machine: self.join_task(machine, cluster))}

    def run_preflight(self, tasks: Mapping[str, Task], cluster: Cluster | None) -> None:
        """Run preflight on all machines at once, before anything is written."""
        for task in tasks.values():
            self.arrivals.add(task)
        _, failed = connect.map_parallel(tasks, lambda task: self.check_machine(task, cluster))
        self.results.fail(failed)

    def check_machine(self, task: Task, cluster: Cluster | None) -> None:
        """Run preflight on one machine, and raise PreflightFailed for its errors.

        A missing package is not an error if the run may install it, and `install_packages` must follow.
        """
        findings = self._find_problems(task, cluster)
        self._offer_packages(task, cluster, findings)
        if self.installs_packages and task.node is not None:
            context, ignored = self.factory.preflight_context(task, task.node, cluster), self.factory.ignored
            installation = packages.plan_installation(context, findings, ignored)
            step, findings = installation.step, installation.remaining
            if "preflight" in self.factory.skip:
                step = preflight.find_missing_packages(context, ignored)
            if step is not None and not installation.is_blocked and not task.is_member:
                self._installations[task.name] = (step, cluster)
                return
        preflight.raise_for_findings(findings, self.runner.emit, emit_errors=True)

    def _offer_packages(self, task: Task, cluster: Cluster | None, findings: tuple[Finding, ...]) -> None:
        if (offer := self.options.offer_packages) and task.node is not None:
            context = self.factory.preflight_context(task, task.node, cluster)
            if packages.plan_installation(context, findings, self.factory.ignored).is_accepted(offer):
                self.installs_packages = True

    def install_packages(self, task: Task) -> None:
        """Install what a new machine lacks, and check it again with these tools. It must be locked."""
        if task.name not in self._installations:
            return
        step, cluster = self._installations.pop(task.name)
        runner, host = self.runner, task.machine.host
        runner.emit(HostStage(task.name, "installing packages"))
        done = packages.install(step, host, runner.emit, runner.stop)
        self.results.add(HostFinished(task.name, "changed", done.ok, done.changed, done.seconds), last=False)
        task = dataclasses.replace(task, machine=dataclasses.replace(task.machine, facts=host.facts()))
        findings = self._find_problems(task, cluster)
        preflight.raise_for_findings(findings, runner.emit, emit_errors=True, installed=True)

    def install_all_packages(self, tasks: Mapping[str, Task]) -> None:
        """Call `install_packages` on all of these machines in parallel, except those that have failed."""
        pending = {name: task for name, task in tasks.items() if name in self._installations}
        _, failed = connect.map_parallel(self.results.without_failed(pending), self.install_packages)
        self.results.fail(failed)

    def with_missing_packages(self, task: Task) -> Task:
        """Return the task with a first step that installs missing packages, if the run may do so."""
        if not self.installs_packages or task.node is None:
            return task
        context = self.factory.preflight_context(task, task.node, self.cluster)
        step = preflight.find_missing_packages(context, self.factory.ignored)
        return dataclasses.replace(task, plan=packages.with_installation(task.plan, step))

    def _find_problems(self, task: Task, cluster: Cluster | None) -> tuple[Finding, ...]:
        self.runner.emit(HostStage(task.name, "preflight"))
        earlier = () if task.is_member else self.arrivals.add(task)
        findings = self.factory.run_preflight(task, cluster)
        if "preflight" not in self.factory.skip:
            findings += check_new_machines(task, earlier, self.factory.ignored)
            findings += self._find_missing_proxy(task, cluster)
            if cluster is None and task.node is not None:
                planes = (other.node.address for other in earlier if other.node and other.is_control_plane)
                findings += tuple(find_mixed_networks(task.node, task.machine.host, planes))
        return findings

    def _find_missing_proxy(self, task: Task, cluster: Cluster | None) -> tuple[Finding, ...]:
        if cluster is None or task.is_member or task.machine.role != "worker":
            return ()
        return tuple(
            checks.with_level(dataclasses.replace(each, level="error", host=task.name), self.factory.ignored)
            for each in owners_parts.find_local_proxy(cluster.api, self.factory.spec)
        )

    def find_changes(
        self, members: Mapping[str, Task], answers: ReadCache, cluster: Cluster
    ) -> dict[str, Task]:
        """Return the tasks that would change something, and mark the other machines as finished."""
        changes, failed = connect.map_parallel(
            members, lambda task: self.find_change(task, answers, cluster), MAX_CONNECTIONS
        )
        self.results.fail(failed)
        return {name: task for name, task in changes.items() if task is not None}

    def find_change(self, task: Task, answers: ReadCache, cluster: Cluster) -> Task | None:
        """Return the task if it would change something, or else mark the machine as finished."""
        preview = self.examine(task, answers, cluster)
        if preview.refusal is not None:
            raise preview.refusal
        if not preview.clean:
            return dataclasses.replace(
                preview.task,
                lacks_images=preview.imports_images,
                repairs_node=preview.repairs_node,
                disrupts_pods=preview.disrupts_pods,
            )
        self.results.add(HostFinished(task.name, "ok", ok=len(preview.steps)))
        return None

    def examine(self, task: Task, answers: ReadCache, cluster: Cluster | None) -> execute.Preview:
        """Return what the task would change, and whether preflight allows it.

        Raises if the machine is a clone of a Node's machine, or if another machine has its address, because
        the plan would then be wrong.
        """
        self.runner.emit(HostStage(task.name, "checking"))
        self._check_identity(task, cluster)
        if cluster is not None:
            plan = haproxy.with_all_servers(task.plan, cluster.surroundings.peers)
            task = dataclasses.replace(task, plan=plan)
        with task.machine.keep_connected():
            has_packages = self.installs_packages
            preview = execute.preview(self.with_missing_packages(task), answers)
            if task.former_addresses:
                moves.require_no_conflict(preview.steps)
            elif not preview.clean:
                try:
                    self.check_machine(task, cluster)
                except errors.PreflightFailed as error:
                    return dataclasses.replace(preview, refusal=error)
                if self.installs_packages and not has_packages:
                    preview = execute.preview(self.with_missing_packages(task), answers)
        return preview

    def _check_identity(self, task: Task, cluster: Cluster | None) -> None:
        if cluster is not None and task.former_addresses:
            known = moves.require_possible(task, cluster, self.options.inventory, self.connector)
            self.check_machine(task, known)
        elif cluster is not None and not task.is_member:
            findings = find_duplicates(task, ClusterToJoin(cluster.surroundings.peers), self.factory.ignored)
            preflight.raise_for_findings(findings, self.runner.emit, emit_errors=True)

    def run_tasks(self, tasks: Mapping[str, Task], stage: Stage, last: Collection[str] | None = None) -> None:
        """Run all tasks at once. `last`: machines that are finished afterwards; all by default."""

        def run(task: Task) -> None:
            self.run_task(task, stage(task), last=last is None or task.name in last)

        _, failed = connect.map_parallel(tasks, run)
        self.results.fail(failed)

    def run_task(self, task: Task, stage: str, *, last: bool = True) -> None:
        """Run one task. `last`: the machine is finished afterwards."""
        self._note_node(task)
        self.results.add(self.runner.run(task, stage), last=last)

    def join_all(self, tasks: Mapping[str, Task]) -> None:
        """Join all machines in parallel. Workers that need a load balancer join after the others."""
        needs_balancer = not endpoint.runs_haproxy(self.factory.spec, "worker")
        workers = {n: t for n, t in tasks.items() if needs_balancer and t.machine.role == "worker"}
        self.run_tasks({n: t for n, t in tasks.items() if n not in workers}, lambda task: "joining")
        self.run_tasks(workers, lambda task: "joining")

    def preview_inventory(self, cluster: Cluster) -> execute.Preview:
        """Return what would change in the inventory that the cluster stores."""
        with ReadCache() as answers:
            return execute.preview(self._record_task(cluster, self.members), answers)

    def save_inventory(self, cluster: Cluster) -> None:
        """Store the inventory in the cluster, together with the stored machines that it omits."""
        current = cluster_members.read(cluster.api, self.factory.spec, cluster.lead.view())
        result = self.runner.run(self._record_task(cluster, current), "finishing")
        if result.message:
            message = f"the inventory could not be stored in the cluster: {result.message}"
            self.runner.emit(Notice("warning", message))

    def _record_task(self, cluster: Cluster, found: Members) -> Task:
        """Leave out a machine of another cluster that the inventory has listed by mistake."""
        strangers = {each.host for each in self.final_results() if each.reason == affiliation.OTHER_CLUSTER}
        strangers -= {machine.name for machine in found.stored}
        own = [machine for machine in self.options.inventory.machines if machine.name not in strangers]
        removals = {each.host: each.state in (*GOOD, "drift") for each in self.removal_results}
        if self.purpose.changes_version or self.options.limit:
            # Such a run removes nothing, and a later `up` may still have to reset these machines.
            removals |= {
                m.name: False for m in found.stored if m.name in found.removed and not found.successor(m)
            }
        machines = next_record.machines(found, own, self._facts, removals)
        return last_task.create(cluster, machines, self.factory, self.connector.verified_keys())
