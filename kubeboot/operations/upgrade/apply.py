"""The entry points of `kubeboot upgrade apply` and `abort`, which change the version stage by stage."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable

from kubeboot.base import errors
from kubeboot.cluster.options import NO_WAIT
from kubeboot.engine.events import Emit
from kubeboot.fleet.access import login
from kubeboot.fleet.access.locks import Locks
from kubeboot.fleet.options import FleetResult, NextCommand, UpgradeOptions
from kubeboot.fleet.runs import pod_traffic, staged_run
from kubeboot.fleet.runs.purpose import UPGRADE, UPGRADE_ROLLBACK, Purpose
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.operations.upgrade import begin, next_commands
from kubeboot.operations.upgrade.begin import NextUpgrade
from kubeboot.operations.upgrade.stages import ClusterUpgrade


def apply(
    options: UpgradeOptions, version: str, emit: Emit, opener: login.OpenHost = login.open_host
) -> FleetResult:
    """Upgrade the cluster to this version, one minor version at a time, resuming any earlier run.

    Raises before any change if the cluster cannot be upgraded to this version.
    """
    has_next = True
    while has_next:
        result, has_next = _run_stages(UPGRADE, options, emit, opener, lambda run: begin.begin(run, version))
    return result


def abort(options: UpgradeOptions, emit: Emit, opener: login.OpenHost = login.open_host) -> FleetResult:
    """Roll the cluster back to the version that it had before the upgrade."""
    options = dataclasses.replace(options, fleet=dataclasses.replace(options.fleet, workloads=NO_WAIT))
    return _run_stages(UPGRADE_ROLLBACK, options, emit, opener, begin.begin_rollback)[0]


def _run_stages(
    purpose: Purpose,
    options: UpgradeOptions,
    emit: Emit,
    opener: login.OpenHost,
    start: Callable[[FleetRun], NextUpgrade],
) -> tuple[FleetResult, bool]:
    """Run one upgrade, and return its result and whether the next one can begin."""
    has_next = False
    remaining: tuple[NextCommand, ...] = ()

    def change(run: FleetRun, locks: Locks) -> None:
        nonlocal has_next, remaining
        run.connect_pending()
        next_upgrade = start(run)
        tasks = staged_run.plan_tasks(run, "KB_UPGRADE")
        upgrade = ClusterUpgrade(run, tasks, next_upgrade, options)
        upgrade.check()
        if not run.results.is_good(run.lead.name):
            run.results.skip(tasks, f"the run stopped because {run.lead.name} failed")
            return
        awaited: tuple[str, ...] = ()
        try:
            if not upgrade.run(upgrade.stages(), locks):
                return
        except next_commands.OthersFirst as others:
            awaited = others.nodes
            upgrade.report_finished()
        if not pod_traffic.check(run):
            return
        has_next = bool(next_upgrade.later) and not awaited
        if options.is_local and not has_next:
            remaining = next_commands.find(run, next_upgrade, awaited)
        if has_next and run.runner.stop.is_set():
            raise errors.Interrupted(
                f"the upgrade to {next_upgrade.later[-1]} was interrupted; the control plane "
                f"has {next_upgrade.record.target}",
                hint="run the same command again to resume",
            )

    result = staged_run.change_cluster(purpose, options.fleet, emit, opener, change)
    return dataclasses.replace(result, next_commands=remaining), has_next
