"""One run of a fleet command: the state that its phases share, and the planning and running of tasks."""

from __future__ import annotations

import collections
import dataclasses
import functools
import time
from collections.abc import Callable, Collection, Mapping

from kubeboot.base import errors
from kubeboot.cluster.machine import endpoint_check
from kubeboot.cluster.state.verdict import Evidence, State, Verdict
from kubeboot.cluster.workloads.guard import WorkloadGuard
from kubeboot.cluster.workloads.pool_checks import HealthChecks, recorded_pools
from kubeboot.components.kubelet import checkpoint_change
from kubeboot.components.kubelet.checkpoint_change import Handling
from kubeboot.config import endpoint, pools
from kubeboot.config.spec import ClusterSpec, Pool
from kubeboot.engine.events import HostFinished
from kubeboot.engine.step import Step
from kubeboot.fleet.access.connect import Connector, ConnectResult
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import (
    departed,
    left_out,
    registered,
)
from kubeboot.fleet.discovery import members as cluster_members
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.discovery.members import Member, Members
from kubeboot.fleet.options import FleetOptions, FleetResult
from kubeboot.fleet.runs import etcd, lacking_settings, pool_limits, server_repairs
from kubeboot.fleet.runs.complete_file import CompleteFile
from kubeboot.fleet.runs.disruptions import Disruptions
from kubeboot.fleet.runs.etcd import EtcdMachines
from kubeboot.fleet.runs.execute import TaskRunner
from kubeboot.fleet.runs.new_machines import NewMachines
from kubeboot.fleet.runs.pool_limits import PoolLimits
from kubeboot.fleet.runs.purpose import UP, Purpose
from kubeboot.fleet.runs.results import MachineResults, run_finished
from kubeboot.fleet.runs.tasks import Task, TaskFactory
from kubeboot.host.model import Facts
from kubeboot.inventory.model import Machine
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.records import kubeboot_version

Stage = Callable[[Task], str]


