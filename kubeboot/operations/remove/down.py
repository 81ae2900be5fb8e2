"""`kubeboot down`: resets all machines of a cluster."""

from __future__ import annotations

import contextlib
import dataclasses
import time
from collections.abc import Iterable, Iterator, Mapping

from kubeboot.base import errors
from kubeboot.cluster.machine import affiliation
from kubeboot.cluster.machine.run_plan import interruptible
from kubeboot.components.cluster.succession import Vacancy
from kubeboot.components.node import first_boot
from kubeboot.engine.events import Emit, HostFinished, Notice
from kubeboot.fleet.access import connect, locks, login
from kubeboot.fleet.access.connect import DISCOVERY_ROLES, Connector, ConnectResult
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.options import FleetOptions, FleetResult
from kubeboot.fleet.runs import execute, hooks
from kubeboot.fleet.runs.execute import TaskRunner
from kubeboot.fleet.runs.results import MachineResults, report_steps, run_finished, run_started
from kubeboot.fleet.runs.tasks import Task
from kubeboot.host.api import CommandFailed
from kubeboot.kube.clients.cached import ClusterReadCache
from kubeboot.operations.remove import down_checks, leaving
from kubeboot.plans import leave


def preview_down(options: FleetOptions, emit: Emit, opener: login.OpenHost = login.open_host) -> str:
    """Report what `down` would leave on each machine, and return the cluster's name for the confirmation."""
    _require_no_limit(options)
    with Connector(emit, opener) as connector:
        connected, _, cluster = _read_machines(options, connector, emit)
        machines = {machine.name: machine for machine in connected.machines}
        connect.map_parallel(machines, lambda machine: leaving.read_scope(machine, emit))
    return cluster


def down(
    options: FleetOptions, emit: Emit, opener: login.OpenHost = login.open_host, *, dry_run: bool = False
) -> FleetResult:
    """Reset all machines in parallel. None leaves the cluster first, because the whole cluster is removed."""
    start = time.monotonic()
    machines = options.inventory.machines
    _require_no_limit(options)
    playbooks = hooks.load(options.spec, options.inventory, emit, (leaving.HOOK,))
    emit(run_started("down", options, machines))
    results = MachineResults(emit)
    kept: dict[str, tuple[str, ...]] = {}
    with Connector(emit, opener) as connector, interruptible(emit) as stop:
        connected, vacancies, cluster = _read_machines(options, connector, emit)
        results.fail(connected.failures)
        emit(Notice("info", f"{'would remove' if dry_run else 'removing'} {cluster}"))
        runner = TaskRunner(emit, stop)

        def plan(machine: ConnectedMachine) -> Task:
            scope = leaving.read_scope(machine, emit)
            if scope.kept:
                kept[machine.name] = scope.kept
            return leaving.reset_task(machine, playbooks, scope, options.force_unmount)

        def vacate(machine: ConnectedMachine) -> None:
            try:
                if machine.name in vacancies:
                    vacancies[machine.name].write(machine.host)
            except CommandFailed as error:  # A full disk must not prevent the removal.
                text = "the removal was not recorded, so `kubeboot up --new-cluster` may be needed"
                emit(Notice("warning", f"{text}: {error.message}", machine.name))

        def reset(machine: ConnectedMachine) -> HostFinished:
            is_locked = machine.role in DISCOVERY_ROLES
            with contextlib.nullcontext() if is_locked else locks.locked(machine, "down"):
                vacate(machine)
                return runner.run(plan(machine), "resetting")

        reached, empty = _split_by_work(connected.machines, results)
        if dry_run:
            with ClusterReadCache() as answers:
                previews, failed = connect.map_parallel(reached, lambda m: execute.preview(plan(m), answers))
            finished = {name: _report(preview, emit) for name, preview in previews.items()}
        else:
            with _locking_servers(reached, results):
                if running := next((vacancies[name] for name in reached if name in vacancies), None):
                    options.before_changes(running.cluster_id)
                finished, failed = connect.map_parallel(results.without_failed(reached), reset)
            failed |= connect.map_parallel(empty, vacate)[1]
        results.fail(failed)
        finished |= {name: HostFinished(name, "ok") for name in empty if name not in failed}
        for result in finished.values():
            results.add(result)
    total = FleetResult(
        results.in_order(machine.name for machine in machines), time.monotonic() - start, kept
    )
    emit(run_finished(total, interrupted=stop.is_set()))
    if vacancies and not (dry_run or total.failed or stop.is_set()):
        options.after_removal(next(iter(vacancies.values())).cluster_id)
    return total


@contextlib.contextmanager
def _locking_servers(machines: Mapping[str, ConnectedMachine], results: MachineResults) -> Iterator[None]:
    """Lock the control planes and etcd machines. Raise Occupied if another run is changing the cluster.

    That run does not lock its workers between their turns, so their own locks would not protect them.
    """
    servers = {name: machine for name, machine in machines.items() if machine.role in DISCOVERY_ROLES}
    with contextlib.ExitStack() as held:
        _, failed = connect.map_parallel(servers, lambda each: held.enter_context(locks.locked(each, "down")))
        if occupied := next((each for each in failed.values() if isinstance(each, errors.Occupied)), None):
            raise occupied
        results.fail(failed)
        yield


def _require_no_limit(options: FleetOptions) -> None:
    if options.limit:
        raise errors.UsageProblem(
            "`down` removes the whole cluster",
            hint="to remove some machines, take them out of the inventory",
        )


def _read_machines(
    options: FleetOptions, connector: Connector, emit: Emit
) -> tuple[ConnectResult, dict[str, Vacancy], str]:
    """Return the machines to reset, the records to leave, and the cluster's name. A machine fails alone."""
    connected = connector.connect_all(options.inventory.machines)
    files, unreadable = connect.map_parallel(
        {machine.name: machine for machine in connected.machines},
        lambda machine: affiliation.read_files(machine.view()),
    )
    machines = tuple(machine for machine in connected.machines if machine.name in files)
    cluster = down_checks.identify_cluster(options, machines, files, emit)
    planes = tuple(m.name for m in machines if m.role == "control_plane" and not files[m.name].is_drill)
    cluster_id = next((files[name].id for name in planes if files[name].id), options.spec.cluster_id)
    vacancies = dict.fromkeys(planes, Vacancy("removed", cluster_id, planes)) if cluster_id else {}
    return ConnectResult(machines, {**connected.failures, **unreadable}), vacancies, cluster


def _split_by_work(
    machines: Iterable[ConnectedMachine], results: MachineResults
) -> tuple[dict[str, ConnectedMachine], dict[str, ConnectedMachine]]:
    """Return the machines with something to reset, and the others, which get no lock and no hook."""
    by_name = {machine.name: machine for machine in machines}
    has_work = results.on_each(
        by_name, lambda each: leave.has_kubeboot_files(each.host) or bool(first_boot.read_undos(each.host))
    )
    busy = {name: by_name[name] for name, answer in has_work.items() if answer}
    return busy, {name: by_name[name] for name in has_work if name not in busy}


def _report(preview: execute.Preview, emit: Emit) -> HostFinished:
    result = report_steps(preview.task.name, preview.steps, emit)
    return dataclasses.replace(result, state="ok") if preview.clean else result
