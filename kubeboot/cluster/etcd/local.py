"""This machine's etcd member, how to reach the others, and unfinished repairs."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from kubeboot.base import errors, retries, unknown, waiting
from kubeboot.base.quoting import arg
from kubeboot.base.unknown import Unknown
from kubeboot.cluster.machine import cluster_access
from kubeboot.cluster.options import ADMIN_KUBECONFIGS
from kubeboot.components.etcd import (
    data,
    etcd_machine,
    external_etcd,
    live_database,
    local_member,
    repair_stage,
    set_aside,
)
from kubeboot.components.etcd.local_member import LocalMember, Note
from kubeboot.components.etcd.repair_stage import Stage
from kubeboot.components.load_balancer import haproxy
from kubeboot.engine.events import Emit, Notice
from kubeboot.host.api import HostView
from kubeboot.host.model import machine_addresses
from kubeboot.kube.clients.api import Api, LazyApi
from kubeboot.kube.etcd import etcd_snapshot, stored_objects
from kubeboot.kube.etcd.etcd_api import CLIENT_PORT, PEER_PORT, Member, knows_leader
from kubeboot.kube.etcd.etcd_client import Client
from kubeboot.kube.etcd.stored_objects import StoredCluster
from kubeboot.pki import addresses
from kubeboot.pki.addresses import loopback
from kubeboot.steps import connections

OTHERS_ETCD = (
    "for an etcd that is not managed by kubeboot, follow https://etcd.io/docs/latest/op-guide/recovery/"
)
ANSWERS_HINT = (
    "run `kubeboot up`, which starts the members that have the data; to drop the data of the machines that "
    "respond, switch them off, and repeat this command"
)
_DIAL_TIMEOUT = 2.0
_CONFIRMATION = 5.0
"""Seconds for each machine, which are enough to try both of its ports again."""


def find_local_member(host: HostView) -> LocalMember:
    """Return the local member. Raise PreflightFailed if there is none, or the user is not root."""
    if host.facts().uid != 0:
        raise errors.PreflightFailed(
            "only root can read etcd's manifest and keys", hint="run the same command with sudo"
        )
    member = local_member.find_member(host)
    if member is None and external_etcd.read_manifest(host) is not None:
        raise errors.PreflightFailed(
            "this cluster uses an external etcd",
            hint="run this on one of the etcd machines; if kubeboot did not set up etcd, use etcd's tools",
            reason="KB_NO_ETCD",
        )
    if member is None:
        raise errors.PreflightFailed(
            f"etcd does not run on {host.name}",
            hint="run this on a control plane, or on a dedicated etcd machine",
            reason="KB_NO_ETCD",
        )
    return member


def connect(host: HostView, api: Api | None = None) -> Client:
    """Return a client that tries the local member first, then the members on the other known machines."""
    member, shared_files = find_local_member(host), cluster_access.read_etcd_credentials(host)
    if not shared_files:
        raise errors.PreflightFailed(
            "this machine has neither the key of the etcd CA nor a client certificate for etcd",
            hint="run this on a control plane",
            reason="KB_NO_CERTIFICATES",
        )
    others = (*(address for address, _ in haproxy.read_api_servers(host)), *etcd_machine.initial_peers(host))
    hosts = dict.fromkeys((loopback(member.address), member.address, *others))
    return cluster_access.connect_etcd(shared_files, hosts, api, host.name)


def local_api(host: HostView, member: LocalMember) -> LazyApi | None:
    """Return an admin client for this machine's API server; None on a dedicated etcd machine."""
    if not member.control_plane:
        return None
    manifest = local_member.read_manifest(host, "kube-apiserver")
    port = (
        local_member.manifest_flags(manifest).get("secure-port", "6443") if manifest is not None else "6443"
    )
    return cluster_access.lazy_api(host, ADMIN_KUBECONFIGS, addresses.url(member.address, int(port)))


def known_members(member: LocalMember, etcd: Client) -> tuple[Member, ...]:
    """Return the members from etcd, or else from the local database file; none if neither can be read."""
    if not isinstance(members := unknown.attempt(etcd.stored_members), Unknown):
        return members
    try:
        return etcd_snapshot.read(member.database).members
    except (OSError, etcd_snapshot.InvalidDatabase):
        return ()


