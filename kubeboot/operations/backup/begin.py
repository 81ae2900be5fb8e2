"""Sets up the run of a restore, after comparing the backup with everything that has survived."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping

from kubeboot.base import errors
from kubeboot.cluster.machine import affiliation
from kubeboot.cluster.setup import readable_passwords
from kubeboot.components.cluster import identity
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit, Notice
from kubeboot.fleet.access.connect import Connector, ConnectResult
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import discover, machine_state, members, record
from kubeboot.fleet.runs import etcd as fleet_etcd
from kubeboot.fleet.runs.delivery import ArtifactSources
from kubeboot.fleet.runs.etcd import EtcdMachines
from kubeboot.fleet.runs.execute import TaskRunner
from kubeboot.fleet.runs.request import Request
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.inventory.host_keys import KnownHostsLines
from kubeboot.inventory.model import Machine
from kubeboot.kube.objects.cluster import read_format, read_identity
from kubeboot.migrations import formats
from kubeboot.operations.backup import current, original, settings, survey
from kubeboot.operations.backup.contents import Backup
from kubeboot.operations.backup.tasks import RestoreTasks


class Machines:
    """The machines of a restore. `first` is the control plane that starts first."""

    def __init__(
        self, connector: Connector, connected: ConnectResult, states: Mapping[str, survey.MachineState]
    ) -> None:
        self.connector, self.connected = connector, connected
        self.first = first = survey.choose_first(connected.machines, states)
        self.states = {
            each.name: survey.relate_to_first(states[first.name], each, states[each.name])
            for each in connected.machines
        }
        self.survivors = [each for each in connected.machines if self.states[each.name].survived]
        others = (each for each in connected.machines if each.role == "control_plane" and each is not first)
        self.control_planes = (first, *others)


@dataclasses.dataclass(frozen=True)
class _Data:
    """The data that the cluster will use. See `RestoreTasks` for the fields."""

    backup: Backup
    api_servers: tuple[str, ...]
    restores_data: bool
    published_id: str | None = None
    """The cluster ID that the API server of an earlier run reports, if it responds."""
    read_etcd: current.ReadValues | None = None


def begin(
    request: Request,
    backup: Backup,
    machines: Machines,
    runner: TaskRunner,
    *,
    dry_run: bool,
    is_local: bool,
    administrators: str = "",
) -> tuple[FleetRun, RestoreTasks]:
    """Return the run and its tasks. Raise if the backup does not fit the surviving data."""
    discover.require_same_time(machines.control_planes)
    inventory, first, states = request.options.inventory, machines.first, machines.states
    etcd = fleet_etcd.discover(inventory, machines.connected)
    data = _find_data(backup, request.options.spec, machines, etcd, runner.emit)
    running = _find_original(request, data, machines)
    # The files of a cluster that still runs must not stand for its copy, unless the user has given one.
    saved_id = request.options.spec.cluster_id or (None if running.servers else read_identity(backup.api))
    backup, cluster_id = data.backup, identity.choose(first.host, saved=saved_id)
    is_new = data.published_id != cluster_id
    if is_new and not running.shared:
        backup = _decide_uploads(backup, runner.emit, is_copy=bool(running.servers))
    fleet = dataclasses.replace(request.options, spec=settings.resolve(request, backup, data.api_servers))
    readable_passwords.refuse_new(fleet.spec, backup.spec, fleet.ignore_preflight, runner.emit, dry=dry_run)
    saved = record.read_record(backup.api)
    absent = () if running.servers else _absent_workers(saved.machines, inventory.machines, backup)
    keys = {each.name: saved.host_keys.get(each.name, ()) for each in absent}
    stored = () if is_local else (*inventory.machines, *absent)
    factory = RestoreTasks(
        fleet.spec,
        ArtifactSources(
            fleet.spec, runner.emit, dry_run=dry_run, stored_catalogs=saved.catalogs, control_plane=first
        ),
        request.hooks,
        fleet.ignore_preflight,
        cluster_id=cluster_id,
        migrates=True,
        cluster_format=read_format(backup.api) or formats.CURRENT,
        backup=backup,
        first=first.name,
        api_servers=data.api_servers,
        survivors={each.name: states[each.name] for each in machines.survivors},
        restores_data=data.restores_data,
        known=affiliation.KnownCluster(
            cluster_id,
            backup.shared_files["ca.crt"],
            frozenset(data.api_servers),
            etcd_authority=etcd.invitation.authority if etcd and etcd.invitation else b"",
            published_id=data.published_id or "",
            is_restored=True,
            name=affiliation.describe(fleet.spec),
        ),
        original=running,
        rotated=tuple(m.name for m in machines.survivors if survey.has_newer_ca(m, states[m.name], backup)),
        etcd_members=etcd.access.etcd.members() if etcd and etcd.invitation else (),
        stored_machines=_encode(stored, {**keys, **machines.connector.verified_keys()}) if is_new else {},
        administrators=administrators,
    )
    run = FleetRun(
        fleet, request.machines, factory, runner, machines.connector, machines.connected, None, first, etcd
    )
    return run, factory


def _find_data(
    backup: Backup, requested: ClusterSpec, machines: Machines, etcd: EtcdMachines | None, emit: Emit
) -> _Data:
    first = machines.first
    own = tuple(settings.locate(machine, backup, requested).address for machine in machines.control_planes)
    has_new_etcd = etcd is not None and all(each.role != "etcd" for each in machines.survivors)
    restores_data = backup.spec.etcd.external is None or has_new_etcd
    if machines.states[first.name].has_settings:
        running = discover.first_ready_api([machine_state.read_control_plane(first)])
        planes = current.control_plane_addresses(running) if running else ()
        joined = tuple(address for address in planes if address not in own)
        backup = current.from_earlier_run(backup, first, running, joined)
        emit(Notice("info", "resuming the restore with the current settings of the restored cluster"))
        if running is not None:
            current.require_no_later_change(first, running)
            return _Data(backup, (*own, *joined), restores_data, running.facts.identity)
    elif restores_data:
        emit(Notice("info", f"the cluster returns to its state of {backup.created:%Y-%m-%d %H:%M} UTC"))
    if restores_data:
        return _Data(backup, own, restores_data)
    read = _connect_etcd(backup, first, etcd)
    return _Data(current.from_etcd(backup, read, emit), own, restores_data, read_etcd=read)


def _connect_etcd(backup: Backup, first: ConnectedMachine, etcd: EtcdMachines | None) -> current.ReadValues:
    if etcd is None:
        return current.connect_external(first.host, backup.spec, backup.shared_files).read_values
    if etcd.invitation is None:
        raise errors.Unreachable(
            f"{etcd.first.name} is a member of an etcd cluster that does not respond; nothing was changed",
            hint="to keep its data, run `sudo kubeboot etcd recover` there; to restore the backup's "
            "data instead, copy etcd's data directory elsewhere, run `sudo kubeboot reset --force` there, "
            "and then this command again",
            reason="KB_ETCD_SILENT",
        )
    return etcd.access.etcd.read_values


def _find_original(request: Request, data: _Data, machines: Machines) -> original.Original:
    search = original.Search(data.backup, data.api_servers, is_resumed=data.published_id is not None)
    survivors = (
        each
        for each in machines.survivors
        if each.role != "etcd" and not survey.has_other_ca(machines.states[each.name], data.backup)
    )
    spec = settings.resolve(request, data.backup, data.api_servers)
    clients = search.find_etcd_clients(data.read_etcd) if data.read_etcd else None
    return search.find(machines.first, spec, survivors, clients)


def _decide_uploads(backup: Backup, emit: Emit, *, is_copy: bool) -> Backup:
    snapshots = backup.spec.etcd.snapshots
    if snapshots.s3 is None and not snapshots.command:
        return backup
    if is_copy:
        text = "the original cluster still runs, so a copy does not inherit etcd.snapshots.s3 and command"
        emit(Notice("warning", text))
        return settings.without_uploads(backup)
    text = "snapshots are copied to the same destination as before; to only test a backup, use --drill"
    emit(Notice("info", text))
    return backup


def _absent_workers(
    saved: tuple[Machine, ...], listed: tuple[Machine, ...], backup: Backup
) -> tuple[Machine, ...]:
    """Return the stored workers that the inventory lacks. They stay stored, so that `up` removes them."""

    def marks(machine: Machine) -> set[str]:
        return {machine.name, members.recorded_name(machine), *members.listed_addresses(machine)}

    taken = {mark for machine in listed for mark in marks(machine)}
    nodes = {n.name for n in backup.nodes if not n.control_plane and taken.isdisjoint(n.addresses)}
    return tuple(m for m in saved if members.recorded_name(m) in nodes and taken.isdisjoint(marks(m)))


def _encode(machines: tuple[Machine, ...], host_keys: KnownHostsLines) -> dict[str, str]:
    keys = {each.name: lines for each in machines if (lines := host_keys.get(each.name))}
    return {record.MACHINES_KEY: record.encode(machines), record.HOST_KEYS_KEY: record.to_field(keys)}
