"""`kubeboot backup create`: the snapshot and the keys of one control plane, in one encrypted file."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Callable, Mapping

from kubeboot.base import errors, retries, unknown
from kubeboot.base.paths import PKI_DIR
from kubeboot.cluster.machine import cluster_access, membership
from kubeboot.cluster.setup import existing_settings
from kubeboot.cluster.state import own_keys
from kubeboot.components.backup import archive, saved_files
from kubeboot.components.cluster import cluster_description, foreign_cluster
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit, Notice
from kubeboot.fleet.access import login
from kubeboot.fleet.access.connect import Connector
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import left_out, machine_state, members
from kubeboot.inventory.model import Inventory
from kubeboot.kube.etcd import etcd_client
from kubeboot.kube.etcd.etcd_api import EtcdUnavailable, knows_leader
from kubeboot.operations.backup import backup_file, contents, gaps
from kubeboot.operations.backup.contents import Backup
from kubeboot.operations.etcd.snapshot import require_writable
from kubeboot.pki import addresses, age, sealed
from kubeboot.preflight import external_etcd


@dataclasses.dataclass(frozen=True)
class CreateOptions:
    """Without `recipients` and `passphrase` the cluster's recipients are used, or else the user is asked."""

    path: str
    inventory: Inventory
    ask_passphrase: Callable[[], str]
    recipients: tuple[str, ...] = ()
    passphrase: str = dataclasses.field(default="", repr=False)
    force: bool = False
    dry_run: bool = False


@dataclasses.dataclass(frozen=True)
class _Source:
    """A control plane, and an etcd member that it reaches."""

    machine: ConnectedMachine
    spec: ClusterSpec
    node: NodeSettings
    etcd: etcd_client.Client
    server: str
    has_leader: bool


def create(options: CreateOptions, emit: Emit, opener: login.OpenHost = login.open_host) -> Backup:
    """Write the backup if it can be restored. It needs neither an API server nor a quorum.

    A dry run reads and verifies everything, but neither asks for a passphrase nor writes the file.
    """
    require_writable(options.path, options.force)
    backup_file.require_directory(options.path)
    with Connector(lambda event: None, opener) as connector, backup_file.scratch_file() as snapshot:
        source = _find_source(options.inventory, connector, emit)
        spec, machine = source.spec, source.machine
        recipients = options.recipients or (() if options.passphrase else spec.etcd.snapshots.recipients)
        passphrase = options.passphrase or ("" if recipients or options.dry_run else options.ask_passphrase())
        for warning in age.passphrase_warnings(passphrase):
            emit(Notice("warning", warning))
        with (
            backup_file.scratch_errors(),
            contextlib.closing(source.etcd),
            source.etcd.snapshot(source.server) as chunks,
        ):
            snapshot.writelines(chunks)
            snapshot.flush()
        # The keys are read last: a rotation keeps an old key, but a new one does not exist in advance.
        paths = (*saved_files.required(spec), *saved_files.optional(spec, source.node))
        content = archive.Archive(machine.name, saved_files.read(machine.host, paths), snapshot)
        backup = _require_complete(content)
        if not options.dry_run:
            with backup_file.writing(options.path) as output:
                age.encrypt(archive.write(content), output, recipients, passphrase)
        if source.has_leader and not machine.entry.access.local:
            _report_unlisted(machine, options.inventory, emit)
    backup = dataclasses.replace(backup, kubelet_arguments=source.node.kubelet_arguments)
    unfinished = (f"{each.progress}; create another backup when it has finished" for each in backup.changes)
    for message in (*gaps.describe(backup), *unfinished):
        emit(Notice("warning", message))
    return backup


def _report_unlisted(plane: ConnectedMachine, inventory: Inventory, emit: Emit) -> None:
    unlisted = unknown.attempt(lambda: left_out.read((plane,), inventory, ClusterSpec()))
    if not isinstance(unlisted, unknown.Unknown) and unlisted:  # A backup needs no API server.
        text = "the backup covers the whole cluster, but a restore with this inventory would leave out"
        emit(Notice("info", f"{text} {members.describe(unlisted)}"))


