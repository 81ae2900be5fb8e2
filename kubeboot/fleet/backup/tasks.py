"""The tasks of `up` for a new cluster, modified to restore the cluster from a backup."""

from __future__ import annotations

import dataclasses
import time
from collections.abc import Iterator, Mapping

from kubeboot.actions.backup.contents import Backup
from kubeboot.actions.machine import cluster_access
from kubeboot.actions.machine.run_plan import ClusterAccess
from kubeboot.components.backup import restore_steps, saved_files
from kubeboot.components.backup.archive import SavedFile
from kubeboot.components.etcd import repair
from kubeboot.components.rotation.rotation_steps import SIGNING_CERTIFICATE
from kubeboot.config.etcd_access import with_local_etcd
from kubeboot.config.node import NodeSettings
from kubeboot.engine.plan import Plan
from kubeboot.fleet.access.connect import DISCOVERY_ROLES, ConnectedMachine
from kubeboot.fleet.backup import survey
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.runs.staged_run import node_of
from kubeboot.fleet.runs.tasks import NO_FILES, Task, TaskFactory
from kubeboot.fleet.up.etcd import EtcdMachines
from kubeboot.kube.clients.api import NoApi
from kubeboot.pki import addresses
from kubeboot.plans import restore, rotation_ca
from kubeboot.preflight import checks
from kubeboot.preflight.model import Finding, PreflightContext

_FOR_LATER_BACKUPS = frozenset({"FileExisting-age"})
"""A restore does not fail for a tool that only the next scheduled backup needs."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class RestoreTasks(TaskFactory):
    """Creates the tasks of a restore. Machines are identified by their inventory names."""

    backup: Backup
    first: str
    """The control plane that starts first."""
    api_servers: tuple[str, ...]
    """The addresses of all new control planes."""
    survivors: frozenset[str]
    """The workers, load balancers and etcd machines that still belong to the cluster."""
    restores_data: bool
    """False where an external etcd keeps its own data."""

    def create_cluster(self, machine: ConnectedMachine, client_files: Mapping[str, bytes] = NO_FILES) -> Task:
        shared = {**self.backup.shared_files, **client_files}
        task = super().create_cluster(machine, shared)
        node = node_of(task)
        plan = self._during_rotation(restore.with_keys(task.plan, self.spec, node, shared))
        if self.spec.etcd.external is None:
            plan = restore.with_data(plan, node, self._snapshot())
            hosts = (addresses.loopback(node.address),)
            etcd = cluster_access.connect_etcd(shared, hosts, dialler=machine.host.dial)
            task = dataclasses.replace(task, access=ClusterAccess(etcd=etcd))
        return self._on_new_machine(task, plan)

    def set_up_etcd(self, machine: ConnectedMachine, etcd: EtcdMachines) -> Task:
        task = super().set_up_etcd(machine, etcd)
        if machine.name in self.survivors:
            return dataclasses.replace(task, plan=task.plan.only(lambda step: False))
        is_first = etcd.invitation is None
        plan = restore.with_data(task.plan, node_of(task), self._snapshot()) if is_first else task.plan
        return self._on_new_machine(task, plan)

    def prepare(self, machine: ConnectedMachine) -> Task:
        if machine.name in self.survivors:
            spec, node = self._settings(machine, None, self.api_servers[0], is_running=True)
            plan = restore.plan_redirection(spec, node, self.api_servers)
            return Task(machine, node.name, plan, NoApi(), node=node, is_member=True)
        task = super().prepare(machine)
        return self._on_new_machine(task, task.plan)

    def join(self, machine: ConnectedMachine, cluster: Cluster) -> Task:
        task = super().join(machine, cluster)
        plan = self._during_rotation(task.plan)
        if machine.name in self.survivors and machine.role == "worker":
            plan = restore.with_reconnection(plan, task.on, self.backup.revision)
        return dataclasses.replace(task, plan=plan)

    def preflight_context(self, task: Task, node: NodeSettings, cluster: Cluster | None) -> PreflightContext:
        with_keys = dataclasses.replace(task, shared_files={**self.backup.shared_files, **task.shared_files})
        context = super().preflight_context(with_keys if task.is_control_plane else task, node, cluster)
        restored = {path: file.data for path, file in self._files(node).items()}
        return dataclasses.replace(context, new_files={**restored, **context.new_files})

    def run_preflight(self, task: Task, cluster: Cluster | None) -> tuple[Finding, ...]:
        """Run preflight on new machines only, because no finding should keep a survivor from reconnecting."""
        if task.name in self.survivors:
            return ()
        own = (dataclasses.replace(each, host=task.on) for each in self._find_obstacles(task))
        findings = (*super().run_preflight(task, cluster), *own)
        return tuple(checks.with_level(finding, self.ignored | _FOR_LATER_BACKUPS) for finding in findings)

    def _find_obstacles(self, task: Task) -> Iterator[Finding]:
        host, data_dir = task.machine.host, self.spec.etcd.data_dir.rstrip("/")
        has_data = any(step.id == restore.DATA for step in task.plan.steps)
        if has_data and (problem := restore_steps.space_problem(host, data_dir, self.backup.size)):
            yield Finding("RestoreSpace", problem, f"free some space, or mount a larger disk at {data_dir}")
        if task.name != self.first:
            return
        if running := survey.find_running(host, self.backup, self.api_servers):
            yield Finding(
                "FormerControlPlane",
                f"the cluster still runs on {', '.join(running)}, so a restore would create a second one",
                "switch those machines off or reset them; to add control planes to the running cluster "
                "instead, use `kubeboot up`",
            )
        files = {**self.backup.shared_files, **task.shared_files}
        if not self.restores_data and survey.is_external_etcd_empty(host, self.spec, files):
            yield Finding(
                "ExternalEtcdEmpty",
                "the external etcd does not have the cluster's data, and this restore does not set it up",
                "restore etcd first, from the snapshot that `kubeboot backup extract FILE etcd.db` writes",
            )

    def _snapshot(self) -> restore.Snapshot:
        backup = self.backup
        bump = repair.revision_bump(backup.revision, 0, time.time())
        return restore.Snapshot(backup.snapshot, backup.sha256, bump, backup.leases)

    def _during_rotation(self, plan: Plan) -> Plan:
        return (
            rotation_ca.with_signing_certificate(plan) if SIGNING_CERTIFICATE in self.backup.files else plan
        )

    def _on_new_machine(self, task: Task, plan: Plan) -> Task:
        plan = restore.with_files(plan, task.on, self._files(node_of(task)))
        if task.machine.role in DISCOVERY_ROLES:
            plan = restore.with_start_record(plan, task.on, self.backup.sha256)
        return dataclasses.replace(task, plan=plan)

    def _files(self, node: NodeSettings) -> dict[str, SavedFile]:
        """Return the backup's files for this role, except the keys that the plans install themselves."""
        named = saved_files.configured(with_local_etcd(self.spec) if node.role == "etcd" else self.spec, node)
        patterns = saved_files.PATTERNS if node.role == "control_plane" else ()
        return {
            path: file
            for path, file in self.backup.files.items()
            if path in named or any(saved_files.matches(path, pattern) for pattern in patterns)
        }
