"""The inventory that a cluster's members make up, for commands that are given no list of machines."""

from __future__ import annotations

import collections
import dataclasses
from collections.abc import Callable, Iterable, Iterator, Sequence

from kubeboot.actions.machine import affiliation
from kubeboot.components.kubelet.config import LOCAL_LB
from kubeboot.config import endpoint
from kubeboot.config.node import NODE_ROLES
from kubeboot.config.spec import ClusterSpec
from kubeboot.fleet.access import connect, login
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import members, record
from kubeboot.fleet.discovery.members import Member, Members
from kubeboot.inventory.model import Access, Machine


@dataclasses.dataclass(frozen=True)
class Origin:
    """The cluster whose members are listed, and the login for those that `up` has not stored."""

    spec: ClusterSpec
    access: Access
    is_reporting: Callable[[str], bool]
    known: affiliation.KnownCluster | None = None
    """Without this, no machine is contacted, and the doubtful ones are left out."""
    opener: login.OpenHost = login.open_host


def machines(found: Members, origin: Origin) -> tuple[Machine, ...]:
    """Return the stored machines that have not been removed, followed by the other members."""
    displaced = _displaced(found.all, origin)
    stored = {m: _member_at(found, m) for m in found.stored}
    kept = [m for m, at in stored.items() if at not in displaced and (at or m.name not in found.removed)]
    unconnected = _unconnected_workers(kept, found, origin)
    kept = [machine for machine in kept if machine.name not in unconnected]
    covered = {*stored.values(), *displaced}
    others = [each for each in found.all if each not in covered and _is_usable(each, found, origin)]
    is_restored = origin.known is not None and origin.known.is_restored
    doubtful = [e for e in others if e.is_presumed or (is_restored and e.role == "load_balancer")]
    added = (*(each for each in others if each not in doubtful), *_confirmed(doubtful, origin))
    names = {machine.name for machine in kept}
    for member in added:
        machine = _machine_of(member, origin.access, has_namesake=member.name in names)
        names.add(machine.name)
        kept.append(dataclasses.replace(machine, is_discovered=bool(found.stored) or member.node is None))
    return tuple(kept)


def _member_at(found: Members, stored: Machine) -> Member | None:
    """Return the stored machine's member, or the reinstalled one that has its name, role and address."""
    heir, own = found.successor(stored), set(members.listed_addresses(stored))
    if heir and (heir.name, heir.role) == (members.recorded_name(stored), stored.role):
        return heir if not own or own.intersection(heir.addresses) else None
    return found.of_stored.get(stored.name)


def _displaced(everyone: Sequence[Member], origin: Origin) -> set[Member]:
    """Return the silent Nodes whose address leads to another member."""
    holders = collections.Counter(address for each in everyone for address in each.addresses[:1])
    sharing = (each for each in everyone if each.addresses and holders[each.addresses[0]] > 1)
    return {each for each in sharing if each.role in NODE_ROLES and not origin.is_reporting(each.name)}


def _unconnected_workers(stored: Sequence[Machine], found: Members, origin: Origin) -> set[str]:
    """Return the stored workers that a restore has left behind. They may be stolen, or serve the original."""
    known = origin.known
    if known is None or not known.is_restored:
        return set()
    workers = ((each, found.of_stored.get(each.name)) for each in stored if each.role == "worker")
    silent = [machine for machine, member in workers if member and not origin.is_reporting(member.name)]
    with connect.connect_all(silent, lambda event: None, origin.opener) as connected:
        reached = {each.name: each for each in connected.machines}
        is_own, _ = connect.map_parallel(reached, lambda m: affiliation.classify(m.view(), known).may_reset)
    return {machine.name for machine in silent if not is_own.get(machine.name)}


def _is_usable(member: Member, found: Members, origin: Origin) -> bool:
    """Leave out a Node that kubeadm manages, and a silent worker that may serve a restore's original."""
    if member.node is None:
        return bool(member.addresses)
    if member.role == "control_plane":
        return True
    if (
        found.stored
        and endpoint.runs_haproxy(origin.spec, "worker")
        and LOCAL_LB[0] not in member.node.labels
    ):
        return False
    return not (origin.known and origin.known.is_restored) or origin.is_reporting(member.name)


def _confirmed(doubtful: Iterable[Member], origin: Origin) -> Iterator[Member]:
    """Yield the members whose own files confirm their role and cluster. One etcd machine speaks for all."""
    known, asked = origin.known, {_machine_of(each, origin.access): each for each in doubtful}
    if known is None or not asked:
        return

    def is_member(machine: ConnectedMachine) -> bool:
        view = machine.view()
        has_role = affiliation.read_files(view).role == machine.role
        return has_role and affiliation.classify(view, known) is affiliation.Affiliation.MEMBER

    with connect.connect_all(tuple(asked), lambda event: None, origin.opener) as connected:
        answers, _ = connect.map_parallel({each.name: each for each in connected.machines}, is_member)
    confirmed = {asked[each.entry]: each.facts for each in connected.machines if answers.get(each.name)}
    for member in asked.values():
        if facts := confirmed.get(member):
            name = facts.hostname.lower() if member.name in member.addresses else member.name
            yield dataclasses.replace(member, name=name, machine_id=facts.machine_id)
        elif member.role == "etcd" and any(each.role == "etcd" for each in confirmed):
            yield member


def _machine_of(member: Member, access: Access, *, has_namesake: bool = False) -> Machine:
    address = next(iter(member.addresses), None)
    return record.validated(
        Machine(
            f"{member.name}@{address}" if has_namesake else member.name,
            frozenset({member.role}),
            dataclasses.replace(access, host=address or member.name),
            address=address,
            node_name=member.name if has_namesake else None,
        )
    )
