"""Repairs etcd in `up` when so many machines have changed address that its members cannot connect."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping, Sequence

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.cluster.machine import cluster_access
from kubeboot.cluster.machine.run_plan import ClusterAccess
from kubeboot.cluster.setup import moved_machine
from kubeboot.components.etcd import external_etcd, local_member, moved_members
from kubeboot.components.etcd.local_member import LocalMember
from kubeboot.components.etcd.stored_members import StoredMembers, read_stored_members
from kubeboot.components.kubelet import serving
from kubeboot.engine.events import Notice
from kubeboot.engine.plan import Plan
from kubeboot.fleet.access import connect
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.access.locks import Locks
from kubeboot.fleet.discovery import topology
from kubeboot.fleet.discovery.machine_state import ControlPlaneState
from kubeboot.fleet.discovery.moved_together import MovedTogether
from kubeboot.fleet.runs import health
from kubeboot.fleet.runs.execute import TaskRunner
from kubeboot.fleet.runs.results import GOOD
from kubeboot.fleet.runs.tasks import Task
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.etcd.etcd_api import CLIENT_PORT, PEER_PORT, Etcd, Member, NoEtcd
from kubeboot.operations.up import moved_member_plans as plans
from kubeboot.pki import addresses


@dataclasses.dataclass(frozen=True)
class MovedMember:
    """The etcd member of a machine, as recorded in the machine's files."""

    state: ControlPlaneState
    local: LocalMember
    """The member as its static pod manifest describes it."""
    stored: StoredMembers

    @property
    def id(self) -> str:
        """The member's id."""
        return self.stored.id

    @property
    def machine(self) -> ConnectedMachine:
        """The machine that runs the member."""
        return self.state.machine

    @property
    def link(self) -> str:
        """The member's network interface if the machine has no default route, or else an empty string."""
        facts, address = self.machine.facts, self.state.address
        if facts.default_route(6 if ":" in address else 4)[1]:
            return ""
        return next(
            (nic.name for nic in facts.nics if any(a.startswith(f"{address}/") for a in nic.addresses)), ""
        )


def correct(moved: MovedTogether, runner: TaskRunner) -> None:
    """Reconnect the etcd members and record their current addresses, keeping all of their data.

    Before any change, raise `moved` if too few members are found, or Occupied if a machine is a clone.
    """
    read, _ = connect.map_parallel({state.machine.name: state for state in moved.states}, _read_member)
    found = [member for member in read.values() if member is not None]
    newest = max((member.stored.known for member in found), default=None, key=lambda known: known.entry)
    members = newest.members if newest else ()
    _require_quorum(moved, found, members)
    _require_originals(found)
    places, lead = {member.id: member.state.address for member in found}, found[0]
    runner.emit(Notice("info", "the addresses of the etcd members have changed; reconnecting them first"))
    clients = [state.machine for state in moved.clients]
    with Locks(clients[0] if clients else lead.machine, "up") as locks:
        for error in locks.lock_all((*(member.machine for member in found), *clients)).values():
            raise error
        translations = moved_members.find_translations(members, places)
        _run(
            runner,
            found,
            lambda m: plans.plan_start(m.machine.name, m.local, m.state.address, translations, m.link),
        )
        _record(runner, found, places)
        _correct_clients(runner, clients, _connect(lead).members())
        _run(runner, found, lambda member: plans.plan_end(member.machine.name))
    health.wait_for_api(clients or [member.machine for member in found], runner)


def _read_member(state: ControlPlaneState) -> MovedMember | None:
    """Return the machine's member, or None if it has none or its data is damaged."""
    local, stored = local_member.find_member(state.machine.host), read_stored_members(state.machine.host)
    return MovedMember(state, local, stored) if local and stored else None


def _require_quorum(moved: MovedTogether, found: Sequence[MovedMember], members: Sequence[Member]) -> None:
    voters = {member.id for member in members if not member.learner}
    if 2 * len(voters & {member.id for member in found}) <= len(voters):
        raise moved