def read_cluster(
    member: LocalMember, etcd: Client | None, unfinished: Note | None, prefix: str
) -> StoredCluster:
    """Return the cluster's UID, Nodes and protections; nothing if neither etcd nor its files can be read.

    `etcd` is None without a quorum. `unfinished` is a restore that may have moved the data.
    `prefix` is the key prefix of all objects.
    """
    database = unfinished.kept_database if unfinished else ""
    if not Path(database).is_file():
        database = member.database
        if etcd is not None:
            found = (etcd.read_values(f"{prefix}{name}") for name in stored_objects.KEYS)
            values = (value for each in found for value in each.items())
            if not isinstance(live := unknown.attempt(lambda: stored_objects.read_cluster(values)), Unknown):
                return live
    try:
        return stored_objects.read_cluster(etcd_snapshot.read_values(database))
    except (OSError, ValueError):
        return StoredCluster()


def last_revision(member: LocalMember, unfinished: Note | None) -> int:
    """Return the last revision in the local data, even if an `unfinished` restore has moved it; or 0."""
    databases = (member.database, unfinished.kept_database) if unfinished else (member.database,)
    revisions = [0]
    for database in databases:
        with contextlib.suppress(OSError, ValueError):
            revisions.append(etcd_snapshot.read_revision(database))
    return max(revisions)


def other_members(host: HostView, own_member: LocalMember, members: Iterable[Member]) -> dict[str, str]:
    """Map the addresses of the other etcd machines and control planes to their names, where known."""
    known = tuple(members)
    own = local_member.identify(host, own_member.name).find_member(known)
    named = {address: address for address, _ in haproxy.read_api_servers(host)}
    if not known:
        manifest = local_member.read_manifest(host, local_member.ETCD)
        peers = local_member.manifest_flags(manifest).get("initial-cluster", "").split(",")
        named |= {address: address for address in map(local_member.host_of, filter(None, peers))}
    others = (member for member in known if member != own)
    named |= {local_member.host_of(url): member.label for member in others for url in member.peer_urls}
    own_addresses = {own_member.address, *machine_addresses(host.facts())}
    return {address: name for address, name in named.items() if address not in own_addresses}


def answering_machines(host: HostView, others: Mapping[str, str]) -> str:
    """List the machines in `others` that accept connections on etcd's ports; empty if none does."""
    if not others:
        return ""

    def probe() -> str | waiting.NotYet:
        names = (f"{name} ({address})" for address, name in others.items() if _listens(host, address))
        return ", ".join(names) or waiting.NotYet("none responds")

    limit = waiting.Deadline(len(others) * _CONFIRMATION, clock=retries.CLOCK)
    found = waiting.poll(
        probe, "the other etcd machines", limit, interval=1.0, may_print=retries.announces_outage
    )
    return "" if isinstance(found, waiting.Expired) else found


def _listens(host: HostView, address: str) -> bool:
    ports = (CLIENT_PORT, PEER_PORT)
    return any(connections.dial_error(host, address, port, _DIAL_TIMEOUT) is None for port in ports)


def has_leader(etcd: Client, member: LocalMember) -> bool | Unknown:
    """Return whether the local member has a leader, or gets one within the retry period."""
    server = addresses.url(loopback(member.address), CLIENT_PORT)
    return unknown.attempt(lambda: knows_leader(after_election(lambda: etcd.status(server), retries.SHORT)))


def after_election(read_status: Callable[[], Mapping[str, Any]], seconds: float) -> Mapping[str, Any]:
    """Return a member's status. It lacks a leader only if none was elected within this time."""
    if knows_leader(first := read_status()):
        return first

    def probe() -> Mapping[str, Any] | waiting.NotYet:
        return status if knows_leader(status := read_status()) else waiting.NotYet("the member has none")

    later = waiting.poll(
        probe,
        "a leader of etcd",
        waiting.Deadline(seconds, clock=retries.CLOCK),
        interval=0.5,
        may_print=retries.announces_outage,
    )
    return first if isinstance(later, waiting.Expired) else later


class RepairUnfinished(errors.Occupied):
    """The refusal of a command while `repair` is unfinished."""

    repair: Unfinished


