"""`kubeboot upgrade apply` and `abort`: a cluster gets another Kubernetes version, stage by stage."""

from __future__ import annotations

from collections.abc import Callable

from kubeboot import errors
from kubeboot.engine.events import Emit
from kubeboot.fleet.access import login
from kubeboot.fleet.access.locks import Locks
from kubeboot.fleet.options import FleetResult, UpgradeOptions
from kubeboot.fleet.runs import staged_run
from kubeboot.fleet.runs.purpose import UPGRADE, UPGRADE_ROLLBACK, Purpose
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.upgrade import begin
from kubeboot.fleet.upgrade.begin import NextUpgrade
from kubeboot.fleet.upgrade.stages import ClusterUpgrade


def apply(
    options: UpgradeOptions, version: str, emit: Emit, opener: login.OpenHost = login.open_host
) -> FleetResult:
    """Give the cluster this version, one minor after the other; what an earlier run finished changes nothing.

    Raises before any change if the cluster cannot be upgraded to this version.
    """
    goes_on = True
    while goes_on:
        result, goes_on = _run_stages(UPGRADE, options, emit, opener, lambda run: begin.begin(run, version))
    return result


def abort(options: UpgradeOptions, emit: Emit, opener: login.OpenHost = login.open_host) -> FleetResult:
    """Give the cluster back the version that it came from."""
    return _run_stages(UPGRADE_ROLLBACK, options, emit, opener, begin.begin_return)[0]


def _run_stages(
    purpose: Purpose,
    options: UpgradeOptions,
    emit: Emit,
    opener: login.OpenHost,
    start: Callable[[FleetRun], NextUpgrade],
) -> tuple[FleetResult, bool]:
    """The result of one upgrade, and whether the next one can begin."""
    goes_on = False

    def change(run: FleetRun, locks: Locks) -> None:
        nonlocal goes_on
        run.connect_pending()
        made = start(run)
        upgrade = ClusterUpgrade(run, staged_run.plan_tasks(run, "KB_UPGRADE"), made, options)
        upgrade.check()
        goes_on = upgrade.run(upgrade.stages(), locks) and bool(made.later)
        if goes_on and run.runner.stop.is_set():
            raise errors.Interrupted(
                f"interrupted: the control plane has {made.record.target}, on its way to {made.later[-1]}",
                hint="the same command continues",
            )

    return staged_run.change_cluster(purpose, options.fleet, emit, opener, change), goes_on