def _require_originals(found: Sequence[MovedMember]) -> None:
    """Raise Occupied if two machines have the same member, or if a member still runs elsewhere."""
    by_id: dict[str, str] = {}
    for member in found:
        name = member.machine.name
        if by_id.setdefault(member.id, name) != name:
            raise errors.Occupied(
                f"{by_id[member.id]} and {name} have the data of the same etcd member; nothing was changed",
                hint="one machine is a clone of the other; run `sudo kubeboot reset --force` on the clone",
                reason="KB_ETCD_DATA",
            )
    moved = {m.machine.name: m for m in found if m.local.address != m.state.address}
    connect.map_all(moved, _require_original)


def _require_original(member: MovedMember) -> None:
    """Check that the machine is not a clone. A dedicated etcd machine is identified by its etcd member."""
    authority, port = ("ca.crt", serving.PORT) if member.local.control_plane else ("etcd/ca.crt", CLIENT_PORT)
    moved_machine.require_original(
        member.machine.host,
        member.local.name,
        (member.local.address,),
        member.state.shared_files.get(authority, b""),
        port,
    )


def _connect(lead: MovedMember) -> Etcd:
    """Connect to etcd through this member, which now listens on its machine's current address."""
    hosts = (addresses.loopback(lead.state.address),)
    return cluster_access.connect_etcd(lead.state.shared_files, hosts, dialler=lead.machine.host.dial)


def _record(runner: TaskRunner, found: Sequence[MovedMember], places: Mapping[str, str]) -> None:
    """Record all members at their current addresses. Members that swapped addresses need two rounds."""
    lead = found[0]
    etcd = _connect(lead)

    def translate(member: MovedMember) -> Plan:
        rows = moved_members.find_translations(etcd.members(), places)
        return plans.plan_translation(member.machine.name, member.state.address, rows, member.link)

    while urls := moved_members.next_urls(etcd.members(), places):
        _run_plan(runner, lead.machine, plans.plan_record(lead.machine.name, urls), etcd)
        _run(runner, found, translate)
    _require_final(etcd.members(), places)


def _require_final(members: Sequence[Member], places: Mapping[str, str]) -> None:
    """Raise Occupied if a machine has a stopped member's address. The rules stay until it is removed."""
    for member in members:
        final = addresses.url(places.get(member.id, ""), PEER_PORT)
        other = next((each for each in members if final in each.peer_urls and each.id != member.id), None)
        if member.id in places and final not in member.peer_urls and other is not None:
            raise errors.Occupied(
                f"{member.label} has the address {places[member.id]}, which etcd still has on record for "
                f"{other.label}",
                hint=f"start {other.label} at its new address, or remove it with `sudo kubeboot node remove "
                f"{arg(other.label)}` on {member.label}; then run the same command again",
                reason="KB_ETCD_ADDRESS",
            )


def _correct_clients(
    runner: TaskRunner, planes: Sequence[ConnectedMachine], members: Sequence[Member]
) -> None:
    """Let API servers connect to dedicated etcd machines at their current addresses."""
    urls = [member.client_urls[0] for member in members if member.client_urls and not member.learner]

    def correct_one(plane: ConnectedMachine) -> None:
        existing = external_etcd.read_manifest(plane.host)
        if existing is not None:
            ordered = topology.in_existing_order(existing.endpoints, urls)
            _run_plan(runner, plane, plans.plan_client(plane.name, ordered))

    connect.map_all({plane.name: plane for plane in planes}, correct_one)


def _run(runner: TaskRunner, found: Sequence[MovedMember], plan: Callable[[MovedMember], Plan]) -> None:
    """Run a plan on all machines in parallel. A failure stops the command."""
    machines = {member.machine.name: member for member in found}
    connect.map_all(machines, lambda each: _run_plan(runner, each.machine, plan(each)))


def _run_plan(runner: TaskRunner, machine: ConnectedMachine, plan: Plan, etcd: Etcd | None = None) -> None:
    access = ClusterAccess(etcd=etcd or NoEtcd())
    result = runner.run(Task(machine, machine.name, plan, NoApi(), access), "correcting etcd")
    if result.state not in GOOD:
        raise errors.KubebootError(
            f"{machine.name}: {result.message or result.state}", hint=result.hint, reason=result.reason
        )
