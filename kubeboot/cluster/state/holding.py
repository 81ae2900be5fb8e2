"""Reads what a control plane or an etcd machine holds of its cluster. That needs no API server."""

from __future__ import annotations

import contextlib
import dataclasses
import enum
import functools
from collections.abc import Callable, Mapping

from kubeboot.base import errors
from kubeboot.base.paths import PKI_DIR
from kubeboot.cluster.machine import cluster_access, membership, unfinished_repair
from kubeboot.cluster.state import history
from kubeboot.cluster.state.history import Repair
from kubeboot.components.cluster import cluster_description
from kubeboot.components.control_plane import api_server_pause, control_plane_pods
from kubeboot.components.credentials import key_replacement
from kubeboot.components.etcd import data as etcd_data
from kubeboot.components.etcd import (
    etcd_machine,
    external_etcd,
    local_member,
    member_damage,
    stacked_etcd,
    stored_members,
)
from kubeboot.components.etcd.data import MissingData
from kubeboot.components.etcd.member_damage import Damage
from kubeboot.components.etcd.stored_members import StoredMembers
from kubeboot.components.rotation import rotation_steps
from kubeboot.config.node import Role
from kubeboot.config.spec import ClusterSpec, ExternalEtcd
from kubeboot.engine import journal
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.host.model import Facts, machine_addresses
from kubeboot.kube.etcd.etcd_api import Member
from kubeboot.steps import restarts

ETCD, API_SERVER = local_member.ETCD, api_server_pause.NAME
_CONTROLLERS = ("kube-controller-manager", "kube-scheduler")
"""Their manifests are written only after the API server has stored its first objects."""


class Past(enum.Enum):
    """How far a machine has come."""

    EMPTY = enum.auto()
    CREATING = enum.auto()
    """It has begun to create a cluster, whose etcd has not run yet."""
    JOINING = enum.auto()
    """It has keys or credentials of a cluster, but has never been one of its servers."""
    SERVED = enum.auto()


class Program(enum.Enum):
    """The state of a static pod."""

    RUNNING = enum.auto()
    STARTING = enum.auto()
    """It does not run, but the kubelet is trying to start it."""
    STOPPED = enum.auto()
    """It stays down until the machine is repaired."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class Listed:
    """A control plane or an etcd machine of the inventory."""

    name: str
    role: Role = "control_plane"
    node_name: str = ""
    addresses: tuple[str, ...] = ()

    def has_address_of(self, member: Member) -> bool:
        return any(map(member.has_peer, self.addresses))

    def is_listed_as(self, member: Member) -> bool:
        """Return whether an etcd member has this machine's address or name."""
        return self.has_address_of(member) or member.name == (self.node_name or self.name)


