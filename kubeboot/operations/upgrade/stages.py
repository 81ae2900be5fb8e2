"""The stages in which `upgrade` changes a cluster, and their order.

Each stage starts only after the previous one has been verified. A failure stops the run. The next run resumes
there, because each stage checks the state of the machines.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NoReturn

from kubeboot.artifacts.api import Catalog
from kubeboot.base import waiting
from kubeboot.components.etcd import etcd_version, raft_snapshot, stacked_etcd, v2_store
from kubeboot.components.kubelet import version_change
from kubeboot.components.network import providers
from kubeboot.components.node import drain
from kubeboot.components.upgrade import upgrade_steps
from kubeboot.components.workloads.turns import Turn
from kubeboot.config import endpoint, etcd_flags, versions
from kubeboot.config.node import NODE_ROLES
from kubeboot.engine.events import Notice
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Step
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.options import UpgradeOptions
from kubeboot.fleet.runs import execute, stored_inventory
from kubeboot.fleet.runs.results import RunStopped
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.staged_run import Stage, StagedRun, node_of
from kubeboot.fleet.runs.tasks import Task
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects import object_status
from kubeboot.kube.objects.cluster import kubelet_version
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.records.upgrade_record import held_until
from kubeboot.operations.upgrade import begin, checks, kept_containerd, old_catalogs
from kubeboot.operations.upgrade.begin import NextUpgrade
from kubeboot.operations.upgrade.next_commands import OthersFirst, other_api_servers
from kubeboot.operations.upgrade.snapshot_place import SnapshotPlace
from kubeboot.plans import upgrade as plans
from kubeboot.preflight.upgrade_context import UpgradeContext

WATCH_RECOVERY = 120.0
"""Seconds until all clients watch again after an API outage.

