"""The phases in which a restore differs from the creation of a cluster; `restore.py` has their order."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable

from kubeboot.cluster.protections import report as undone
from kubeboot.cluster.protections import revocations
from kubeboot.components.cluster import identity
from kubeboot.engine.events import HostFinished, Notice, StepFinished, UndoneProtection
from kubeboot.engine.plan import Plan
from kubeboot.fleet.access.connect import DISCOVERY_ROLES
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.access.locks import Locks
from kubeboot.fleet.discovery import discover, machine_state, record
from kubeboot.fleet.discovery import members as cluster_members
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.options import UpgradeOptions
from kubeboot.fleet.runs import execute, health, machine_preflight, pod_traffic
from kubeboot.fleet.runs.results import report_steps
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.tasks import Task
from kubeboot.kube.clients.cached import ClusterReadCache
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.kube.objects.names import shortened
from kubeboot.operations.backup import protections, report, settings
from kubeboot.operations.backup.contents import Backup
from kubeboot.operations.backup.plans import restore
from kubeboot.operations.backup.tasks import RestoreTasks
from kubeboot.operations.up.create import FirstMachineFailed, NewCluster
from kubeboot.operations.upgrade import workers
from kubeboot.plans.settings import over_node_options


class RestoredCluster(NewCluster):
    """A cluster that starts on one machine with the data of a backup."""

    def __init__(self, run: FleetRun, locks: Locks, factory: RestoreTasks, upgrade: UpgradeOptions) -> None:
        super().__init__(run, locks)
        self._factory, self._backup, self._upgrade = factory, factory.backup, upgrade
        self._comparisons: dict[str, report.Comparison] = {}
        self._undone: tuple[UndoneProtection, ...] = ()

    @property
    def lost_nodes(self) -> tuple[NodeInfo, ...]:
        """The Nodes of the backup that no longer have a machine."""
        nodes = (task.node for task in self._tasks.values())
        return settings.lost_nodes(self._backup.nodes, {node.name: node for node in nodes if node})

    @property
    def absent_workers(self) -> tuple[str, ...]:
        """The Nodes of the backup that may still run, but that this run does not reconnect."""
        known = {task.on for name, task in self._tasks.items() if self._run.results.is_good(name)}
        known |= {node.name for node in self.lost_nodes}
        return tuple(
            node.name for node in self._backup.nodes if node.name not in known and not node.control_plane
        )

    def require_members(self) -> None:
        """Change nothing unless all control planes and etcd machines can be set up."""
        if failed := self._failed_members():
            raise FirstMachineFailed(f"the cluster was not restored, because {', '.join(failed)} failed")

    def _failed_members(self) -> list[str]:
        members = (machine.name for machine in self._run.machines if machine.role in DISCOVERY_ROLES)
        return [name for name in members if not self._run.results.is_good(name)]

    def compare_survivors(self) -> None:
        """Report what the restore undoes on the workers and load balancers, and what it leaves."""
        run = self._run
        self._comparisons = run.results.on_each(
            {name: self._tasks[name] for name in self._survivors},
            lambda task: report.compare(self._factory, task, drains=self._upgrade.drains),
        )
        for text in report.grouped(self._comparisons):
            run.runner.emit(Notice("warning", text))
        balancers = cluster_members.read_load_balancers(self._backup.api)
        facts = {name: machine.facts for name, machine in self._machines.items()}
        if unlisted := balancers.without(run.machines, facts):
            text = f"this run does not reconnect {cluster_members.describe(unlisted)}"
            removal = "sudo kubeboot node remove load-balancer/ADDRESS --force"
            advice = f"if one no longer serves this cluster, run `{removal}`"
            run.runner.emit(Notice("warning", f"{text}; {advice} on a restored control plane"))
        if absent := self.absent_workers:
            text = f"these workers are not part of this run, so they were not checked: {shortened(absent)}"
            version = run.factory.spec.kubernetes_version
            run.runner.emit(Notice("warning", f"{text}; their kubelets must not be newer than {version}"))

    def report_protections(self, saved: Backup, cluster_flags: str) -> None:
        """Report the protections that the restore undoes, with the commands that reinstate them."""
        nodes = {task.on for task in self._tasks.values()}
        workers = [self._factory.survivors[n] for n, m in self._survivors.items() if m.role == "worker"]
        compared = protections.compare(saved, self._factory, nodes, workers)
        self._undone = undone.warnings(compared, cluster_flags)
        for notice in (*revocations.notices(compared), *self._undone):
            self._run.runner.emit(notice)

    @property
    def _survivors(self) -> dict[str, ConnectedMachine]:
        """The surviving workers and load balancers that have not failed."""
        machines = self._run.results.without_failed(self._machines)
        return {n: m for n, m in machines.items() if n in self._factory.survivors and m.role != "etcd"}

    def preview(self) -> None:
        """Report the steps that can be planned before the cluster runs, and what follows them."""
        run = self._run
        with ClusterReadCache() as answers:
            previews = run.results.on_each(
                run.results.without_failed(self._tasks),
                lambda task: execute.preview(machine_preflight.with_missing_packages(run, task), answers),
            )
        for name, preview in previews.items():
            steps = (*preview.steps, *self._later(name))
            run.results.add(report_steps(name, steps, run.runner.emit))

    def _later(self, name: str) -> Iterable[StepFinished]:
        if name in self._comparisons:
            yield from self._comparisons[name].steps
        elif name != self._first.name and name not in self._factory.survivors:
            yield StepFinished("join", name, "Join the restored cluster", "later", 0.0, 0.0)
        if name == self._control_plane.name:
            yield from report.later(restore.plan_removal(name, self.lost_nodes, self._factory.spec), name)

    def record_start(self) -> None:
        """Record the restore and the cluster ID first, so that a later run recognizes the other machines."""
        task = self._tasks[self._control_plane.name]
        plan = dataclasses.replace(
            task.plan, steps=(identity.record_step(task.on, self._factory.cluster_id),)
        )
        plan = restore.with_start_record(plan, task.on, self._backup.sha256)
        self._run.run_task(dataclasses.replace(task, plan=plan), "restoring", last=False)
        self._require_first_machines()

    def start_first_machine(self) -> None:
        """Start etcd's first member; meanwhile prepare the new machines and redirect the surviving ones."""

        def stage(task: Task) -> str:
            if task.name in self._factory.survivors:
                return "reconnecting"
            return "restoring" if task.name == self._first.name else "preparing"

        self._run.run_tasks(self._run.results.without_failed(self._tasks), stage, last=())
        self._require_first_machines()

    def create_control_plane(self) -> None:
        run, etcd = self._run, self._run.etcd
        if etcd is not None:
            run.factory = run.factory.with_etcd_members(etcd, run.factory.spec)
            run.run_task(
                run.factory.create_cluster(self._control_plane, etcd.client_files), "restoring", last=False
            )
            run.results.add(HostFinished(etcd.first.name, "ok"))
            self._require_first_machines()

    def join_machines(self) -> None:
        """Join the new machines, and reconnect the surviving ones."""
        run, cluster = self._run, self._read_cluster()
        if not record.read_record(self._backup.api).node:  # with a KMS provider, only the API can decrypt it
            spec = over_node_options(run.factory.spec, record.read_node_options(cluster.api))
            run.factory = dataclasses.replace(run.factory, spec=spec)
        names = {task.on for task in self._tasks.values()}
        self._remove(cluster, (node for node in self.lost_nodes if node.name in names))
        others = {
            n: m for n, m in self._machines.items() if m is not self._control_plane and m.role != "etcd"
        }
        tasks = run.join_tasks(others, cluster)
        for name in self._survivors:
            task = tasks.pop(name)
            if not self._factory.survivors[name].is_replacing:
                tasks[name] = dataclasses.replace(task, plan=self._factory.plan_reconnection(task))
        complete = tasks.keys() - set(filter(self._factory.replaces_kubelet, self._survivors))
        balancers = {name: task for name, task in tasks.items() if task.machine.role == "load_balancer"}
        for batch in (balancers, {name: task for name, task in tasks.items() if name not in balancers}):
            run.run_tasks(
                batch,
                lambda task: "reconnecting" if task.name in self._factory.survivors else "joining",
                complete,
            )

    def remove_lost_nodes(self) -> None:
        """Remove the lost Nodes last, so that no new Node gets a pod CIDR that is still routed elsewhere."""
        names = {task.on for task in self._tasks.values()}
        self._remove(self._read_cluster(), (node for node in self.lost_nodes if node.name not in names))

    def _remove(self, cluster: Cluster, lost: Iterable[NodeInfo]) -> None:
        current = {node.name: node.machine_id for node in cluster.surroundings.peers}
        unclaimed = (node for node in lost if current.get(node.name, node.machine_id) == node.machine_id)
        self._run_on_first(cluster, restore.plan_removal(cluster.lead.name, unclaimed, self._factory.spec))

    def wait_for_addons(self) -> None:
        """Wait for DNS and the addons, unless their pods may be on a machine that is not connected."""
        run = self._run
        if self._is_complete and not self.absent_workers:
            task = run.join_task(self._control_plane, self._read_cluster())
            run.run_task(task, "waiting for DNS and addons", last=False)
            self._require_first_machines()

    def replace_kubelets(self) -> None:
        """Give the survivors the cluster's version, with the drains and batches of an upgrade."""
        run = self._run
        machines = {n: m for n, m in self._survivors.items() if self._factory.replaces_kubelet(n)}
        if not machines:
            return
        cluster = self._read_cluster()
        tasks = run.results.on_each(machines, lambda machine: run.join_task(machine, cluster))

        def only(make: Callable[[Plan, str], Plan]) -> dict[str, Task]:
            return {
                name: dataclasses.replace(task, plan=make(task.plan.only(lambda step: False), task.on))
                for name, task in run.results.without_failed(tasks).items()
            }

        pending = only(lambda plan, host: restore.with_pending(plan, host, "kubelet", self._backup.sha256))
        run.run_tasks(pending, lambda task: "preparing", last=())
        workers.replace(run, run.results.without_failed(tasks), self._locks, self._upgrade, is_restore=True)
        run.run_tasks(only(restore.without_pending), lambda task: "finishing")

    @property
    def _is_complete(self) -> bool:
        return all(self._run.results.is_good(machine.name) for machine in self._run.machines)

    def finish(self) -> None:
        """Record the end of the restore, unless a machine has failed: a rerun continues with that machine."""
        run, cluster, first = self._run, self._read_cluster(), self._control_plane
        if self._is_complete:
            self._run_on_first(cluster, restore.plan_end(first.name, self._backup.sha256))
        run.results.add(HostFinished(first.name, "ok"))
        for change in self._backup.changes:
            run.runner.emit(Notice("warning", f"{change.progress}; {change.hint}"))
        for notice in undone.reminder(self._undone):
            run.runner.emit(notice)

    def check_pod_traffic(self) -> None:
        """During a switch, survivors still use the former backend, which the new machines do not have."""
        run = self._run
        has_survivors = any(m.role == "worker" and m.name in self._survivors for m in run.machines)
        if has_survivors and self._factory.is_switching:
            message = "pods on the surviving workers may be cut off until `kubeboot up` finishes the switch"
            run.runner.emit(Notice("warning", f"pod traffic and DNS were not checked: {message}"))
        else:
            pod_traffic.check(run, self.absent_workers)

    def _run_on_first(self, cluster: Cluster, plan: Plan) -> None:
        if plan.steps:
            self._run.run_task(
                Task(cluster.lead, cluster.lead.name, plan, cluster.api), plan.title, last=False
            )
        self._require_first_machines()

    def _read_cluster(self) -> Cluster:
        """Return the cluster without the lost machines, which its objects still refer to for a while."""
        run, first = self._run, self._control_plane
        health.wait_for_api((first,), run.runner)
        cluster = discover.first_ready_api([machine_state.read_control_plane(first)])
        if cluster is None:
            raise FirstMachineFailed(f"the API server on {first.name} does not respond")
        addresses, port = self._factory.api_servers, run.factory.spec.api_server.bind_port
        servers = (server for server in cluster.facts.control_planes if server[0] in addresses)
        facts = dataclasses.replace(
            cluster.facts, control_planes=tuple(sorted({(addresses[0], port), *servers}))
        )
        lost = {(node.name, node.machine_id) for node in self.lost_nodes}
        peers = tuple(node for node in cluster.surroundings.peers if (node.name, node.machine_id) not in lost)
        surroundings = dataclasses.replace(cluster.surroundings, peers=peers)
        run.cluster = dataclasses.replace(cluster, facts=facts, surroundings=surroundings)
        return run.cluster
