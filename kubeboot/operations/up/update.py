"""The phases in which `up` changes an existing cluster; `operations/up/apply.py` has their order."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Collection, Container, Iterable, Iterator, Mapping, Sequence, Set
from concurrent.futures import ThreadPoolExecutor

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.cluster.machine.run_plan import ClusterAccess
from kubeboot.cluster.setup import moved_machine
from kubeboot.cluster.state import advice
from kubeboot.components.node.leave import endpoint_outage
from kubeboot.config.node import NODE_ROLES
from kubeboot.engine.events import HostFinished, Notice
from kubeboot.fleet.access.connect import DISCOVERY_ROLES
from kubeboot.fleet.access.locks import Locks
from kubeboot.fleet.discovery import discover
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.runs import health, machine_changes, machine_preflight, stored_inventory, workers
from kubeboot.fleet.runs.disruptions import Disruptions
from kubeboot.fleet.runs.results import GOOD, TRY_AGAIN, RunStopped
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.tasks import Task
from kubeboot.inventory.model import Machine
from kubeboot.kube.clients.cached import ClusterReadCache
from kubeboot.kube.objects import member_names
from kubeboot.kube.objects.machine_identity import MachineIdentity
from kubeboot.operations.remove import leaving
from kubeboot.operations.remove.leaving import Departure
from kubeboot.operations.up import departures, drained_changes, server_lists
from kubeboot.operations.up.removal_consent import Confirmed
from kubeboot.operations.upgrade import workers as worker_versions
from kubeboot.plans import etcd_plans
from kubeboot.plans import up as plans


class ClusterUpdate:
    """The update of an existing cluster. Nothing is locked unless something changes."""

    def __init__(self, run: FleetRun, cluster: Cluster, locks: Locks) -> None:
        self._run, self._cluster, self._locks = run, cluster, locks
        self._removed: tuple[Machine, ...] = ()
        self._departures: tuple[Departure, ...] = ()
        self._late: list[Departure] = []
        self._endpoint_holder: Machine | None = None
        self._removed_servers = frozenset[str]()
        self._tasks: dict[str, Task] = {}
        self._changes: dict[str, Task] = {}
        self._new: dict[str, Task] = {}
        self._has_changes = False
        self._newcomers: set[str] = set()
        self._stopped: str | None = None
        """Why no further worker is removed."""

    @contextlib.contextmanager
    def connecting_leaving_machines(self, confirmed: Confirmed) -> Iterator[None]:
        """Connect to the machines that leave the cluster or the control plane with the user's consent."""
        run = self._run
        self._removed, demoted = confirmed
        with departures.connecting(run, self._cluster, self._removed, demoted) as self._departures:
            departures.require_clients(run, self._cluster, self._departures)
            self._endpoint_holder = departures.move_endpoint(run, self._cluster, self._departures)
            yield

    def remove_first_machines(self) -> None:
        """Remove the machines that cannot wait until the others have changed."""
        early = [d for d in self._departures if departures.leaves_first(self._run, self._cluster, d)]
        self._late = [each for each in self._departures if each not in early]
        for departure in early:
            self._remove(departure)
        if early:
            self._run.drop_failed()
            self._cluster = discover.refresh(self._cluster)

    def remove_empty_members(self) -> None:
        """Remove the members without data, if there are several: etcd would accept none of them again."""
        run, verdict = self._run, self._run.verdict
        empty = [
            each
            for each in verdict.holders
            if each.name in run.selected
            and each.name in verdict.voters
            and not (each.data or each.is_blocked)
        ]
        etcd = health.find_etcd(run, self._cluster)
        if etcd is None or sum(each.is_down for each in empty) < 2:
            return
        self._locks.lock_fleet()
        for each in (each for each in empty if each.is_down):
            identity = MachineIdentity(each.node_name, addresses=each.addresses)
            plan, access = (
                etcd_plans.plan_removal(run.lead.name, each.name, identity),
                ClusterAccess(etcd=etcd),
            )
            task = Task(run.lead, run.lead.name, plan, self._cluster.api, access)
            run.run_task(task, f"removing the empty etcd member of {each.name}", last=False)

    def join_replacing_load_balancers(self) -> None:
        """Join new load balancers before their clients are checked, if they take over from another one."""
        run, pending = self._run, self._run.pending
        if departures.replaces_load_balancer(self._departures):
            run.pending = tuple(machine for machine in pending if machine.role == "load_balancer")
            with ClusterReadCache() as answers:
                self._add(workers.join(run, self._cluster, self._locks, answers, workers.NewcomersFirst(())))
            run.pending = tuple(machine for machine in pending if machine.role != "load_balancer")

    def plan_machines(self) -> None:
        """Plan a task for each connected machine; new etcd machines must pass preflight first."""
        run, cluster = self._run, self._cluster
        members = run.plan_etcd_machines(cluster)
        machine_preflight.run_preflight(
            run, {name: task for name, task in members.items() if not task.is_member}, cluster
        )
        tasks = run.plan_machines(cluster, run.results.without_failed(members), self._removed)
        self._tasks = expecting_new_members(tasks)

    @contextlib.contextmanager
    def joining_new_workers(self) -> Iterator[tuple[workers.NewcomersFirst, ClusterReadCache]]:
        """While the block runs, connect to the other machines, join new ones and compare existing ones.

        Yields their scheduling order, and the cache of reads from the cluster's servers.
        """
        newcomers = workers.new_machines(self._cluster, self._run.pending)
        turns = workers.NewcomersFirst(machine.name for machine in newcomers)
        self._newcomers |= {machine.name for machine in newcomers}
        with ClusterReadCache() as answers, ThreadPoolExecutor(1) as background:
            joining = background.submit(workers.join, self._run, self._cluster, self._locks, answers, turns)
            yield turns, answers
            self._add(joining.result())

    def _add(self, results: workers.WorkerResults) -> None:
        self._changes |= results.changes
        self._new |= results.new
        self._has_changes |= results.any_new

    def find_changes(self, turns: workers.NewcomersFirst, answers: ClusterReadCache) -> None:
        """Run preflight on new control planes, and compare existing machines with the description."""
        self._new = {name: task for name, task in self._tasks.items() if not task.is_member}
        unchecked = {name: task for name, task in self._new.items() if not _is_etcd(task)}
        machine_preflight.run_preflight(self._run, unchecked, self._cluster)
        turns.wait()
        members = {name: task for name, task in self._tasks.items() if task.is_member}
        self._changes |= machine_changes.find_changes(self._run, members, answers, self._cluster)

    def find_late_server(self) -> str | None:
        """Return a control plane that needs changes, and has connected after the cluster was examined."""
        early = self._run.discovered.failures
        late = (each.name for each in self._run.verdict.evidence.unread if each.name not in early)
        return next((name for name in late if name in self._changes), None)

    def lock_machines(self) -> None:
        """Lock the machines that will change against other runs."""
        tasks = self._run.results.without_failed({**self._changes, **self._new})
        if tasks:
            self._has_changes = True
            self._run.results.fail(self._locks.lock_all(task.machine for task in tasks.values()))

    def install_packages(self) -> None:
        """Install what preflight has found missing on new machines, and check those again."""
        machine_preflight.install_all_packages(self._run, self._new)

    def roll_out_changes(self) -> None:
        """Change etcd machines, control planes, load balancers, then workers; stop at a failure."""
        run = self._run
        new_members = {name: task for name, task in self._new.items() if _is_etcd(task)}
        replaced = worker_versions.find_changing(run, run.results.without_failed(self._changes))
        others = {name: task for name, task in self._changes.items() if name not in replaced}
        # An admission webhook on a broken or drained Node may refuse any object, so that Node comes first.
        has_repairs = self._cluster.moved or any(task.repairs_node for task in self._changes.values())
        lead = {name: others[name] for name in others.keys() & {self._cluster.lead.name}}
        postponed = {name: task for name, task in lead.items() if has_repairs or task.needs_drain}
        for name, task in postponed.items():
            others[name] = dataclasses.replace(task, plan=plans.without_cluster_objects(task.plan))
        reinstalled = [name for name in new_members if any(name == each.name for each in run.members.all)]
        others, new_members = run.results.without_failed(others), run.results.without_failed(new_members)
        problem = self._refused_member() or self._announce_endpoint() or self._import_images()
        broken = {task.on for task in self._changes.values() if task.is_down or _is_broken(task)}
        broken |= {each.node_name for each in run.verdict.lineage.dropped}
        disruptive = [task for task in self._changes.values() if task.disrupts_pods]
        drained = {task.on for task in disruptive if task.needs_drain}
        size = drained_changes.batch_size(run) if drained else None
        if disruptive:
            run.disruptions.begin(disruptive, drained, size)
        emptied = {each.name: each.is_down for each in run.verdict.emptied}
        guarded = find_guarded(run, self._cluster, self._changes.values()).keys()
        for wave in _waves(self._cluster, others, new_members, reinstalled, run.disruptions, emptied):
            if problem is None and _is_vital(wave[0]) and not wave[0].is_down:
                # A reinstalled etcd machine replaces its own dead member.
                joining = {task.on for task in wave if not task.is_member}
                problem = self._wait_until_healthy(broken | joining)
            broken -= {task.on for task in wave}
            if problem is not None:
                run.results.skip([task.name for task in wave], problem)
                continue
            problem = self._run_wave(wave, guarded, size, postponed.keys())
            if wave[0].name in reinstalled and any(map(_is_etcd, others.values())):
                # The plan could not allow the other members to restart while this one was missing.
                problem = problem or f"{wave[0].name} had to join etcd again first"
        if problem is None:
            worker_versions.replace(run, replaced, self._locks)
        else:
            run.results.skip(replaced, problem)
        self._stopped = self._stopped or _failure_of(run, disruptive)
        # A worker's failure does not stop these, because an object may be what it lacks.
        run.run_tasks(run.results.without_failed(postponed), lambda task: "updating the cluster's objects")

    def _run_wave(
        self, wave: Sequence[Task], at_risk: Set[str], size: int | None, postponed: Set[str]
    ) -> str | None:
        """Change these machines, in batches if pods are at risk. Return the reason to skip the others."""
        run, guarded = self._run, {task.name: task for task in wave if task.name in at_risk}
        at_once = {t.name: drained_changes.without_drain(t) for t in wave if t.name not in guarded}
        run.run_tasks(at_once, _stage, last=at_once.keys() - postponed)
        try:
            for batch in run.disruptions.split([*guarded.values()], size):
                _stop_at_failure(run, wave)
                run.disruptions.before(batch)
                self._change_together(batch, postponed)
                _stop_at_failure(run, batch)
                run.disruptions.after(batch)
        except RunStopped as stopped:
            run.results.skip(guarded, str(stopped))
            return str(stopped)
        return _failure_of(run, wave)

    def _change_together(self, batch: Sequence[Task], postponed: Set[str]) -> None:
        run, tasks = self._run, {task.name: task for task in batch}
        if any(task.needs_drain for task in batch):
            run.disruptions.run_together(
                batch,
                lambda task, turn: drained_changes.apply(run, task, turn, last=task.name not in postponed),
            )
        else:
            run.run_tasks(tasks, _stage, last=tasks.keys() - postponed)

    def _refused_member(self) -> str | None:
        """Return the reason to skip the rollout if a control plane or an etcd member has failed preflight.

        The other machines would otherwise get settings that this one, or the stored configuration, lacks.
        """
        members = (task for task in self._tasks.values() if task.is_member and _is_vital(task))
        reason_of, preflight = self._run.results.failure_reason, errors.PreflightFailed.reason
        return _failure_of(self._run, (task for task in members if reason_of(task.name) == preflight))

    def _announce_endpoint(self) -> str | None:
        """Report a move of the endpoint. Return the reason to skip the rollout if its new machine failed."""
        run, holder = self._run, self._endpoint_holder
        old, new = self._cluster.facts.spec.control_plane_endpoint, run.factory.spec.control_plane_endpoint
        if holder is None or old == new:
            return None
        if not run.results.is_good(holder.name):
            return f"the endpoint cannot move to {holder.name}, which failed"
        run.runner.emit(Notice("warning", f"the endpoint moves to {new}: {endpoint_outage(old or '')}"))
        return None

    def _import_images(self) -> str | None:
        """Import new images on the other machines if the lead gets any.

        That control plane applies the DaemonSets, which then replace their pods on all Nodes, and a Node may
        have no registry to pull from. etcd members import one at a time, because a busy disk slows them down.
        Returns the reason to skip the rollout if an import fails.
        """
        run, lead = self._run, self._cluster.lead.name
        changes = run.results.without_failed(self._changes)
        if lead not in changes or not changes[lead].lacks_images:
            return None
        tasks = [
            dataclasses.replace(task, plan=plans.plan_images(task.plan))
            for name, task in changes.items()
            if task.lacks_images and name != lead
        ]
        vital = [task for task in tasks if _is_vital(task)]
        for batch in (*([task] for task in vital), [task for task in tasks if not _is_vital(task)]):
            run.run_tasks({task.name: task for task in batch}, lambda task: "preparing", last=())
        return _failure_of(run, tasks)

    def join_machines(self) -> None:
        """Join new control planes, and workers that had to wait for a load balancer."""
        new = {name: task for name, task in self._new.items() if not _is_etcd(task)}
        self._run.join_all(self._run.results.without_failed(new))

    def remove_machines(self) -> None:
        """Drain and reset machines that left the inventory, unless what should replace them has failed."""
        run, new = self._run, self._newcomers | self._new.keys()
        for departure in self._late:
            peers = run.options.inventory.with_role(departure.role)
            if departure.role == "worker":
                peers = tuple(machine for machine in run.machines if machine.name in new)
            is_node = departure.role in NODE_ROLES
            if problem := _failure_of(run, peers) or (self._stopped if is_node else None):
                self._report(HostFinished(departure.name, "skipped", message=problem, hint=TRY_AGAIN))
            else:
                self._remove(departure)

    def wait_for_workloads(self) -> None:
        """Wait for the workloads that an earlier run has left, unless this one has failed."""
        if all(result.state in GOOD for result in self._run.final_results()):
            with contextlib.suppress(RunStopped):  # The failure is reported, and the later phases still run.
                self._run.disruptions.finish()

    def update_server_lists(self) -> None:
        """Update every haproxy if control planes have joined or left, instead of waiting for its timer."""
        known = {address for address, _ in self._cluster.facts.control_planes}
        known &= {at for n in self._cluster.surroundings.peers if n.control_plane for at in n.addresses}
        planes = (t.node for t in (self._changes | self._new).values() if t.node and t.is_control_plane)
        if self._removed_servers or any(node.address not in known for node in planes):
            server_lists.update_all(self._run, self._locks, self._removed_servers)

    def save_inventory(self) -> None:
        """Store the inventory in the cluster.

        Nothing is stored if a machine is a clone, because the inventory then has a wrong address.
        """
        run = self._run
        reasons = {run.results.failure_reason(machine.name) for machine in run.machines}
        if moved_machine.IS_COPY in reasons:
            return
        if (
            not self._has_changes
            and not self._removed
            and stored_inventory.preview_inventory(run, self._cluster).clean
        ):
            return
        self._locks.lock_fleet()
        stored_inventory.save_inventory(run, self._cluster)

    def _remove(self, departure: Departure) -> None:
        run, cluster = self._run, self._cluster
        self._locks.lock_fleet()
        clients = departures.Clients(run, cluster, self._departures)
        result = leaving.remove_machine(
            run, cluster, departure, lambda: clients.release(departure, self._locks)
        )
        if result.state not in GOOD and departure.is_working:
            self._stopped = f"the run stopped because {departure.name} failed"
        if departure.role == "control_plane" and result.state in GOOD:
            self._removed_servers |= departure.addresses
        if departure.new_role:
            run.results.add(result, last=False)
        else:
            self._report(result)

    def _report(self, removal: HostFinished) -> None:
        self._run.removal_results += (removal,)
        self._run.runner.emit(removal)

    def _wait_until_healthy(self, broken: Set[str]) -> str | None:
        unreachable = _unreachable_members(self._run, self._cluster)
        ignored = broken | self._cluster.mislabelled
        problem = health.wait_until_healthy(self._run, self._cluster, unreachable, ignored)
        return f"the cluster is not healthy: {problem}" if problem else None