client-go backs off for up to a minute before it reconnects, and again before it relists an expired watch.
"""


class ClusterUpgrade(StagedRun):
    """An upgrade or its rollback. After a failure, the remaining machines are reported as skipped."""

    def __init__(
        self, run: FleetRun, tasks: Mapping[str, Task], upgrade: NextUpgrade, options: UpgradeOptions
    ) -> None:
        if upgrade.record.aborted:  # A rollback may be the repair, and does not depend on other software.
            tasks = {
                name: dataclasses.replace(task, plan=plans.without_pool_software(task.plan))
                for name, task in tasks.items()
            }
        super().__init__(run, tasks, upgrade.record.destination)
        self._upgrade, self._record, self._options = upgrade, upgrade.record, options
        self._stale_proxies = waiting.Deadline(0.0)

    def stages(self, place: SnapshotPlace | None = None) -> tuple[Stage, ...]:
        """Return the stages in order, which differs in a rollback. `place` is the snapshot's location.

        A kubelet of another minor restarts static pods, so a control plane's remaining parts change at once.
        """
        etcd, others = self._names("etcd"), self._names("load_balancer", "worker")
        planes = tuple(task.name for task in self._control_planes())
        holders = etcd or (planes if self._cluster.facts.spec.etcd.external is None else ())
        path, keeper = (place.describe(self._record.destination), (place.task.name,)) if place else ("", ())
        clients, moved = "controller manager, scheduler", "kubelet and containerd, after draining the Node"
        prepare = Stage(
            self.prepare_machines, "copy images and executables to all machines", (*etcd, *planes, *others)
        )
        settings = ", ".join((*self._addons, "the cluster's settings"))
        objects = Stage(self.update_cluster_objects, settings, (self._lead,))
        save = Stage(self.save_etcd, f"save an etcd snapshot to {path}", keeper)
        members = Stage(self.replace_etcd, "etcd: one member at a time, the leader last", holders)
        if self._record.defers_kubelets:
            return (
                prepare,
                Stage(self.record),
                Stage(self.replace_api_servers, "API server: one machine at a time", planes),
                Stage(self.replace_clients, f"{clients}: one machine at a time", planes),
                save,
                members,
                Stage(self.begin_next_minor, "kubectl, the cluster's settings", (*planes, *others)),
            )
        nodes: tuple[Stage, ...]
        data: tuple[Stage, ...] = (save, members)
        if self._restarts_pods:
            first, pods = "API server", clients if etcd else f"{clients}, etcd"
            kubelets = Stage(self.replace_kubelets, moved, others)
            rest = f"kubelet, containerd, {pods}: one control plane at a time"
            whole = Stage(self.replace_control_planes, rest, planes)
            nodes, data = ((kubelets, whole), data) if etcd else ((kubelets, save, whole), ())
        else:
            first = f"API server, {clients}"
            nodes = (Stage(self.replace_kubelets, moved, (*others, *planes)),)
        api_servers = Stage(self.replace_api_servers, f"{first}: one machine at a time", planes)
        if self._record.aborted:
            data = (Stage(self.prepare_etcd), *data, Stage(self.replace_clients))
            return (prepare, Stage(self.record), *data, *nodes, objects, api_servers, Stage(self.finish))
        return (prepare, Stage(self.record), api_servers, objects, *nodes, *data, Stage(self.finish))

    def check(self) -> None:
        """Raise PreflightFailed for everything that would stop the upgrade half-way."""
        self._run.disruptions.require_checks(self.find_disrupted())
        if self._has_begun():
            self.warn_of_edits()
        else:
            tasks = self._tasks.values()
            checks.require_ready(self._run, self._cluster, tasks, self._upgrade, self._options)

    def find_disrupted(self) -> list[Task]:
        """Return the machines with a pool's health check whose kubelets do not have the last version yet."""
        version = (self._record.destination, *self._upgrade.later)[-1]
        checked = (t for t in self._tasks.values() if self._run.disruptions.guard.checks.of_pools(t.name))
        return [task for task in checked if task.machine.host.kubelet_version() != version]

    def _has_begun(self) -> bool:
        """Return whether the upgrade is recorded. After that, failed checks no longer stop it."""
        current = self._cluster.facts.upgrade
        return current is not None and not current.finished

    def prepare_machines(self) -> None:
        """Copy the images and executables to all machines."""
        self._announce("copying images and executables to all machines; nothing is restarted")
        version, size = self._record.destination, self._options.batch_size(len(self._with_role("worker")))
        context = self._read_nodes(self._tasks.values(), version)
        behind = {node.name for node in context.nodes if node.version != version or node.is_upgrading}
        self._run.disruptions.begin(
            (t for t in self._tasks.values() if t.on in behind), context.drained, size
        )
        self._prepare_all(self._plan_preparation)

    def _plan_preparation(self, task: Task) -> Plan:
        source = self._run.factory.sources.source_for(task.machine)
        plan = plans.plan_preparation(task.plan, node_of(task), source)
        trials = () if self._has_begun() else self._trial_steps(task)
        return dataclasses.replace(plan, steps=(*plan.steps, *trials, *self._raft_snapshot_steps(task)))

    def _raft_snapshot_steps(self, task: Task) -> tuple[Step, ...]:
        """Return the step that an etcd member needs before a version that cannot replay all of its log."""
        has_member = any(step.id == stacked_etcd.MANIFEST for step in task.plan.steps)
        after = etcd_version.minor(etcd_flags.etcd_minor(self._record.destination))
        if not has_member or after <= raft_snapshot.LAST_MINOR:
            return ()
        title = "Make etcd take a raft snapshot"
        return (raft_snapshot.EnsureRaftSnapshot(id="upgrade/raft-snapshot", title=title, on=task.on),)

    def _trial_steps(self, task: Task) -> tuple[Step, ...]:
        """Return the checks that run a program on the machine, which `upgrade plan` therefore leaves out."""
        ignored = {name.lower() for name in self._run.factory.ignored}
        steps = () if ignored & {"containerdconfig", "all"} else kept_containerd.preparation_steps(task.plan)
        before, after = map(etcd_flags.etcd_minor, (self._record.source, self._record.destination))
        if before == v2_store.LAST_MINOR != after and not ignored & {"etcdv2store", "all"}:
            title = "Check for keys in the etcd v2 store"
            steps += (v2_store.RequireEmptyV2Store(id="upgrade/v2-store", title=title, on=task.on),)
        return steps

    def record(self) -> None:
        """Record the upgrade, so that every workstation can continue it and no other run interferes."""
        record = self._record
        if record.source == record.target:
            return
        catalogs: Mapping[str, Catalog] = {}
        if not record.aborted and not self._has_begun():
            catalogs = old_catalogs.find(self._run, record.source)
        elif not record.aborted:  # this run may reach machines that the first one did not
            stored = upgrade_steps.read_catalogs(self._cluster.api)
            completed = old_catalogs.complete(self._run, stored)
            catalogs = {} if completed == stored else completed
        self._run_on_lead(plans.plan_record(self._lead, record, catalogs.values()), "recording")

    def replace_api_servers(self) -> None:
        """Replace the API servers one at a time, with the components that need not wait for a kubelet."""
        if self._record.aborted:
            self._require_no_newer_workers()
        clients = "" if self._restarts_pods else ", controller managers and schedulers"
        self._announce(f"replacing API servers{clients}, one machine at a time")
        for task in self._control_planes():
            plan = plans.plan_control_plane(
                task.plan, node_of(task), self._port, has_clients=not self._restarts_pods
            )
            self._run_when_healthy(task, plan, "replacing the API server")
        self._require_api_servers()
        if len(self._control_planes()) == 1 and "kube-proxy" not in self._network_addons:
            self._stale_proxies = waiting.Deadline(WATCH_RECOVERY, is_exact=True)

    def replace_clients(self) -> None:
        """Replace controller managers and schedulers alone, unless they are replaced with their kubelets."""
        if self._restarts_pods and not self._record.defers_kubelets:
            return
        self._announce("replacing controller managers and schedulers")
        for task in self._control_planes():
            plan = (
                plans.plan_clients_on_old_kubelet(task.plan, node_of(task))
                if self._record.defers_kubelets
                else plans.plan_clients(task.plan)
            )
            self._run_when_healthy(task, plan, "replacing the controller manager")

    def update_cluster_objects(self) -> None:
        """Replace CoreDNS, kube-proxy and flannel, and the settings that joining machines read."""
        parts = " and ".join(filter(None, (", ".join(self._addons), "the cluster's settings")))
        self._announce(f"updating {parts}")
        self._require_images()
        lead = self._tasks[self._lead]
        self._run_when_healthy(lead, plans.plan_cluster_objects(lead.plan), "updating the cluster's objects")
        self._report_other_daemon_sets()

    def replace_kubelets(self) -> None:
        """Replace the kubelet and the runtime on one worker, and then on the others.

        Control planes follow one by one, unless they are replaced as a whole.
        """
        self._announce("replacing kubelets and containerd, draining Nodes first where needed")
        self.reconnect_workers()
        # Workers that an interrupted run has cordoned come first, so that they can take the others' pods.
        cordoned = {node.name for node in self._run.disruptions.guard.read_nodes() if node.is_upgrading}
        workers = sorted(self._with_role("worker"), key=lambda task: task.on not in cordoned)
        for task in self._with_role("load_balancer"):
            self._replace_together([task])
        for batch in self._run.disruptions.batches(workers, self._options.batch_size(len(workers))):
            self._replace_together(batch)
        if not self._restarts_pods:
            self.replace_control_planes()

    def reconnect_workers(self) -> None:
        """Reconnect the kubelets that need a drain, but whose Nodes do not show their current state."""
        if not self._options.drains:
            return
        nodes = {node.name: node for node in self._run.disruptions.guard.read_nodes()}

        def reconnect(task: Task) -> None:
            running, node = version_change.other_minor(task.plan, task.machine.host), nodes.get(task.on)
            if running and node and not (node.reports and node.version == running):
                self._run_plan(task, plans.plan_reconnection(task.plan, task.on, running), "reconnecting")

        self._run.results.on_each({task.name: task for task in self._with_role("worker")}, reconnect)
        self._stop_at_failure()

    def replace_control_planes(self) -> None:
        """Replace the remaining components on one control plane at a time, the etcd leader last."""
        for task in sorted(self._control_planes(), key=self._leads_etcd):
            self._replace_together([task])

    def prepare_etcd(self) -> None:
        """Make etcd write its data in a format that its earlier version can read."""
        if self._etcd() is not None:
            self._run_on_lead(plans.plan_storage(self._lead, self._image("etcd")), "preparing etcd")

    def replace_etcd(self) -> None:
        """Replace the etcd members one at a time, the leader last."""
        version = self._run.factory.spec.kubernetes_version
        dedicated = self._with_role("etcd")
        planes = () if dedicated or self._etcd() is None else self._control_planes()
        if members := sorted((*dedicated, *planes), key=self._leads_etcd):
            self._announce("replacing etcd, one member at a time")
        for task in members:
            plan = (
                plans.plan_etcd_machine(task.plan, node_of(task), restarts_pods=self._restarts_pods)
                if dedicated
                else plans.plan_etcd(task.plan, node_of(task), self._port)
            )
            if dedicated and self._run.disruptions.has_rules(task) and _has_changes(task, plan):
                self._run.disruptions.check([task])
            self._run_when_healthy(task, plan, f"replacing etcd for {version}")

    def begin_next_minor(self) -> None:
        """Record the next minor at once: the upgrade is unfinished until the kubelets have followed.

        Every machine keeps this minor's executables and images, so that the next one can be rolled back.
        """
        self._announce(f"kubelets and addons stay as they are until {self._record.kubelet_target}")
        self._run_all(self._tasks.values(), "replacing kubectl", lambda task: plans.plan_kubectl(task.plan))
        lead = self._tasks[self._lead]
        self._run_when_healthy(lead, plans.plan_settings(lead.plan), "updating the cluster's settings")
        following = self._record.followed_by(self._upgrade.later[0])
        catalogs = self._run.factory.sources.catalogs().values()
        self._run_on_lead(plans.plan_record(self._lead, following, catalogs), "recording")
        self.report_finished()

    def clean_up(self, *, last: bool = True) -> None:
        """Unpin the old images, and remove the copies of executables that no rollback needs."""
        kept = () if self._record.aborted else tuple(upgrade_steps.read_catalogs(self._cluster.api).values())
        self._run_all(
            self._tasks.values(),
            "finishing",
            lambda task: plans.plan_end(task.on, node_of(task).role, self._catalog(task.machine), kept),
            last=last,
        )

    def finish(self) -> None:
        """Clean up, store the inventory, and record that the upgrade has finished."""
        record = self._record
        self._require_recovered()
        self.clean_up()
        if not self._options.is_local:
            self._spread_dns()
            stored_inventory.save_inventory(self._run, self._cluster)
        if record.source != record.target:
            self._run_on_lead(plans.plan_record(self._lead, record.ended()), "recording")
        self._finish_other_nodes()

    def save_etcd(self) -> None:
        """Save an etcd snapshot before the first member gets another version."""
        place = checks.find_snapshot_place(self._run, self._cluster, self._tasks.values())
        if place is None:
            return
        version = self._record.destination
        self._run_when_healthy(
            place.task, place.plan(version, *self._upgrade.later[-1:]), "saving an etcd snapshot"
        )
        message = (
            f"saved an etcd snapshot to {place.path(version)}; it is kept until a later upgrade saves another"
        )
        self._run.runner.emit(Notice("info", message, place.task.name))

    # One machine, or several at once.

    def _replace_together(self, batch: Sequence[Task]) -> None:
        self._require_healthy()
        if draining := self._find_draining(batch):
            self._wait_for_proxies()
        tasks = {task.name: task for task in batch}
        changes = self._run.results.on_each(
            tasks, lambda task: task.name in draining or _has_changes(task, self._plan_machine(task))
        )
        self._stop_at_failure()
        is_unfinished = self._run.disruptions.guard.is_unfinished
        with self._disrupting([task for task in batch if changes[task.name] or is_unfinished(task.on)]):
            self._run_together(
                batch,
                lambda task, turn: self._replace_kubelet(
                    task, turn, task.name in draining, changes[task.name]
                ),
            )

    def _wait_for_proxies(self) -> None:
        """Wait until another Service proxy watches again, or it would send traffic to evicted pods.

        Proxies do not report the state of their watches. kubeboot's kube-proxy has just been restarted.
        """
        if seconds := self._stale_proxies.remaining:
            agent = providers.of(self._run.factory.spec).agent
            proxy = agent.title if agent else "your Service proxy"
            self._announce(f"waiting {seconds:.0f} s for {proxy} to reconnect to the API server")
            self._run.runner.stop.wait(seconds)
            self._require_healthy()

    def _plan_machine(self, task: Task) -> Plan:
        version, restarts = self._run.factory.spec.kubernetes_version, self._restarts_pods
        agents = providers.of(self._run.factory.spec).daemon_sets()
        return plans.plan_machine(
            task.plan, node_of(task), version, self._port, restarts_pods=restarts, agents=agents
        )

    def _replace_kubelet(self, task: Task, turn: Turn | None, drains: bool, has_changes: bool) -> None:
        """Replace everything on one machine."""
        run, name = self._run, node_of(task).name
        if drains:
            self._report_slow_pods(task, turn)
            seconds, ignored = run.options.drain_seconds, run.factory.ignored
            plan = plans.plan_drain(task.on, name, seconds, turn, warns=turn is not None, ignored=ignored)
            self._run_plan(task, plan, "draining")
        if has_changes and run.results.is_good(task.name):
            if turn:
                turn.stop_pods(reboots=False)
            self._run_plan(task, self._plan_machine(task), "replacing the kubelet")
            if not self._run.results.is_good(task.name):
                return  # a Node whose kubelet failed keeps its cordon, and gets no pods
        if task.machine.role in NODE_ROLES:
            self._uncordon(task, name)

    def _uncordon(self, task: Task, node: str) -> None:
        plan = plans.plan_uncordon(task.on, node, self._record.destination)
        result = self._run.runner.run(dataclasses.replace(task, plan=plan), "uncordoning")
        if result.message:
            self._run.results.add(result)

    def _find_draining(self, batch: Sequence[Task]) -> frozenset[str]:
        """Return the machines to drain first."""
        names = {task.on: task.name for task in batch if task.machine.role in NODE_ROLES}
        if not (names and self._options.drains):
            return frozenset()
        context = self._read_nodes(batch, self._run.factory.spec.kubernetes_version)
        return frozenset(names[node] for node in context.drained & names.keys())

    def list_drained(self, version: str) -> tuple[str, ...]:
        """Return the Nodes that are drained on the way to this version."""
        return tuple(sorted(self._read_nodes(self._tasks.values(), version).drained))

    def _read_nodes(self, tasks: Iterable[Task], version: str) -> UpgradeContext:
        """Return the Nodes, and which of these machines are drained on the way to this version."""
        nodes, view = (
            frozenset(task.on for task in tasks if self._options.drains),
            self._run.disruptions.guard.view,
        )
        return UpgradeContext(
            self._cluster.api, self._record.source, version, None, machines=nodes, view=view
        )

    def _report_slow_pods(self, task: Task, turn: Turn | None) -> None:
        pods = turn.evictable() if turn else drain.evictable(self._cluster.api, task.on)
        if text := drain.describe_slow_pods(pods, self._run.options.drain_seconds):
            self._run.runner.emit(Notice("info", f"waiting for pods to terminate: {text}", task.name))

    # Properties and checks that the stages use.

    @property
    def _addons(self) -> tuple[str, ...]:
        return (*(("CoreDNS",) if self._cluster.facts.spec.dns.managed else ()), *self._network_addons)

    @property
    def _network_addons(self) -> tuple[str, ...]:
        """The networking addons that run on every Node and that kubeboot manages."""
        unused = endpoint.unused_components(self._cluster.facts.spec)
        return tuple(name for name in ("kube-proxy", "flannel") if name not in unused)

    @property
    def _port(self) -> int:
        return self._run.factory.spec.api_server.bind_port

    @property
    def _restarts_pods(self) -> bool:
        """Whether the new kubelets restart static pods, so that all of them are replaced together."""
        return versions.is_other_minor(self._record.source, self._record.target)

    def _image(self, component: str) -> str:
        return self._catalog(self._cluster.lead).image(component).name

    def _catalog(self, machine: ConnectedMachine) -> Catalog:
        return self._run.factory.sources.source_for(machine).catalog()

    def _stop_for(self, nodes: Collection[str], why: str) -> NoReturn:
        """Stop until these Nodes have followed. This is a failure only if the run had an inventory."""
        if self._options.is_local:
            self._announce(f"the remaining stages have to wait, because {why}")
            raise OthersFirst(tuple(sorted(nodes)))
        raise RunStopped(
            f"{why}; run `sudo kubeboot upgrade node` on those machines, then run this command again"
        )

    def _require_api_servers(self) -> None:
        """Stop unless all API servers are upgraded, because no kubelet or addon may be newer than them."""
        target = self._run.factory.spec.kubernetes_version
        planes = {node_of(task).name for task in self._control_planes()}
        workers = {task.on for task in self._with_role("worker")}  # A mirror pod can have any label.
        behind = other_api_servers(self._cluster.api, target) - planes - workers
        if behind and not self._record.aborted:
            self._stop_for(behind, f"the API servers on {', '.join(sorted(behind))} are older than {target}")

    def _require_no_newer_workers(self) -> None:
        """Stop a rollback before an API server becomes older than a running worker outside this run."""
        minor = begin.parse_version(self._record.destination).minor
        reached = {task.on for task in self._tasks.values()}
        newer = [
            node.name
            for node in self._run.disruptions.guard.read_nodes()
            if node.reports and not node.is_control_plane and node.name not in reached
            if (version := versions.parse(node.version)) and version.minor > minor
        ]
        if newer:
            self._stop_for(newer, f"the kubelets on {shortened(newer)} would be newer than the API servers")

    def _require_images(self) -> None:
        """Require the new addon images on machines outside this run if they cannot pull them.

        A machine that is down stays cordoned until `upgrade node` brings the images, as Services need them.
        """
        had_them = self._record.aborted and not self._record.kubelet_source
        if not self._run.factory.spec.artifacts.is_offline or had_them:
            return
        wanted = {self._image(name) for name in self._network_addons}
        lacking = [node for node in self._other_nodes() if not wanted <= _images(node)]
        if ready := [str(node["metadata"]["name"]) for node in lacking if object_status.is_ready(node)]:
            self._stop_for(ready, f"the new {self._network_addons[0]} image is missing on {', '.join(ready)}")
        if off := [str(node["metadata"]["name"]) for node in lacking]:
            plan = plans.plan_hold(self._lead, off, self._record.destination)
            self._run_on_lead(plan, "cordoning machines that are down")

    def _other_nodes(self) -> list[Object]:
        """Return the Nodes of the machines that this run does not reach."""
        reached = {task.node.name for task in self._tasks.values() if task.node}
        nodes = self._cluster.api.list(
            "v1", "Node", keep=lambda node: None if node["metadata"]["name"] in reached else node
        )
        return [node for node in nodes if node is not None]

    def _finish_other_nodes(self) -> None:
        """Report the machines that still have another version, and uncordon the upgraded ones."""
        version, others = self._record.destination, []
        for node in self._other_nodes():
            name, running = str(node["metadata"]["name"]), kubelet_version(node)
            if upgrade_steps.may_uncordon(node, version):
                self._run_on_lead(plans.plan_uncordon(self._lead, name, version), "uncordoning")
            if running != version:
                others.append(f"{name} ({running}{', cordoned' if held_until(node) else ''})")
        if others:
            message = f"these Nodes do not run {version} yet: {shortened(others)}"
            if not self._options.is_local:  # a local run ends with a list of the next commands
                message += "; run `sudo kubeboot upgrade node` on each of them"
            self._run.runner.emit(Notice("warning", message))


def _images(node: Object) -> set[str]:
    """Return the names of the images that the Node's machine had when it last reported."""
    return {name for image in node["status"].get("images") or () for name in image.get("names") or ()}


def _has_changes(task: Task, plan: Plan) -> bool:
    return not execute.preview_alone(dataclasses.replace(task, plan=plan)).clean
