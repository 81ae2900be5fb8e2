"""The inventory that a cluster's members make up, for commands that are given no list of machines."""

from __future__ import annotations

import collections
import dataclasses
import ipaddress
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence

from kubeboot.cluster.machine import affiliation
from kubeboot.components.kubelet.config import LOCAL_LB
from kubeboot.config import endpoint
from kubeboot.config.node import NODE_ROLES
from kubeboot.config.spec import ClusterSpec
from kubeboot.fleet.access import connect, login
from kubeboot.fleet.access.discovered import Discovered, OnProbation, Trust, Unproven
from kubeboot.fleet.discovery import members, registered
from kubeboot.fleet.discovery.members import Member, Members
from kubeboot.host.api import HostView
from kubeboot.inventory import model
from kubeboot.inventory.ansible import GROUP_OF_ROLE
from kubeboot.inventory.model import Access, Machine
from kubeboot.pki import addresses


@dataclasses.dataclass(frozen=True)
class Origin:
    """The cluster whose members are listed, and the login for those that `up` has not stored."""

    spec: ClusterSpec
    access: Access
    is_reporting: Callable[[str], bool]
    is_server: Callable[[Machine], bool]
    trust: Callable[[], Trust]
    plane: HostView | None = None
    """Without this control plane, no machine is contacted, and the doubtful ones are left out."""
    is_restored: bool = False
    opener: login.OpenHost = login.open_host


@dataclasses.dataclass(frozen=True)
class Listed:
    """The machines of a cluster, and a sentence about each member that is not among them, by its name."""

    machines: tuple[Machine, ...]
    left_out: Mapping[str, str]


def machines(found: Members, origin: Origin) -> Listed:
    """Return the stored machines that have not been removed, followed by the other members on probation."""
    displaced = _displaced(found.all, origin)
    stored = {m: _member_at(found, m) for m in found.stored}
    kept = [m for m, at in stored.items() if at not in displaced and (at or m.name not in found.removed)]
    unconnected = _unconnected_workers(kept, found, origin)
    kept = [_as_stored(m, stored[m], origin) for m in kept if m.name not in unconnected]
    covered = {*stored.values(), *displaced}
    others = [each for each in found.all if each not in covered and _is_usable(each, found, origin)]
    faults = {each: fault for each in others if (fault := _find_fault(each))}
    others = [each for each in others if each not in faults]
    doubtful = [e for e in others if e.is_presumed or (origin.is_restored and e.role == "load_balancer")]
    hearsay = registered.find_hearsay(others, found, origin.spec, origin.plane) if origin.plane else set()
    added = (*(each for each in others if each not in doubtful), *_confirmed(doubtful, origin))
    words = collections.Counter(word for each in kept for word in {each.name, each.address, each.access.host})
    words.update(word for each in added for word in {each.name, *each.addresses[:1]})
    words.update({*origin.spec.pools, *(pool for each in kept for pool in each.placement.listed)})
    names = {machine.name for machine in kept}
    for member in added:
        name = _unique_name(member, names) if _is_ambiguous(member, words) else member.name
        machine = _machine_of(member, origin, name, is_hearsay=member in hearsay)
        names.add(machine.name)
        kept.append(dataclasses.replace(machine, is_discovered=bool(found.stored) or member.node is None))
    return Listed(tuple(kept), {member.name: fault for member, fault in faults.items()})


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
    if not origin.is_restored:
        return set()
    known = origin.trust().cluster
    workers = ((each, found.of_stored.get(each.name)) for each in stored if each.role == "worker")
    silent = [machine for machine, member in workers if member and not origin.is_reporting(member.name)]
    with connect.connect_all(silent, lambda event: None, origin.opener) as connected:
        reached = {each.name: each for each in connected.machines}
        is_own, _ = connect.map_parallel(reached, lambda m: affiliation.classify(m.view(), known).may_reset)
    return {machine.name for machine in silent if not is_own.get(machine.name)}


def _is_usable(member: Member, found: Members, origin: Origin) -> bool:
    """Leave out a Node that kubeadm manages, and a silent worker that may serve a restore's original."""
    if member.node is None:
        return bool(member.addresses) and member.addresses != (endpoint.virtual_ip(origin.spec),)
    if member.role == "control_plane":
        return True
    if (
        found.stored
        and endpoint.runs_haproxy(origin.spec, "worker")
        and LOCAL_LB[0] not in member.node.labels
    ):
        return False
    return not origin.is_restored or origin.is_reporting(member.name)


