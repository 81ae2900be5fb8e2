"""The task and the preflight checks of a restore drill."""

from __future__ import annotations

import dataclasses
import time
from collections.abc import Iterator

from kubeboot.cluster.machine import cluster_access
from kubeboot.components.backup import drill_api_server, restore_steps
from kubeboot.components.cluster import drill_machine
from kubeboot.components.etcd import repair
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.runs.staged_run import node_of
from kubeboot.fleet.runs.tasks import Task, TaskFactory
from kubeboot.operations.backup.contents import Backup
from kubeboot.operations.backup.plans import drill, restore
from kubeboot.plans import up
from kubeboot.preflight import (
    addon_addresses,
    address_ranges,
    checks,
    firewalls,
    network,
    network_managers,
    packages,
)
from kubeboot.preflight.model import Check, Finding, PreflightContext, on_member

_NOT_NEEDED = frozenset(
    {*network.CHECKS, *network.RESOLVER_CHECKS, *network_managers.CHECKS, *firewalls.CHECKS,
     *address_ranges.CHECKS, *addon_addresses.CHECKS, packages.openssl}
)  # fmt: skip
"""A drill uses no network, and renews no certificates."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class DrillTasks(TaskFactory):
    """Creates the task of a drill. `spec` has the drill's own settings."""

    backup: Backup

    def start_drill(self, machine: ConnectedMachine) -> Task:
        """Start etcd and an API server with the backup's data."""
        backup, spec = self.backup, up.machine_spec(self.spec, machine.entry)
        node = drill.drill_node(spec, machine.facts)
        bump = repair.revision_bump(backup.revision, 0, time.time())
        snapshot = restore.Snapshot(backup.snapshot, backup.sha256, bump, {})
        source = self.sources.source_for(machine)
        plan = drill.plan(spec, node, source, snapshot, original=backup.spec, encryption=backup.encryption)
        api = cluster_access.lazy_api(machine.host, (drill_machine.KUBECONFIG,), dialler=machine.host.dial)
        return Task(machine, node.name, self._complete(machine, spec, node, plan), api, node=node)

    def run_preflight(self, task: Task, cluster: Cluster | None) -> tuple[Finding, ...]:
        context = self.preflight_context(task, node_of(task), None)
        context = dataclasses.replace(context, is_managed=drill_machine.is_drill(context.host))
        usual = (check for check in checks.CHECKS if check not in _NOT_NEEDED)
        return checks.run_checks(context, (*usual, _ports, Check(self._requirements, "same")), self.ignored)

    def _requirements(self, context: PreflightContext) -> Iterator[Finding]:
        data_dir = self.spec.etcd.data_dir.rstrip("/")
        if problem := restore_steps.space_problem(context.host, data_dir, self.backup.size):
            yield Finding("RestoreSpace", problem, f"free some space, or mount a larger disk at {data_dir}")
        for path, stat in context.stats(drill_api_server.kms_sockets(self.backup.encryption)).items():
            if stat is None:
                yield Finding(
                    "DrillKMS",
                    f"the backup's cluster encrypts objects with a KMS plugin, and {path} does not exist",
                    "start the plugin on this machine first, with access to the same key",
                )


@on_member("adapt")
def _ports(context: PreflightContext) -> Iterator[Finding]:
    """Check the ports of etcd, the kubelet and the API server."""
    used = (*network.needed(context), drill_api_server.PORT)
    node = dataclasses.replace(context.node, role="control_plane")
    findings = network.ports(dataclasses.replace(context, node=node))
    return (finding for finding in findings if finding.name in {f"Port-{port}" for port in used})
