"""Brings workers to their cluster's version outside an upgrade, with an upgrade's checks and drains.

A worker has another version if it was down during an upgrade, or if the cluster was restored from a backup.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, Set

from kubeboot.base import errors
from kubeboot.cluster.setup import preflight
from kubeboot.components.kubelet import version_change
from kubeboot.fleet.access.locks import Locks
from kubeboot.fleet.options import UpgradeOptions
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.staged_run import Stage, require_cluster
from kubeboot.fleet.runs.tasks import Task
from kubeboot.kube.clients.api import Object
from kubeboot.kube.records.upgrade_record import CORDONED, Upgrade
from kubeboot.operations.upgrade.begin import NextUpgrade
from kubeboot.operations.upgrade.checks import NEW_PODS
from kubeboot.operations.upgrade.stages import ClusterUpgrade
from kubeboot.preflight import upgrade as checks
from kubeboot.preflight.checks import with_level


def find_changing(run: FleetRun, tasks: Mapping[str, Task]) -> dict[str, Task]:
    """Return the workers that run another minor version, or that an interrupted run has left cordoned."""
    workers = {name: task for name, task in tasks.items() if task.machine.role == "worker"}
    if not workers:
        return {}
    running = run.results.on_each(
        workers, lambda task: version_change.other_minor(task.plan, task.machine.host)
    )
    cordoned = set(require_cluster(run).api.list("v1", "Node", keep=_name_if_cordoned))
    return {name: workers[name] for name in running if running[name] or workers[name].on in cordoned}


def _name_if_cordoned(node: Object) -> str:
    return str(node["metadata"]["name"]) if CORDONED in (node["metadata"].get("annotations") or {}) else ""


def replace(
    run: FleetRun,
    tasks: Mapping[str, Task],
    locks: Locks,
    options: UpgradeOptions | None = None,
    *,
    is_restore: bool = False,
) -> None:
    """Apply these machines' plans in batches, after their drains. A restore has more to do on them."""
    if not tasks:
        return
    version = run.factory.spec.kubernetes_version
    upgrade = NextUpgrade(Upgrade(version, version))
    change = _WorkerUpgrade(run, tasks, upgrade, options or UpgradeOptions(run.options))
    warnings = {"BlockedBudget", *(NEW_PODS if is_restore else ())}
    stages = (
        Stage(change.reconnect_workers),
        Stage(lambda: change.check_drains(warnings)),
        Stage(change.prepare_machines),
        Stage(change.replace_kubelets),
        Stage(lambda: change.clean_up(last=not is_restore)),
    )
    change.run(stages, locks)


class _WorkerUpgrade(ClusterUpgrade):
    def check_drains(self, warnings: Set[str]) -> None:
        """Check the drains. A budget only warns, as it may not count the pods of reconnected Nodes yet."""
        version = self._record.target
        nodes = self._read_nodes(self._tasks.values(), version)
        context = dataclasses.replace(nodes, drain_seconds=self._run.options.drain_seconds)
        ignored = self._run.factory.ignored | warnings
        found = (with_level(finding, ignored) for finding in checks.find_drain_problems(context))
        try:
            preflight.raise_for_findings(found, self._run.runner.emit, emit_errors=True)
        except errors.PreflightFailed as error:
            error.message = f"the kubelet was not changed to {version}, because the drain failed its checks"
            self._run.results.fail(dict.fromkeys(self._tasks, error))
        self._stop_at_failure()