@dataclasses.dataclass(frozen=True, kw_only=True)
class Holding(Listed):
    """The files and programs of one machine."""

    past: Past = Past.EMPTY
    settings: ClusterSpec | None = dataclasses.field(default=None, repr=False)
    """Its own copy of the cluster's settings."""
    external: ExternalEtcd | None = None
    """The etcd of a control plane that has no member of its own."""
    data_dir: str = ""
    data: StoredMembers | None = None
    missing: MissingData | None = None
    """Why the data that its member last used is not there."""
    damage: Damage | None = None
    """Why its member cannot start with its files. It then has no `data`, unless that `is_relative`."""
    has_leader: bool = False
    """Whether its member has reported a leader. It is asked only if the machines hold different clusters."""
    is_claimed: bool = True
    """Whether etcd's manifest or the marker's symlink shows that the data is this machine's."""
    repair: Repair | None = None
    unfinished: errors.Occupied | None = None
    """The refusal that an interrupted repair or restore calls for."""
    configured_at: str = ""
    """When kubeboot last wrote etcd's manifest, if the journal says so."""
    keys: Mapping[str, bytes] = dataclasses.field(default_factory=dict, repr=False)
    """The shared certificates and keys, by name."""
    rotated_keys: tuple[bytes, ...] = dataclasses.field(default=(), repr=False)
    """The old and the new key of an unfinished rotation."""
    written: journal.Written = dataclasses.field(default_factory=dict, repr=False)
    programs: Mapping[str, Program] = dataclasses.field(default_factory=dict)
    """The state of etcd and of the API server, as far as the machine has these."""
    has_kubelet: bool = True
    """Whether the kubelet is running."""

    @property
    def obstacle(self) -> str:
        """What does not run on the machine, or "" if everything does."""
        if self.has_kubelet and self.programs.get(ETCD) is Program.STOPPED and not self.missing:
            return f"{local_member.manifest_path(ETCD)} is missing"
        names = [name for name, state in self.programs.items() if state is not Program.RUNNING]
        names = names if self.has_kubelet else ["the kubelet"]
        return f"{' and '.join(names)} {'is' if len(names) == 1 else 'are'} not running" if names else ""

    @property
    def is_down(self) -> bool:
        return bool(self.obstacle)

    @property
    def is_blocked(self) -> bool:
        """Whether its data is missing in a way that only the operator can resolve."""
        return self.missing is not None and not self.missing.is_replaceable

    @property
    def absence(self) -> str:
        """Why it has no usable data."""
        if self.missing:
            return self.missing.message
        if self.damage:
            return f"etcd's data is damaged: {self.damage.cause}"
        return f"it has no etcd data in {self.data_dir}"

    def may_run(self, program: str) -> bool:
        """Return whether the program runs, or may start without a repair."""
        state = self.programs.get(program, Program.STOPPED)
        is_hopeless = program == ETCD and self.damage is not None and not self.data
        return state is Program.RUNNING or (state is Program.STARTING and not is_hopeless)


def read(host: HostView, facts: Facts, listed: Listed, peer: Holding | None = None) -> Holding:
    """Read a machine. The settings of a `peer` with the same role say where to look if it has none."""
    found = batch_reads.fetch_and_read(host, lambda: _read_files(host, facts, listed, peer))
    # A member that has started empty has deleted the marker of its former data, and may serve a cluster.
    runs_unmarked = found.missing and found.missing.has_other_data and found.may_run(ETCD)
    is_read = not found.external and (not found.missing or runs_unmarked)
    stored = stored_members.read(host, found.data_dir) if is_read else None
    damage = Damage(found.missing.message) if found.missing and found.missing.lacks_log else None
    if stored and stored.damage:
        damage = Damage(stored.damage, stored.id)
    elif stored and not stored.is_live and found.may_run(ETCD):
        damage = member_damage.find_reported(host, found.data_dir, stored.id)
    return dataclasses.replace(
        found,
        data=stored if not damage or damage.is_relative else None,
        damage=damage,
        past=Past.SERVED if stored else found.past,
        repair=history.confirm(found.repair, stored.revision) if stored else found.repair,
    )


def read_settings(host: HostView, role: Role) -> ClusterSpec | None:
    """Return the machine's copy of the settings, or None if that is missing or damaged."""
    read_file = etcd_machine.read_description if role == "etcd" else cluster_description.read_description
    with contextlib.suppress(errors.ConfigInvalid, ValueError):
        return read_file(host)
    return None


def read_external_etcd(host: HostView) -> ExternalEtcd | None:
    """Return a control plane's external etcd, even if its API server's manifest is lost."""
    if "etcd-servers" in local_member.manifest_flags(restarts.read_api_server(host)):
        return external_etcd.read_manifest(host)
    settings = read_settings(host, "control_plane")
    return settings.etcd.external if settings else None


