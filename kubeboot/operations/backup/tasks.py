"""The tasks of `up` for a new cluster, modified to restore the cluster from a backup."""

from __future__ import annotations

import dataclasses
import time
from collections.abc import Iterator, Mapping

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.cluster.machine import affiliation, cluster_access
from kubeboot.cluster.machine.run_plan import ClusterAccess
from kubeboot.cluster.protections import revocations
from kubeboot.cluster.protections.state import Comparison, State
from kubeboot.components.backup import restore_steps, saved_files
from kubeboot.components.backup.archive import SavedFile
from kubeboot.components.etcd import repair
from kubeboot.components.network import flannel_backends, providers, wireguard
from kubeboot.components.rotation import rotation_steps
from kubeboot.config import versions
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.plan import Plan
from kubeboot.fleet.access.connect import DISCOVERY_ROLES
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import owners_etcd
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.runs.etcd import EtcdMachines
from kubeboot.fleet.runs.staged_run import node_of
from kubeboot.fleet.runs.tasks import NO_FILES, Task, TaskFactory
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.etcd.etcd_api import Member
from kubeboot.kube.objects.cluster import ClusterFacts
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.records.network_switch_record import NetworkSwitch
from kubeboot.kube.records.rotation_record import Rotation
from kubeboot.kube.records.upgrade_record import Upgrade
from kubeboot.operations.backup import current, settings, survey
from kubeboot.operations.backup.contents import Backup
from kubeboot.operations.backup.original import Original
from kubeboot.operations.backup.plans import reconnection, restore
from kubeboot.operations.certs.rotate.plans import rotation, rotation_ca
from kubeboot.pki import addresses, authority_chain
from kubeboot.plans import up
from kubeboot.plans.node_settings import CONTROL_PLANE_TAINT
from kubeboot.preflight import checks
from kubeboot.preflight.model import Finding, PreflightContext