def _require_complete(content: archive.Archive) -> Backup:
    try:
        return contents.examine(content)
    except ValueError as error:
        raise errors.KubebootError(
            f"a backup from {content.machine} would not be restorable: {error}; nothing was written",
            hint="run `sudo kubeboot doctor` on that machine to find the cause, or use another control plane",
            reason="KB_BACKUP",
        ) from None


def _find_source(inventory: Inventory, connector: Connector, emit: Emit) -> _Source:
    """Return the first control plane whose etcd has a leader, or else the first whose etcd responds."""
    without_leader: list[_Source] = []
    failures: list[errors.KubebootError] = []
    for entry in inventory.with_role("control_plane"):
        found = unknown.attempt(lambda: _source_on(connector.connect(entry)))  # noqa: B023 - called at once
        if isinstance(found, unknown.Unknown):
            failures.append(found.error)
        elif found.has_leader:
            return found
        else:
            without_leader.append(found)
    if not without_leader:
        raise next((each for each in failures if isinstance(each, errors.Unreachable)), failures[0])
    emit(Notice("warning", "etcd has no leader, so the backup may lack the latest changes"))
    return without_leader[0]


def _source_on(machine: ConnectedMachine) -> _Source:
    """Return an etcd member that responds, preferably one with a leader. Raise if none responds."""
    require_root(machine)
    foreign_cluster.require_none(machine.view(), machine.name)
    spec = cluster_description.read_description(machine.host)
    if spec is None:
        raise errors.PreflightFailed(
            f"{machine.name} is not a control plane: it has no {cluster_description.PATH}",
            hint="run this on a control plane, or specify the cluster's machines with --config FILE",
            reason="KB_NO_CONTROL_PLANE",
        )
    own_keys.require_valid(machine.view(), machine.name)
    state = machine_state.read_control_plane(machine)
    node = NodeSettings(
        machine.name, state.address, "control_plane", kubelet_arguments=_kubelet_flags(machine)
    )
    etcd = _connect(machine, spec, state.shared_files)
    servers = external_etcd.servers(spec) or etcd_client.client_urls((addresses.loopback(state.address),))
    responding: list[str] = []

    def problem_of(server: str) -> str | None:
        status = unknown.attempt(lambda: etcd.status(server))
        if isinstance(status, unknown.Unknown):
            return status.why
        responding.append(server)
        return None if knows_leader(status) else "it has no leader"

    found = retries.first(servers, problem_of)
    if not isinstance(found, unknown.Unknown):
        return _Source(machine, spec, node, etcd, found, has_leader=True)
    if responding:
        return _Source(machine, spec, node, etcd, responding[-1], has_leader=False)
    raise EtcdUnavailable(
        f"etcd does not respond on {machine.name}: {found.why}",
        hint="run `sudo kubeboot doctor` on that machine to find the cause",
    )


def _kubelet_flags(machine: ConnectedMachine) -> tuple[tuple[str, str], ...]:
    node = existing_settings.read_node(machine.view(), membership.find(machine.view()))
    arguments = node.options.kubelet_extra_args if node and node.options else ()
    return tuple((each.name, each.value) for each in arguments)


def _connect(machine: ConnectedMachine, spec: ClusterSpec, shared: Mapping[str, bytes]) -> etcd_client.Client:
    if spec.etcd.external is None and "etcd/ca.key" not in shared:
        names = ("ca.crt", "healthcheck-client.crt", "healthcheck-client.key")
        own = (machine.host.read(f"{PKI_DIR}/etcd/{name}") or b"" for name in names)
        return etcd_client.Client(etcd_client.ClientCredentials(*own), (), dialler=machine.host.dial)
    if spec.etcd.external is None:
        return cluster_access.connect_etcd(shared, (), dialler=machine.host.dial)
    credentials = etcd_client.ClientCredentials(
        *(shared.get(name, b"") for name in sealed.EXTERNAL_ETCD_FILES)
    )
    return etcd_client.Client(credentials, (), dialler=machine.host.dial, tls_server_name="")


def require_root(machine: ConnectedMachine) -> None:
    """Raise PreflightFailed on the local machine without root. Over SSH, the login has checked sudo."""
    if machine.entry.access.local and machine.facts.uid != 0:
        raise errors.PreflightFailed(
            "only root can read and write the keys of a control plane",
            hint="run the same command with sudo, or specify the cluster's machines with --config FILE",
        )
