"""The stages in which `adopt` takes over a cluster from kubeadm, one machine at a time.

A failure stops the run. The next run resumes there, because each stage checks the state of the machines.
"""

from __future__ import annotations

import dataclasses
import itertools
import math
from collections.abc import Mapping, Sequence

from kubeboot.base.paths import SUPER_ADMIN_CONF
from kubeboot.cluster.setup import kubelet_verification
from kubeboot.components.etcd import local_member, own_snapshots
from kubeboot.config import endpoint
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Notice
from kubeboot.engine.step import Step
from kubeboot.fleet.discovery import discover
from kubeboot.fleet.runs import staged_run, stored_inventory
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.staged_run import Stage, node_of
from kubeboot.fleet.runs.tasks import Task
from kubeboot.host import batch_reads
from kubeboot.kube.records.adoption_record import Adoption
from kubeboot.operations.adopt import plans
from kubeboot.operations.adopt.begin import FoundCluster
from kubeboot.operations.adopt.kubelet_restarts import KubeletRestarts
from kubeboot.operations.adopt.plans import AdoptedMachine
from kubeboot.operations.adopt.steps import adopted_machine
from kubeboot.pki.build import KeyPair
from kubeboot.plans.upgrade import plan_snapshot

SHARE = 0.1
"""The fraction of the workers whose kubelets restart at the same time."""