def _confirmed(doubtful: Iterable[Member], origin: Origin) -> Iterator[Member]:
    """Yield the members that kubeboot has set up for this cluster. One etcd machine speaks for all."""
    asked = {_machine_of(each, origin): each for each in doubtful}
    if origin.plane is None or not asked:
        return
    with connect.connect_all(tuple(asked), lambda event: None, origin.opener) as connected:
        confirmed = {asked[each.entry]: each.facts for each in connected.machines}
    for member in asked.values():
        if facts := confirmed.get(member):
            is_unnamed = member.name in member.addresses and model.is_name(facts.hostname)
            name = facts.hostname.lower() if is_unnamed else member.name
            yield dataclasses.replace(member, name=name, machine_id=facts.machine_id)
        elif member.role == "etcd" and any(each.role == "etcd" for each in confirmed):
            yield member


def _find_fault(member: Member) -> str:
    """Return why the member's name or address cannot be used for a login."""
    if not model.is_name(member.name):
        return f"{member.name!r} is left out, because its name is not valid"
    for text in member.addresses[:1]:
        parsed = ipaddress.ip_address(text) if addresses.is_ip(text) else None
        is_local = parsed is not None and (
            parsed.is_loopback or parsed.is_unspecified or parsed.is_link_local
        )
        if is_local or not model.is_host(text):
            return f"{member.name} is left out, because {text!r} is not a valid address"
    return ""


def _is_ambiguous(member: Member, words: Mapping[str | None, int]) -> bool:
    """Return whether `--limit` or `ssh` could take the name for a group, a pattern or another machine."""
    name, groups = member.name, {"all", *model.GROUPS.values(), *(group for _, group in GROUP_OF_ROLE)}
    is_pattern = name not in member.addresses[:1] and (addresses.is_ip(name) or ":" in name or "@" in name)
    return words[name] > 1 or is_pattern or name.replace("-", "_") in groups


def _unique_name(member: Member, taken: Container[str]) -> str:
    name = f"{member.name}@{next(iter(member.addresses), member.name).partition('%')[0]}"
    return f"{name}+{member.role}" if name in taken else name


def _machine_of(member: Member, origin: Origin, name: str = "", *, is_hearsay: bool = False) -> Machine:
    """Return the member's entry, under another `name` if one is given."""
    host, name = next(iter(member.addresses), member.name), name or member.name
    entry = Machine(
        name,
        frozenset(),
        dataclasses.replace(origin.access, host=host),
        address=host if member.addresses and addresses.is_ip(host) else None,
        node_name=member.name if name != member.name else None,
    )
    claim = Discovered(member.name, member.role, member.machine_id, is_hearsay)
    return claim.on_probation(entry, origin.trust())


def _as_stored(stored: Machine, member: Member | None, origin: Origin) -> Machine:
    """Trust a stored machine only while it has the same Node: a join token can undo a Node's removal.

    A control plane that was stored without a UID must still be among the cluster's servers.
    """
    if stored.role not in NODE_ROLES or member is None:
        return stored
    if member.node and (
        stored.node_uid == member.node.uid
        if stored.node_uid
        else stored.role == "worker" or origin.is_server(stored)
    ):
        return stored
    return Discovered(member.name, stored.role, stored.machine_id).on_probation(stored, origin.trust())


def confirm(listed: Listed, opener: login.OpenHost, *, with_workers: bool) -> Listed:
    """Log in to the machines on probation, correct their roles, and leave out those that are strangers.

    A machine that is skipped or does not respond stays on probation, so that its next login decides.
    """
    asked = {
        each.name: each
        for each in listed.machines
        if isinstance(each, OnProbation) and (with_workers or each.role != "worker")
    }
    with connect.connect_all(tuple(asked.values()), lambda event: None, opener) as result:
        failures = result.failures
    kept, left_out = [], dict(listed.left_out)
    for machine in listed.machines:
        error = failures.get(machine.name)
        if isinstance(error, Unproven) and error.role:
            kept.append(dataclasses.replace(machine, roles=frozenset({error.role})))
        elif isinstance(error, Unproven):
            left_out[asked[machine.name].claim.name] = f"{error.message}; {error.hint}"
        elif error and asked[machine.name].claim.is_hearsay:
            why = f"{machine.name} is left out, because it accepts neither a login nor requests for the API"
            left_out[asked[machine.name].claim.name] = why
        else:
            kept.append(machine)
    return Listed(tuple(kept), left_out)