def _read_files(host: HostView, facts: Facts, listed: Listed, peer: Holding | None) -> Holding:
    _request(host, listed.role)
    settings, member = read_settings(host, listed.role), local_member.find_member(host)
    external = None if listed.role == "etcd" else read_external_etcd(host)
    if peer and not (settings or member or external):
        external = peer.external
    claimed = member.data_dir if member else etcd_data.marked_directory(host)
    configured = (settings or (peer and peer.settings) or ClusterSpec()).etcd.data_dir.rstrip("/")
    missing = None if external else etcd_data.find_missing(host)
    keys = {n: data for n, data in cluster_access.read_shared_files(host, external).items() if data.strip()}
    entries, kubelet = journal.read_entries(host), host.unit(restarts.KUBELET_UNIT).active
    names = (*(() if external else (ETCD,)), *(() if listed.role == "etcd" else (API_SERVER,)))
    may_start = {
        name: kubelet in ("active", "activating") and not (name == ETCD and missing) for name in names
    }
    past = _find_past(host, is_external=external is not None, has_credentials=bool(keys) or facts.joined)
    return Holding(
        name=listed.name,
        role=listed.role,
        node_name=member.name if member else listed.node_name,
        addresses=(*((member.address,) if member else ()), *machine_addresses(facts)),
        past=Past.SERVED if missing else past,
        settings=settings,
        external=external,
        data_dir=claimed or configured,
        missing=missing,
        is_claimed=bool(claimed),
        repair=history.find_repair(entries),
        unfinished=unfinished_repair.find(host),
        configured_at=history.configured_at(entries),
        keys=keys,
        rotated_keys=tuple(filter(None, map(host.read, _ROTATED_KEYS))),
        written=journal.read_written(host),
        programs={name: _find_program(host, name, may_start=may_start[name]) for name in names},
        has_kubelet=kubelet == "active",
    )


_ETCD_CERTIFICATES = (f"{PKI_DIR}/etcd/server.crt", f"{PKI_DIR}/etcd/peer.crt")
"""etcd reads them for each new connection."""
_ROTATED_KEYS = (f"{rotation_steps.DIRECTORY}/old.key", f"{rotation_steps.DIRECTORY}/new.key")


def _request(host: HostView, role: Role) -> None:
    """Ask for everything that does not depend on another answer, so that it takes one round trip."""
    manifests = map(local_member.manifest_path, local_member.PODS)
    reads: tuple[Callable[[], object], ...] = (
        *(functools.partial(host.read, path) for path in (journal.PATH, *_ROTATED_KEYS)),
        *(functools.partial(host.stat, path) for path in (etcd_data.LINK, *manifests, *_ETCD_CERTIFICATES)),
        functools.partial(read_settings, host, role),
        functools.partial(local_member.find_member, host),
        functools.partial(restarts.read_api_server, host),
        functools.partial(cluster_access.read_shared_files, host),
        functools.partial(host.unit, restarts.KUBELET_UNIT),
        functools.partial(unfinished_repair.find, host),
        host.processes,
    )
    batch_reads.read_together(reads)


def _find_program(host: HostView, name: str, *, may_start: bool) -> Program:
    if host.stat(local_member.manifest_path(name)) is None:
        return Program.STOPPED
    if api_server_pause.static_pod_pids(host, {name}):
        return Program.STARTING if _is_unfinished(host, name) else Program.RUNNING
    return Program.STARTING if may_start else Program.STOPPED


def _is_unfinished(host: HostView, name: str) -> bool:
    """Return whether a running program cannot work until the repair of its keys or certificates has ended."""
    manifest = host.read(local_member.manifest_path(name))
    used = local_member.manifest_flags(manifest).values()
    return key_replacement.is_pending(manifest) or any(
        path in used and host.stat(path) is None for path in _ETCD_CERTIFICATES
    )


def _find_past(host: HostView, *, is_external: bool, has_credentials: bool) -> Past:
    """Judge a machine without etcd data. Only its journal can show that a manifest has never been used."""
    entries = journal.read_entries(host)
    steps = {entry.get("step") for entry in entries}

    def has_had(name: str, step: str) -> bool:
        return step in steps or host.stat(local_member.manifest_path(name)) is not None

    if any(has_had(name, f"control-plane/{name}") for name in _CONTROLLERS) or history.was_adopted(entries):
        return Past.SERVED
    if is_external and steps >= {control_plane_pods.API_SERVER, "kubelet/enabled"}:
        return Past.SERVED
    if membership.has_begun_creation(entries):
        return Past.CREATING
    if has_had(ETCD, stacked_etcd.MANIFEST) or has_had(API_SERVER, control_plane_pods.API_SERVER):
        return Past.SERVED
    return Past.JOINING if has_credentials else Past.EMPTY