class ClusterAdoption(KubeletRestarts):
    """An adoption. After a failure the remaining machines are reported as skipped."""

    def __init__(self, run: FleetRun, found: FoundCluster, record: Adoption) -> None:
        super().__init__(run, found.tasks, "adopting")
        self._record, self._found = record, found
        self._use_tasks(found.tasks)

    def _use_tasks(self, tasks: Mapping[str, Task]) -> None:
        self._tasks, self._cluster = tasks, staged_run.require_cluster(self._run)
        self._machines = {name: self._adopted_machine(task) for name, task in tasks.items()}

    def _adopted_machine(self, task: Task) -> AdoptedMachine:
        founded = task.is_control_plane and task.machine.host.stat(SUPER_ADMIN_CONF) is not None
        first = self._first_steps(task) if task.name in self._found.kubelets else ()
        return AdoptedMachine(task.plan, node_of(task), self._spec, founded, first)

    def _first_steps(self, task: Task) -> tuple[Step, ...]:
        kept = self._found.kubelets[task.name].kept
        steps = adopted_machine.file_steps(
            task.on, kept, has_kubeadm="kubeadm" in task.machine.facts.commands
        )
        if task.machine.role != "worker":
            return steps
        shared = self._cluster.shared_files
        authority = KeyPair(shared["ca.crt"], shared["ca.key"])
        return (*steps, *adopted_machine.worker_steps(self._spec, node_of(task), authority))

    @property
    def _spec(self) -> ClusterSpec:
        return self._cluster.facts.spec

    def stages(self) -> tuple[Stage, ...]:
        """Return all stages in order.

        Workers come before control planes, so that their haproxy can fail over when an API server restarts.
        Static pods come last, so that API servers can verify kubelets once all of them have certificates.
        """
        planes = tuple(task.name for task in self._control_planes())
        workers = self._names("worker")
        lead = (self._lead,)
        return (
            Stage(self.finish_kubelets),
            Stage(self.prepare_machines, "copy images and executables", (*planes, *workers)),
            Stage(self.record, "back up etcd and the objects that will change", lead),
            Stage(self.grant_rights, "apply RBAC objects, and approve kubelets' certificates", planes),
            Stage(self.replace_kubelets, "restart the kubelet while pods keep running", (*workers, *planes)),
            Stage(self.replace_addons, f"restart {self._addons}, pod by pod" if self._addons else "", lead),
            Stage(self.replace_static_pods, "restart the static pods, one machine at a time", planes),
            Stage(self.finish, "record the cluster's settings", lead),
        )

    def finish_kubelets(self) -> None:
        """Finish replacing the kubelets that an interrupted run left stopped, before any health check."""
        self._run.disruptions.begin(task for task in self._tasks.values() if task.name in self._found.foreign)
        if stopped := self._find_stopped() if self._was_interrupted else []:
            self._replace_kubelets(stopped)

    def prepare_machines(self) -> None:
        """Copy the images and executables to all machines."""
        self._announce("copying images and executables to all machines; nothing is restarted")
        sources = self._run.factory.sources
        self._prepare_all(lambda task: self._machines[task.name].prepare(sources.source_for(task.machine)))

    def record(self) -> None:
        """Back up etcd and record the adoption, so any workstation can resume it and no run interferes."""
        lead, existing = self._tasks[self._lead], self._cluster.facts.adoption
        if existing is None or not existing.started_at:
            self._save_etcd(lead)
        self._run_on_lead(plans.plan_record(lead.on, lead.plan, self._record), "recording")

    def _save_etcd(self, lead: Task) -> None:
        view = lead.machine.view()
        member = batch_reads.fetch_and_read(view, lambda: local_member.find_member(view))
        if member is None or self._etcd() is None:
            return
        catalog = self._run.factory.sources.source_for(lead.machine).catalog()
        member = dataclasses.replace(member, image=catalog.image("etcd").name)  # kubeadm's may lack etcdutl
        directory = self._spec.etcd.snapshots.directory
        self._run_when_healthy(
            lead, plan_snapshot(lead.on, member, directory, plans.PHASE), "saving an etcd snapshot"
        )
        path = own_snapshots.read(lead.machine.host, directory).path(plans.PHASE)
        self._run.runner.emit(Notice("info", f"saved an etcd snapshot to {path}", lead.name))

    def grant_rights(self) -> None:
        """Apply the RBAC objects that adopted machines need, and approve kubelets' certificates."""
        self._run_on_lead(plans.plan_rights(self._tasks[self._lead].plan), "granting permissions")
        for task in self._control_planes():
            self._run_when_healthy(
                task, self._machines[task.name].approve_kubelets(), "approving certificates"
            )

    def replace_kubelets(self) -> None:
        """Replace the kubelets of one worker, of the others, then of each control plane."""
        self._announce("replacing the kubelets while pods keep running")
        workers = self._with_role("worker")
        batches = self._run.disruptions.batches(workers, math.ceil(len(workers) * SHARE))
        for batch in itertools.chain(batches, ([task] for task in self._control_planes())):
            self._require_healthy()
            self._replace_kubelets(batch)

    def _replace_kubelets(self, batch: Sequence[Task]) -> None:
        foreign = [task for task in batch if task.name in self._found.foreign]
        with self._keeping_endpoints(batch if self._was_interrupted else foreign):
            self._run_all(
                batch, "replacing the kubelet", lambda task: self._machines[task.name].replace_kubelet()
            )

    @property
    def _was_interrupted(self) -> bool:
        """Whether a run was interrupted, so a machine may have kubeboot's files but kubeadm's kubelet."""
        existing = self._cluster.facts.adoption
        return existing is not None and existing.is_under_way

    @property
    def _addons(self) -> str:
        unused = endpoint.unused_components(self._spec)
        return ", ".join(name for name in ("kube-proxy", "flannel", "CoreDNS") if name.lower() not in unused)

    def replace_addons(self) -> None:
        """Replace kube-proxy, the pod network and DNS."""
        self._announce("updating " + (self._addons or "the cluster's objects"))
        self._apply_objects()

    def replace_static_pods(self) -> None:
        """Replace API server, controller manager, scheduler and etcd of each control plane."""
        self._verify_kubelets()
        self._announce("replacing the control plane pods, one machine at a time")
        planes = sorted(self._control_planes(), key=self._leads_etcd)
        for task in planes:
            machine = self._machines[task.name]
            self._run_when_healthy(task, machine.replace_pods(), "replacing the API server")
            if self._etcd() is not None:
                plan = machine.replace_etcd(is_only_control_plane=len(planes) == 1)
                self._run_when_healthy(task, plan, "replacing etcd")

    def _verify_kubelets(self) -> None:
        """Make API servers verify kubelet certificates if all kubelets now have one signed by the cluster."""
        cluster, view = discover.refresh(self._cluster), self._cluster.lead.view()
        nodes, emit = cluster.surroundings.peers, self._run.runner.emit
        before = self._run.factory.spec
        spec = batch_reads.fetch_and_read(
            view, lambda: kubelet_verification.decide(before, view, None, nodes, emit)
        )
        if spec != before:
            staged_run.use_spec(self._run, spec)
            self._use_tasks(staged_run.plan_tasks(self._run, "KB_ADOPTION"))

    def finish(self) -> None:
        """Record the cluster's settings and the inventory, and mark the adoption as finished."""
        self._require_recovered()
        self._apply_objects()
        self._report_other_daemon_sets()
        if not all(machine.access.local for machine in self._run.machines):
            stored_inventory.save_inventory(self._run, self._cluster)
        lead, ended = self._tasks[self._lead], self._record.ended()
        self._run_on_lead(plans.plan_record(lead.on, lead.plan, ended), "recording")
        self.report_finished()

    def _apply_objects(self) -> None:
        lead = self._tasks[self._lead]
        self._run_when_healthy(lead, plans.plan_cluster_objects(lead.plan), "updating the cluster's objects")