def expecting_new_members(tasks: dict[str, Task]) -> dict[str, Task]:
    """Return the tasks such that preflight does not expect etcd on machines that this run starts."""
    if all(task.is_member and not task.is_down for task in tasks.values() if _is_etcd(task)):
        return tasks
    return {name: dataclasses.replace(task, etcd_is_later=True) for name, task in tasks.items()}


def find_guarded(run: FleetRun, cluster: Cluster, changes: Collection[Task]) -> dict[str, Task]:
    """Return the changes that wait for workloads and health checks.

    While a server is repaired, only drains do, and the intact machines whose pools have rules.
    """
    is_repair = any(map(_is_broken, changes))

    def waits(task: Task) -> bool:
        return not cluster.moved and (not is_repair or run.disruptions.has_rules(task))

    intact = (task for task in changes if not (task.is_down or _is_broken(task)))
    return {task.name: task for task in intact if task.needs_drain or (task.disrupts_pods and waits(task))}


def _waves(
    cluster: Cluster,
    changes: Mapping[str, Task],
    new_members: Mapping[str, Task],
    reinstalled: Container[str],
    disruptions: Disruptions,
    emptied: Mapping[str, bool],
) -> Iterator[list[Task]]:
    """Return groups of tasks that run in parallel. Only workers change together, after the canaries.

    Servers that are down come first, and those without data after them: etcd accepts a new member only while
    all others run. `emptied` says which of these have stopped, because the others are still needed for the
    quorum. Reinstalled etcd machines and broken machines follow.
    """
    down = sorted(
        (task for task in changes.values() if task.is_down),
        key=lambda task: (task.name in emptied, not emptied.get(task.name)),
    )
    tasks = sorted(
        (task for task in changes.values() if not task.is_down), key=lambda task: not _is_broken(task)
    )
    planes = sorted(
        (task for task in tasks if task.is_control_plane),
        key=lambda task: (not _is_broken(task), task.name != cluster.lead.name),
    )
    balancers = [task for task in tasks if task.machine.role == "load_balancer"]
    workers = [task for task in tasks if task.machine.role == "worker"]
    workers.sort(key=lambda task: not (task.repairs_node or disruptions.guard.is_unfinished(task.on)))
    waves = (
        *([task] for task in down),
        [task for task in new_members.values() if task.name in reinstalled],
        *([task] for task in tasks if _is_etcd(task)),
        [task for task in new_members.values() if task.name not in reinstalled],
        *([task] for task in (*planes, *balancers)),
        *disruptions.waves(workers),
    )
    return (wave for wave in waves if wave)


