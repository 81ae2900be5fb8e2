"""`kubeboot restore`: empty machines become the control planes of a backup's cluster.

Without an inventory the fleet consists of the local machine.
"""

from __future__ import annotations

import dataclasses
import time
from collections.abc import Mapping

from kubeboot.cluster.machine.run_plan import interruptible
from kubeboot.engine.events import Emit, HostFinished, Notice
from kubeboot.fleet.access import connect, login
from kubeboot.fleet.access.connect import DISCOVERY_ROLES, Connector, ConnectResult
from kubeboot.fleet.discovery import departed
from kubeboot.fleet.options import FleetOptions, FleetResult, UpgradeOptions
from kubeboot.fleet.runs.execute import TaskRunner
from kubeboot.fleet.runs.locking import locking
from kubeboot.fleet.runs.request import Request, check_request, without_user_managed_etcd
from kubeboot.fleet.runs.results import run_finished, run_started
from kubeboot.operations.backup import begin, gaps, settings, survey
from kubeboot.operations.backup.contents import Backup
from kubeboot.operations.backup.phases import RestoredCluster
from kubeboot.operations.backup.plans.restore import COMMAND
from kubeboot.operations.backup.survey import MachineState
from kubeboot.operations.up import server_lists
from kubeboot.operations.up.packages import RequireIp


@dataclasses.dataclass(frozen=True)
class RestoreOptions:
    """Options of `restore`. `is_local`: the inventory stands for this machine, and is not stored."""

    fleet: FleetOptions
    backup: Backup
    dry_run: bool = False
    is_local: bool = False
    upgrade: UpgradeOptions | None = None
    """How to replace the kubelets of another version."""
    cluster_flags: str = ""
    """The flags that name the machines, for the commands that the restore prints."""
    administrators: str = ""
    """The newest administrators' group in the user's saved kubeconfigs."""


@dataclasses.dataclass(frozen=True)
class RestoreResult:
    """`endpoint` is empty if this run has restored nothing. `absent_workers` are still to be reconnected."""

    fleet: FleetResult
    endpoint: str = ""
    absent_workers: tuple[str, ...] = ()


def restore(options: RestoreOptions, emit: Emit, opener: login.OpenHost = login.open_host) -> RestoreResult:
    """Run all phases of `kubeboot restore` in order."""
    start = time.monotonic()
    request = check_request(options.fleet, emit)
    settings.require_same_placement(options.fleet.inventory, options.backup)
    emit(run_started(COMMAND, dataclasses.replace(options.fleet, spec=options.backup.spec), request.machines))
    prepare = RequireIp(request.options, emit, options.dry_run)
    with Connector(emit, opener, prepare) as connector, interruptible(emit) as stop:
        if survey.lists_user_managed_etcd(request.given.inventory, connector, options.backup):
            request = without_user_managed_etcd(request, emit)
        connected, states = _read_machines(request, connector, options.backup)
        if any(state.is_finished for state in states.values()):
            return _report_finished(states, emit)
        runner = TaskRunner(emit, stop)
        for text in gaps.describe(options.backup):
            emit(Notice("warning", text))
        machines = begin.Machines(connector, connected, states)
        run, factory = begin.begin(
            request,
            options.backup,
            machines,
            runner,
            dry_run=options.dry_run,
            is_local=options.is_local,
            administrators=options.administrators,
        )
        upgrade = options.upgrade or UpgradeOptions(run.options)
        with locking(run, COMMAND) as locks, RestoredCluster(run, locks, factory, upgrade) as cluster:
            cluster.run_preflight()
            cluster.require_members()
            cluster.compare_survivors()
            cluster.report_protections(options.backup, options.cluster_flags)
            if options.dry_run:
                cluster.preview()
            else:
                cluster.lock_machines()
                cluster.install_packages()
                cluster.require_members()
                options.fleet.before_changes(factory.cluster_id)
                cluster.record_start()
                cluster.start_first_machine()
                cluster.join_etcd_machines()
                cluster.create_control_plane()
                cluster.join_machines()
                server_lists.update_all(run, locks)
                cluster.remove_lost_nodes()
                if not options.is_local:
                    cluster.save_inventory()
                cluster.replace_kubelets()
                cluster.wait_for_addons()
                cluster.finish()
                run.check_endpoint()
                cluster.check_pod_traffic()
        result = run.finish(start)
    if run.cluster is None:
        return RestoreResult(result)
    return RestoreResult(result, run.factory.spec.control_plane_endpoint or "", cluster.absent_workers)


def _read_machines(
    request: Request, connector: Connector, backup: Backup
) -> tuple[ConnectResult, dict[str, MachineState]]:
    """Read all machines. Raise the error of a control plane or etcd machine; others fail individually."""
    reading = {
        machine.name: connector.connect_and_read(
            machine, lambda reached: survey.read_machine(reached, backup)
        )
        for machine in request.machines
    }
    states, failures = connect.map_parallel(reading, lambda future: future.result())
    if not any(state.is_finished for state in states.values()):
        for machine in request.machines:
            if machine.role in DISCOVERY_ROLES and machine.name in failures:
                raise failures[machine.name]
    usable = [machine for machine in request.machines if machine.name in states]
    departed.require_node_names(None, request.options.inventory, usable, connector)
    return ConnectResult(connector.connect_all(usable).machines, failures), states


def _report_finished(states: Mapping[str, MachineState], emit: Emit) -> RestoreResult:
    message = (
        "this backup was already restored here, so nothing was changed; `kubeboot up` joins and reconnects "
        "more machines, and `kubeboot etcd snapshot restore` returns a running cluster to earlier data"
    )
    emit(Notice("warning", message))
    hosts = tuple(HostFinished(name, "ok") for name, state in states.items() if state.is_finished)
    result = FleetResult(hosts, 0.0)
    emit(run_finished(result))
    return RestoreResult(result)