@dataclasses.dataclass(frozen=True)
class Revival:
    """Why a run repairs machines from their own files."""

    spec: ClusterSpec
    """The settings in the lead's files."""
    serving: Cluster | None = None
    """The cluster, if an API server is ready nevertheless."""
    refusal: errors.KubebootError | None = None
    """The error with which the run ends afterwards. Its advice needs intact machines."""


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
    """The control plane through which the cluster is reached or on which it is created."""
    etcd: EtcdMachines | None = None
    """Dedicated etcd machines."""
    removal_results: tuple[HostFinished, ...] = ()
    """The outcome of each machine that left the inventory."""
    moved: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The current address of each control plane whose address has changed, by its former address."""
    purpose: Purpose = UP
    given_spec: ClusterSpec = dataclasses.field(default_factory=ClusterSpec)
    """Only the settings that the user specified. `options.spec` includes the cluster's settings too."""
    verdict: Verdict = dataclasses.field(default_factory=lambda: Verdict(State.NEW, Evidence()))
    """What the control planes and etcd machines held when the run began."""
    revival: Revival | None = None
    """Set if machines must be started again before the cluster can be updated. `cluster` is then None."""
    requested: ClusterSpec = dataclasses.field(default_factory=ClusterSpec)
    """`given_spec` with what the inventory implies, and with `null` for what a complete file has dropped."""
    complete_file: CompleteFile | None = None
    """Set if `up` or `plan` has a complete file."""

    def __post_init__(self) -> None:
        self.results = MachineResults(self.runner.emit)
        self._endpoint_problem = ""
        self.arrivals = NewMachines()
        self.installs_packages = self.options.install_packages
        """Also set once the user has accepted the offer to install them."""
        self.nodes: dict[str, ConnectedMachine] = {}
        """The machines that this run has planned or set up, by the names of their Nodes."""
        self.installations: dict[str, tuple[Step, Cluster | None]] = {}
        """The step that installs each machine's missing packages, and the cluster used for that check."""
        self.facts: dict[str, Facts] = {each.name: each.facts for each in self.discovered.machines}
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
        options = self.options.workloads
        guard = WorkloadGuard(api, command, options, self.runner.emit, self.health_checks())
        limits = pool_limits.count(self._defined_pools, self.options.inventory.machines)
        by_pool = PoolLimits(limits, self._pools_of, options.has_default_limit)
        return Disruptions(guard, self.results, self.lead.name, by_pool)

    def health_checks(self) -> HealthChecks:
        """Return the checks. A file drops one only by changing the cluster, so an outdated one skips none."""
        found, options = self.cluster, self.options
        spec = found.facts.spec if found and not self.purpose.changes_settings else options.spec
        api, given = found.api if found else NoApi(), self.given_spec.pools
        return HealthChecks(api, options.workloads, self.runner.emit, spec.pools, given, self._pools_of)

    @functools.cached_property
    def _defined_pools(self) -> Mapping[str, Pool]:
        """A pool that this run deletes has its limit for the last time."""
        return {**(self.cluster.facts.spec.pools if self.cluster else {}), **self.options.spec.pools}

    def _pools_of(self, machine: str) -> Collection[str]:
        if not self._defined_pools:
            return ()
        facts = self.selected[machine].facts if machine in self.selected else self.facts.get(machine)
        recorded = recorded_pools(facts.pool_record) if facts else ()
        return self._defined_pools.keys() & {*self._listed_pools[machine], *recorded}

    @functools.cached_property
    def _listed_pools(self) -> Mapping[str, set[str]]:
        """The pools of the listed machines, and those from which this run takes them."""
        found = collections.defaultdict[str, set[str]](set)
        for machine in (*self.options.inventory.machines, *self.members.stored):
            found[machine.name].update(pools.names(machine.role, machine.placement))
        return found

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
        facts = left_out.read_doubtful(self.members, self.machines, self.connector) | self.facts
        missing = left_out.find(self.members, self.options.inventory.machines, facts, self.given_spec)
        leaving = {self.members.of_stored.get(machine.name) for machine in self.departed}
        return tuple(member for member in missing if member not in leaving)

    @functools.cached_property
    def lacking_settings(self) -> tuple[str, ...]:
        """The dotted names of the settings that the cluster keeps although the configuration lacks them."""
        if self.cluster is None:
            return ()
        return lacking_settings.find(
            self.requested, self.options.inventory, self.options.spec, self.cluster, self.members
        )

    def report_settings(self) -> None:
        """Tell the user of `plan` how the configuration and the cluster differ apart from the steps."""
        lacking_settings.report(self.lacking_settings, self.runner.emit)
        if self.complete_file:
            self.complete_file.preview(self.runner.emit)

    def report_left_out(self) -> None:
        """Name the members that this run does not work on."""
        left_out.report(self.left_out, self.options.inventory, self.runner.emit)
        left_out.report_limit(self.options.inventory, self.options.limit, self.runner.emit)

    def find_absent(self, tasks: Mapping[str, Task], found: Members) -> tuple[Member, ...]:
        """Return the members without a task: those that are unlisted, excluded, unreachable or refused."""
        machines = [task.machine for task in self.results.without_failed(tasks).values()]
        absent = found.without([m.entry for m in machines], {m.name: m.facts for m in machines})
        spec = self.cluster.facts.spec if self.cluster else self.factory.spec
        hearsay = registered.find_hearsay(absent, found, spec, self.lead.host)
        return tuple(member for member in absent if member not in hearsay)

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
        """Test the control plane endpoint from the lead, for the result of `finish`."""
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
        if self.complete_file and self.purpose is UP and not (result.failed or self.runner.stop.is_set()):
            is_everywhere = not (self.options.limit or self.options.skip)
            self.complete_file.finish(self.factory.spec, self.lead, is_everywhere=is_everywhere)
        self.runner.emit(run_finished(result, interrupted=self.runner.stop.is_set()))
        return result

    def drop_failed(self) -> None:
        """Leave machines that failed out of all later phases."""
        self.pending = tuple(machine for machine in self.pending if self.results.is_good(machine.name))
        self.selected = self.results.without_failed(self.selected)

    def join_task(self, machine: ConnectedMachine, cluster: Cluster) -> Task:
        """Return a machine's task in an existing cluster."""
        is_behind = self.purpose.changes_settings and server_repairs.may_catch_up(
            machine.name, self.verdict, cluster.facts.spec.kubernetes_version
        )
        if machine.role == "etcd" and self.etcd is not None:
            factory = dataclasses.replace(self.factory, upgrading=True) if is_behind else self.factory
            task = factory.set_up_etcd(machine, self.etcd)
        else:
            task = self._with_checkpoint_rule(self.factory.join(machine, cluster))
            self.facts[machine.name] = machine.facts
            self._note_node(task)
        if self.purpose.changes_settings:
            task = server_repairs.adapt(task, self.verdict)
        return dataclasses.replace(task, is_down=task.is_member and machine.name in self.verdict.down)

    def join_tasks(self, machines: Mapping[str, ConnectedMachine], cluster: Cluster) -> dict[str, Task]:
        """Return the `join_task` of each machine that has not failed."""
        usable = self.results.without_failed(machines)
        return self.results.on_each(usable, lambda machine: self.join_task(machine, cluster))

    def _with_checkpoint_rule(self, task: Task) -> Task:
        """Only `up` drains for the kubelet's checkpoints. An adoption keeps the kubelet's settings."""
        if self.purpose.read_foreign:
            plan = task.plan.without({checkpoint_change.STEP})
        elif self.purpose.changes_settings and task.is_member and task.node and task.node.is_node:
            plan = checkpoint_change.with_handling(task.plan, Handling.WILL_DRAIN)
            plan = checkpoint_change.with_uncordon(plan, task.on).without(self.factory.skip)
        else:
            plan = checkpoint_change.with_handling(task.plan, Handling.WARNS)
        return dataclasses.replace(task, plan=plan)

    def _note_node(self, task: Task) -> None:
        if task.node is not None and task.node.is_node:
            self.nodes[task.node.name] = task.machine

    def plan_etcd_machines(self, cluster: Cluster) -> dict[str, Task]:
        """Return a task for each dedicated etcd machine."""
        etcd = {name: machine for name, machine in self.selected.items() if machine.role == "etcd"}
        return self.join_tasks(etcd, cluster)

    def plan_machines(
        self, cluster: Cluster, members: Mapping[str, Task], removed: tuple[Machine, ...] = ()
    ) -> dict[str, Task]:
        """Return a task for each machine. `members` are the tasks of the dedicated etcd machines."""
        if self.etcd is not None:
            joining = [task.node.address for task in members.values() if task.node and task.joins_etcd]
            leaving = [machine.name for machine in removed]
            factory = self.factory.with_etcd_members(self.etcd, cluster.facts.spec, joining, leaving)
            renewed = factory.renewed_files or self.etcd.renew_client(cluster.shared_files)
            self.factory = dataclasses.replace(factory, renewed_files=renewed)
        others = {name: machine for name, machine in self.selected.items() if machine.role != "etcd"}
        return {**members, **self.join_tasks(others, cluster)}

    def run_tasks(self, tasks: Mapping[str, Task], stage: Stage, last: Collection[str] | None = None) -> None:
        """Run all tasks at once. `last`: machines that are finished afterwards; all by default."""

        def run(task: Task) -> None:
            self.run_task(task, stage(task), last=last is None or task.name in last)

        self.results.on_each(tasks, run)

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