@dataclasses.dataclass(frozen=True)
class Unfinished:
    """An unfinished repair, and the ways out of it."""

    machine: str
    note: Note
    stage: Stage

    @property
    def undo(self) -> str:
        """The advice to abandon the repair."""
        command = "recover" if self.note.verb == "recover" else "snapshot restore"
        return f"run `sudo kubeboot etcd {command} --undo` on {self.machine}"

    @property
    def _command(self) -> str:
        source = arg(self.note.source, own=True)
        return "kubeboot etcd " + ("recover" if self.note.verb == "recover" else f"snapshot restore {source}")

    def refusal(self, detail: str = "", returned: str = "") -> RepairUnfinished:
        """Return the error for other commands. `returned` lists the other members that run again."""
        finish = f"run `sudo {self._command} --yes` on {self.machine}"
        if self.stage is Stage.FINAL:
            hint = self._choices(finish, returned) if returned else f"to finish it, {finish}"
        elif self.stage is Stage.UNDOING:
            hint = f"to finish abandoning it, {self.undo}"
        elif returned:
            hint = f"to abandon it, so that their data stays in use, {self.undo}"
        else:
            hint = f"to finish it, {finish}; if that is impossible, or not wanted, {self.undo} to abandon it"
        message = f"`{self._command}` was started on this machine and did not finish{detail}"
        if returned and self.stage is Stage.FINAL:
            message = f"two etcd clusters exist, on {self.machine} and on {returned}: {message}"
        elif returned:
            message += f"; etcd runs again on {returned}"
        error = RepairUnfinished(message, hint=hint, reason="KB_ETCD_REPAIR", host=self.machine)
        error.repair = self
        return error

    def _choices(self, finish: str, returned: str) -> str:
        """Either side may have acknowledged writes that the other lacks."""
        again = "and then run `kubeboot up` again"
        return (
            f"to keep {returned}, run `{set_aside.COMMAND}` on {self.machine}, {self.undo}, {again}, "
            "and finally run `kubeboot os reboot --no-drain`, because programs that have used the other "
            "cluster miss changes until they restart; "
            f"to keep {self.machine}, {finish}, {again}"
        )


def describe_repair(host: HostView, note: Note) -> Unfinished:
    """Return how far this machine's repair has come."""
    return Unfinished(host.name, note, repair_stage.read(host, note))


def resumed_repair(host: HostView, verb: str, source: str = "") -> Unfinished | None:
    """Return an unfinished run of this repair. Raise Occupied for another one, or one that is abandoned."""
    if (note := local_member.read_note(host)) is None:
        return None
    found = describe_repair(host, note)
    if (note.verb, note.source) != (verb, source) or found.stage is Stage.UNDOING:
        require_no_repair(host)
    return found


def require_no_repair(host: HostView) -> None:
    """Raise Occupied if a repair is unfinished on this machine. The advice depends on the other members."""
    if (note := local_member.read_note(host)) is None:
        return
    member, others = local_member.find_member(host), {}
    if member and len(former := former_members(host, member, note)) != 1:
        others = other_members(host, member, former)
    returned = (name for address, name in others.items() if _listens(host, address))
    raise describe_repair(host, note).refusal(returned=", ".join(sorted(returned)))


def former_members(host: HostView, member: LocalMember, note: Note) -> tuple[Member, ...]:
    """Return the members in the data from before an unfinished repair; none if that cannot be read."""
    path = note.kept_database if host.stat(note.kept) else member.database
    with contextlib.suppress(etcd_snapshot.InvalidDatabase, etcd_snapshot.Unsettled):
        found = live_database.read(host, path, etcd_snapshot.read_membership) if note.had_data else None
        return found.members if found else ()
    return ()


def guard(note: Note, others: Mapping[str, str]) -> Callable[[HostView], None]:
    """Return the check that a repair which has begun drops no member that has returned."""
    return functools.partial(_require_silence, note, others)


def _require_silence(note: Note, others: Mapping[str, str], host: HostView) -> None:
    if names := answering_machines(host, others):
        raise errors.Occupied(
            f"etcd runs again on {names}, and may have newer data, so the repair is not continued",
            hint=f"{Unfinished(host.name, note, Stage.REVERSIBLE).undo} to abandon it",
            reason="KB_ETCD_ANSWERS",
        )


def warn_of_returned(host: HostView, others: Mapping[str, str], emit: Emit) -> None:
    """Say if dropped members run. A repair that has passed its point of no return leaves them alone."""
    if names := answering_machines(host, others):
        text = f"etcd runs again on {names}, with data that this machine lacks and does not touch"
        emit(Notice("warning", f"{text}; run `kubeboot up`, which says how to keep either side"))


def new_repair_note(host: HostView, verb: str, source: str, member: LocalMember) -> Note:
    """Return the record of a new repair. The old data is kept in a directory with a timestamp."""
    backup = f"{member.data_dir}/before-{verb}-{datetime.now(UTC):%Y%m%dT%H%M%SZ}"
    had_data = host.stat(f"{member.data_dir}/member") is not None
    return Note(verb, source, backup, had_data, had_data and data.find_missing(host) is not None)
