"""`kubeboot up`: brings all machines to their described state, from one workstation.

Each machine has its own engine run. In a single graph, a dead machine would block a thread that another one
needs, and a machine's join plan depends on the state of the cluster at that time.
"""

from __future__ import annotations

import dataclasses
import functools
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager

from kubeboot.base import errors, retries, unknown
from kubeboot.cluster.machine.run_plan import interruptible
from kubeboot.engine.events import Emit, HostFinished, Notice
from kubeboot.fleet.access import login
from kubeboot.fleet.access.connect import Connector
from kubeboot.fleet.discovery import discover
from kubeboot.fleet.discovery.moved_together import MovedTogether
from kubeboot.fleet.options import FleetOptions, FleetResult
from kubeboot.fleet.runs import health, pod_traffic, workers
from kubeboot.fleet.runs.execute import TaskRunner
from kubeboot.fleet.runs.locking import locking
from kubeboot.fleet.runs.request import check_request
from kubeboot.fleet.runs.results import run_finished, run_started
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.start import Examined, examine, start_revival, start_run
from kubeboot.kube.bootstrap import administrators
from kubeboot.kube.objects.names import shortened
from kubeboot.operations.up import (
    address_checks,
    deletions,
    flat_settings,
    missing_files,
    moved_members,
    plan,
    pool_needs,
    removal_consent,
    revival,
    server_lists,
    version_change,
)
from kubeboot.operations.up.create import NewCluster
from kubeboot.operations.up.ipv6 import apply as add_ipv6
from kubeboot.operations.up.ipv6 import begin as ipv6
from kubeboot.operations.up.network_switch import apply as network_switch
from kubeboot.operations.up.packages import RequireIp
from kubeboot.operations.up.reviewed_plan import ReviewedPlan
from kubeboot.operations.up.update import ClusterUpdate


def up(
    options: FleetOptions,
    emit: Emit,
    opener: login.OpenHost = login.open_host,
    reviewed: ReviewedPlan | None = None,
) -> FleetResult:
    """Run all phases of `kubeboot up` in order, without going beyond the `reviewed` plan.

    A machine that fails takes no part in later phases; the result has the outcome of each. Raises if nothing
    can be done at all: no control plane responds, or another run has locked the fleet.
    """
    start = time.monotonic()
    request = reviewed.check_request(options, emit) if reviewed else check_request(options, emit)
    emit(run_started("up", request.options, request.machines))
    with Connector(emit, opener, RequireIp(request.options, emit)) as connector, interruptible(emit) as stop:
        connector.reserve(request.machines)
        connector.connect_early(workers.probably_new(request.machines))
        runner = TaskRunner(emit, stop)
        read = functools.partial(examine, request, connector, runner)
        try:
            examined = read()
        except MovedTogether as moved:
            if reviewed:
                raise
            moved_members.correct(moved, runner)
            read = functools.partial(read, corrected=True)
            examined = read()
        if version_change.resume_api_server(examined):
            examined = read()
        try:
            return _repair_and_update(examined, read, reviewed, (), start)
        except _LateServer as late:
            emit(Notice("info", f"{late} has responded late; comparing it with the other machines"))
            return _repair_and_update(read(), read, reviewed, late.changed, start)


class _LateServer(Exception):
    """A control plane needs changes, but the verdict has not waited for it, and may have missed damage."""

    def __init__(self, name: str, results: Iterable[HostFinished]) -> None:
        super().__init__(name)
        self.changed = tuple(each for each in results if each.state == "changed")


def _repair_and_update(
    examined: Examined,
    read: Callable[..., Examined],
    reviewed: ReviewedPlan | None,
    repaired: tuple[HostFinished, ...],
    start: float,
) -> FleetResult:
    may_start = may_mend = True
    upgraded: tuple[HostFinished, ...] = ()
    while True:
        with _admitting(repaired, upgraded):
            target = version_change.find_target(examined)
            if reviewed and not examined.is_down:
                plan.require_reviewed(examined, reviewed, has_upgraded=bool(upgraded))
            if target and not upgraded and not (may_mend and version_change.needs_repair(examined)):
                result = version_change.upgrade(examined, target)
                if result.failed:
                    examined.runner.emit(run_finished(result, interrupted=examined.runner.stop.is_set()))
                    return result
                upgraded, examined = result.hosts, read()
                continue
            repairs = may_start if examined.is_down else may_mend and examined.needs_mending
            run = start_revival(examined) if repairs else start_run(examined)
            if (found := run.revival) is None:
                if run.cluster:
                    plan.require_checks(examined, run)
                run = _create_or_update(
                    _continued(run, (*repaired, *upgraded)), lambda: start_run(read()), reviewed
                )
                return dataclasses.replace(run.finish(start), administrators=_administrators(run))
            if (results := revival.revive(run, found)) is None:
                return _continued(run, repaired).finish(start)
        with _admitting(repaired := (*repaired, *results), upgraded):
            if found.refusal and not target:
                raise found.refusal
            # Single machines are repaired once, and also after the API server has come back.
            may_start, may_mend, examined = False, found.serving is None, read(moved=run.moved)