_FOR_LATER_BACKUPS = frozenset({"FileExisting-age"})
"""A restore does not fail for a tool that only the next scheduled backup needs."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class RestoreTasks(TaskFactory):
    """Creates the tasks of a restore. Machines are identified by their inventory names."""

    backup: Backup
    """The backup, with the settings and Nodes of the data that the cluster will use."""
    first: str
    """The control plane that starts first."""
    api_servers: tuple[str, ...]
    """The addresses of all new control planes."""
    survivors: Mapping[str, survey.MachineState]
    """The workers, load balancers and etcd machines that still belong to the cluster."""
    restores_data: bool
    """False where an external etcd keeps its own data."""
    known: affiliation.KnownCluster
    original: Original
    rotated: tuple[str, ...]
    """The survivors whose CA is newer than the backup's."""
    etcd_members: tuple[Member, ...]
    """The members of the dedicated etcd, if it runs."""
    stored_machines: Mapping[str, str]
    """The fields that replace the stored inventory; empty if an earlier run has replaced it."""
    administrators: str = ""
    """The newest administrators' group in the user's saved kubeconfigs."""

    def _machine_spec(self, machine: ConnectedMachine) -> ClusterSpec:
        spec = super()._machine_spec(machine)
        if spec.placement.is_listed or machine.facts.pool_record:
            return spec
        return spec.placed(settings.former_placement(self.backup, spec.node.name or machine.name))

    def create_cluster(self, machine: ConnectedMachine, client_files: Mapping[str, bytes] = NO_FILES) -> Task:
        shared = {**self.backup.shared_files, **client_files}
        task = super().create_cluster(machine, shared)
        node = node_of(task)
        plan = self._during_rotation(restore.with_keys(task.plan, self.spec, node, shared))
        if self.stored_machines:
            plan = restore.with_inventory(plan, self.stored_machines)
        if self.spec.etcd.external is None:
            plan = restore.with_data(plan, node, self._snapshot())
            hosts = (addresses.loopback(node.address),)
            etcd = cluster_access.connect_etcd(shared, hosts, dialler=machine.host.dial)
            task = dataclasses.replace(task, access=ClusterAccess(etcd=etcd))
        elif self.restores_data:
            etcd = current.connect_external(machine.host, self.spec, shared)
            task = dataclasses.replace(task, access=ClusterAccess(etcd=etcd))
        if self.restores_data:
            saved = State(self.backup.stored, (self.backup.encryption,), self.spec)
            withdrawn = revocations.find(Comparison(saved, administrators=self.administrators))
            plan = restore.with_withdrawals(plan, node, withdrawn)
        return self._on_new_machine(task, plan)

    def set_up_etcd(self, machine: ConnectedMachine, etcd: EtcdMachines) -> Task:
        if machine.name in self.survivors:
            factory = dataclasses.replace(self, upgrading=self._has_unfinished_upgrade)
            task = TaskFactory.set_up_etcd(factory, machine, etcd)
            return dataclasses.replace(task, plan=reconnection.plan_etcd_machine(task.plan, task.on))
        task = super().set_up_etcd(machine, etcd)
        is_first = etcd.invitation is None
        plan = restore.with_data(task.plan, node_of(task), self._snapshot()) if is_first else task.plan
        return self._on_new_machine(task, plan)

    def prepare(self, machine: ConnectedMachine) -> Task:
        if machine.name in self.survivors:
            task = self.describe_survivor(machine)
            plan = reconnection.plan_redirection(task.plan, self.spec, node_of(task), self.api_servers)
            return dataclasses.replace(task, plan=plan)
        task = super().prepare(machine)
        return self._on_new_machine(task, task.plan)

    def join(self, machine: ConnectedMachine, cluster: Cluster) -> Task:
        task = super().join(machine, cluster)
        plan = self._during_rotation(task.plan)
        if machine.name not in self.survivors and not task.is_control_plane:
            plan = restore.without_pending(plan, task.on)
        return dataclasses.replace(task, plan=plan)

    def describe_survivor(self, machine: ConnectedMachine) -> Task:
        """Return the whole task of a surviving worker or load balancer, before an API server runs."""
        spec, node = self._settings(machine, None, self.api_servers[0], is_running=True)
        servers = tuple((address, spec.api_server.bind_port) for address in self.api_servers)
        facts = ClusterFacts(self.known.authority, self.spec, "", servers, spec.kubernetes_version)
        wanted = up.with_requested_spec(spec, facts)
        make = up.plan_worker if node.role == "worker" else up.plan_load_balancer
        plan = make(wanted.spec, node, self.sources.source_for(machine), wanted)
        plan = self._complete(machine, wanted.spec, node, plan, before=(), after=())
        return Task(machine, node.name, plan, NoApi(), node=node, is_member=True)

    def plan_reconnection(self, task: Task) -> Plan:
        """Return the part of a survivor's whole task that connects it to the restored cluster."""
        node, kubelet = node_of(task), self.survivors[task.name].kubelet
        plan = reconnection.plan_reconnection(
            task.plan,
            node,
            self.backup.revision,
            kubelet,
            rotates_ca=self._is_rotating("ca"),
            switches=self.changes_backend(task),
        )
        if node.role == "worker" and not self.restores_data:
            plan = restore.with_last_step(plan, reconnection.endpoint_step(self.spec, node))
        if not self.renews_tokens(task.name):
            return plan
        key_id = rotation_steps.key_id(self.backup.shared_files["sa.pub"])
        (step,) = rotation.plan_tokens(node, self.spec, key_id).steps
        return restore.with_last_step(plan, step)

    @property
    def is_switching(self) -> bool:
        """Whether the backup is from during a switch of flannel's backend."""
        return any(isinstance(change, NetworkSwitch) for change in self.backup.changes)

    def changes_backend(self, task: Task) -> bool:
        """Return whether a survivor is set up for flannel's other backend, and no switch will finish that."""
        backend = providers.of(self.spec).backend()
        if task.machine.role != "worker" or backend is None or self.is_switching:
            return False
        state, former = self.survivors[task.name], flannel_backends.other(backend)
        return state.has_wireguard != wireguard.is_used(self.spec) or not state.links.isdisjoint(former.links)

    def renews_tokens(self, name: str) -> bool:
        """Return whether a survivor may have ServiceAccount tokens that a newer key has signed."""
        return self.survivors[name].was_rotated and not self._is_rotating(rotation_steps.SA)

    def replaces_kubelet(self, name: str) -> bool:
        """Return whether a survivor gets the kubelet of the restored cluster's version.

        An unfinished upgrade replaces the kubelets itself, so only the version skew policy matters then.
        """
        state = self.survivors[name]
        own, server = versions.parse(state.kubelet), versions.parse(self.spec.kubernetes_version)
        if state.is_replacing or own is None or server is None:
            return state.is_replacing
        return bool(versions.kubelet_skew(server, own)) if self._has_unfinished_upgrade else own != server

    @property
    def _has_unfinished_upgrade(self) -> bool:
        return any(isinstance(change, Upgrade) for change in self.backup.changes)

    def _is_rotating(self, subject: str) -> bool:
        return any(isinstance(each, Rotation) and each.subject == subject for each in self.backup.changes)

    def _settings(
        self,
        machine: ConnectedMachine,
        cluster: Cluster | None,
        peer: str | None = None,
        *,
        is_running: bool = False,
    ) -> tuple[ClusterSpec, NodeSettings]:
        spec, node = super()._settings(machine, cluster, peer, is_running=is_running)
        return spec, settings.with_former_taints(node, spec, self.backup)

    def preflight_context(self, task: Task, node: NodeSettings, cluster: Cluster | None) -> PreflightContext:
        with_keys = dataclasses.replace(task, shared_files={**self.backup.shared_files, **task.shared_files})
        context = super().preflight_context(with_keys if task.is_control_plane else task, node, cluster)
        return dataclasses.replace(context, new_files={**self._restored(node), **context.new_files})

    def _restored(self, node: NodeSettings) -> Mapping[str, bytes]:
        return {path: file.data for path, file in self._files(node).items()}

    def run_preflight(self, task: Task, cluster: Cluster | None) -> tuple[Finding, ...]:
        """Run preflight on new machines only, because no finding should keep a survivor from reconnecting."""
        if task.name in self.rotated:
            raise errors.Occupied(
                f"{task.name} has a cluster CA from a rotation after the backup; nothing was changed",
                hint="use a newer backup, or run `sudo kubeboot reset --force` there to let it join again",
                reason=affiliation.OTHER_CLUSTER,
            )
        if task.name in self.survivors:
            affiliation.require_connectable(task.machine.view(), task.name, self.known)
            if task.machine.role == "etcd" and self.etcd_members:
                survey.require_etcd_member(task.machine, task.on, self.etcd_members)
            return ()
        own = (dataclasses.replace(each, host=task.on) for each in self._find_obstacles(task))
        findings = (*super().run_preflight(task, cluster), *own)
        if self._count_nodes() == 1:  # the subnet is the backup's, and has room for that Node
            findings = tuple(finding for finding in findings if finding.name != "CIDRCapacity")
        if self._is_rotating("ca"):  # cluster-info then differs from ca.crt; `current.py` compares the CAs
            findings = tuple(finding for finding in findings if finding.name != "ExternalEtcdData")
        return tuple(checks.with_level(finding, self.ignored | _FOR_LATER_BACKUPS) for finding in findings)

    def _find_obstacles(self, task: Task) -> Iterator[Finding]:
        host, data_dir = task.machine.host, self.spec.etcd.data_dir.rstrip("/")
        has_data = any(step.id == restore.DATA for step in task.plan.steps)
        if has_data and (problem := restore_steps.space_problem(host, data_dir, self.backup.size)):
            yield Finding("RestoreSpace", problem, f"free some space, or mount a larger disk at {data_dir}")
        if task.name != self.first:
            return
        yield from self._compare_with_original()
        former = [node for node in self.backup.nodes if node.control_plane]
        was_untainted = former and all(CONTROL_PLANE_TAINT not in node.taints for node in former)
        if was_untainted and CONTROL_PLANE_TAINT in node_of(task).taints:
            yield Finding(
                "ControlPlaneTaint",
                f"{former[0].name} ran workloads, but the Node {task.on} gets the control plane taint",
                f"keep the former name, or run `kubectl taint node {arg(task.on)} {CONTROL_PLANE_TAINT[0]}-`",
                "warning",
            )
        files = {**self.backup.shared_files, **task.shared_files}
        if not self.restores_data and survey.is_external_etcd_empty(host, self.spec, files):
            yield Finding(
                "ExternalEtcdEmpty",
                "the external etcd does not have the cluster's data, and this restore does not set it up",
                "restore etcd first, from the snapshot that `kubeboot backup extract FILE etcd.db` writes",
            )

    def _compare_with_original(self) -> Iterator[Finding]:
        if self.original.servers:
            finding = Finding(
                "FormerControlPlane",
                f"the cluster still runs on {shortened(self.original.servers)}, so a restore would create a "
                "second one",
                "switch those machines off or reset them; to add control planes to the running cluster "
                "instead, use `kubeboot up`; to test the backup, use --drill",
            )
            if checks.with_level(finding, self.ignored).level != "error":
                self.original.require_separate()
            yield finding
        if self.rotated:
            yield Finding(
                "BackupBeforeRotation",
                "the backup precedes a rotation of the cluster CA, so the retired CA would return, and "
                f"{shortened(self.rotated)} could not reconnect",
                "use a newer backup; or run `sudo kubeboot reset --force` on those machines, so that they "
                "join as new ones, and run `kubeboot certs rotate-ca ca` after the restore",
            )

    def _snapshot(self) -> restore.Snapshot:
        backup = self.backup
        bump = repair.revision_bump(backup.revision, 0, time.time())
        return restore.Snapshot(backup.snapshot, backup.sha256, bump, backup.leases)

    def _during_rotation(self, plan: Plan) -> Plan:
        has_both = self._is_rotating("ca") and authority_chain.is_bundle(self.backup.shared_files["ca.crt"])
        return rotation_ca.with_signing_certificate(plan) if has_both else plan

    def _on_new_machine(self, task: Task, plan: Plan) -> Task:
        plan = restore.with_files(plan, task.on, self._files(node_of(task)))
        if task.machine.role in DISCOVERY_ROLES:
            plan = restore.with_start_record(plan, task.on, self.backup.sha256)
        else:
            plan = restore.with_pending(plan, task.on, "join", self.backup.sha256)
        return dataclasses.replace(task, plan=plan)

    def _files(self, node: NodeSettings) -> dict[str, SavedFile]:
        """Return the backup's files for this role, except the keys that the plans install themselves."""
        files = saved_files.for_machine(self.backup.files, self.spec, node)
        is_unmanaged = node.role == "control_plane" and not self.hooks.inventory.with_role("etcd")
        if is_unmanaged and survey.had_user_managed_etcd(self.backup):
            return {**files, owners_etcd.RECORD: SavedFile(b"")}
        return files