def _failure_of(run: FleetRun, tasks: Iterable[Task | Machine]) -> str | None:
    failed = [task.name for task in tasks if not run.results.is_good(task.name)]
    return f"the run stopped because {', '.join(failed)} failed" if failed else None


def _stop_at_failure(run: FleetRun, tasks: Iterable[Task]) -> None:
    if problem := _failure_of(run, tasks):
        raise RunStopped(problem)


def _is_broken(task: Task) -> bool:
    """Return whether the cluster cannot become healthy before this server has been changed."""
    return bool(task.former_addresses) or (task.repairs_node and task.is_control_plane)


def _is_etcd(task: Task) -> bool:
    return task.machine.role == "etcd"


def _is_vital(task: Task) -> bool:
    return task.is_control_plane or _is_etcd(task)


def _stage(task: Task) -> str:
    return "changing" if task.is_member else "joining etcd"


def _unreachable_members(run: FleetRun, cluster: Cluster) -> dict[str, str]:
    """Return a remedy for each unreachable control plane and etcd machine, by its name in the cluster."""
    machines = run.options.inventory.machines
    silent = [m for m in machines if m.role in DISCOVERY_ROLES and run.results.is_unreachable(m.name)]
    dropped = {machine.name: hint for machine, hint in advice.unread_outsiders(run.verdict)}
    return {name: dropped.get(m.name) or _remedy(m, name) for m in silent for name in _names(m, cluster)}


def _names(machine: Machine, cluster: Cluster) -> Iterator[str]:
    yield machine.name
    yield from (peer.name for peer in cluster.surroundings.peers if machine.address in peer.addresses[:1])


def _remedy(machine: Machine, name: str) -> str:
    remove_it = "remove it from the inventory"
    if machine.role == "control_plane":
        exact = name if name == machine.name else member_names.of_node(name)
        remove_it = f"remove it with `kubeboot node remove {arg(exact)} --force` on another control plane"
    return f"{name} does not respond; bring it back, or {remove_it}"