def _administrators(run: FleetRun) -> str:
    """The group is read again only if a control plane has changed. Otherwise the next run sees a new one."""
    if run.cluster is None:
        return ""
    api, planes = run.cluster.api, {each.name for each in run.machines if each.role == "control_plane"}
    is_changed = any(each.changed and each.host in planes for each in run.final_results())
    with retries.briefly():
        found = unknown.attempt(lambda: administrators.read(api).latest) if is_changed else None
    return found if isinstance(found, str) else run.cluster.facts.administrators


def _create_or_update(run: FleetRun, read: Callable[[], FleetRun], reviewed: ReviewedPlan | None) -> FleetRun:
    """Return the finished run. A staged change must `read` the cluster again, which starts another."""
    run.connector.connect_early(workers.first_to_connect(run.cluster, run.pending))
    run.discover_etcd()
    address_checks.check(run)
    run.report_left_out()
    missing_files.require_none(run)
    pool_needs.require(run)
    confirmed = removal_consent.Confirmed((), ())
    if run.cluster:
        confirmed = removal_consent.confirm(run, run.cluster)
        deletions.confirm(run, run.cluster)
    if ipv6.is_wanted(run) or network_switch.is_wanted(run):
        if not (add_ipv6.add(run) if ipv6.is_wanted(run) else network_switch.switch(run)):
            return run
        earlier, run = run, read()
        run.removal_results = earlier.removal_results
        run.factory = dataclasses.replace(run.factory, deletions=earlier.factory.deletions)
        _continued(run, earlier.results.in_order(each.name for each in earlier.machines)).drop_failed()
        run.discover_etcd()
    with locking(run) as locks:
        if run.cluster is None:
            with NewCluster(run, locks) as new:
                new.run_preflight()
                run.options.before_creation(run.lead.host, run.factory.cluster_id)
                run.options.before_changes(run.factory.cluster_id)
                new.lock_machines()
                new.install_packages()
                with new.preparing_workers():
                    new.create_first_machine()
                    new.join_etcd_machines()
                    new.create_control_plane()
                new.join_machines()
                server_lists.update_all(run, locks)
                new.save_inventory()
        else:
            if reviewed:
                locks.lock_fleet()  # Another run may have ended since the comparison.
                reviewed.require_stored(flat_settings.stored(discover.refresh(run.cluster)))
            update = ClusterUpdate(run, run.cluster, locks)
            run.options.before_changes(run.factory.cluster_id)
            with update.connecting_leaving_machines(confirmed):
                update.remove_first_machines()
                update.remove_empty_members()
                update.join_replacing_load_balancers()
                update.plan_machines()
                with update.joining_new_workers() as (turns, answers):
                    update.find_changes(turns, answers)
                if late := update.find_late_server():
                    raise _LateServer(late, run.final_results())
                update.lock_machines()
                update.install_packages()
                update.roll_out_changes()
                update.join_machines()
                update.remove_machines()
                update.update_server_lists()
                update.save_inventory()
                update.wait_for_workloads()
        health.report_missing_network(run)
        run.check_endpoint()
        pod_traffic.check(run)
    return run


def _admitting(
    repaired: Iterable[HostFinished], upgraded: Sequence[HostFinished]
) -> AbstractContextManager[None]:
    if upgraded:
        return errors.after_changes("this run has upgraded the cluster")
    names = shortened(dict.fromkeys(each.host for each in repaired))
    return errors.after_changes(f"this run has repaired {names}" if names else "")


def _continued(run: FleetRun, earlier: Iterable[HostFinished]) -> FleetRun:
    """Return the run that has read the cluster again, with the results of a revival or a staged change."""
    for result in earlier:
        run.results.add(result, last=False)
    return run
