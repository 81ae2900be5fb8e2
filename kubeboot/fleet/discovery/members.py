"""The members of a cluster, however they joined. An inventory only says how to reach some of them.

The API lists the Nodes, etcd lists its machines, and load balancers register themselves. The stored inventory
adds the machines that `up` has set up and that nobody has removed, even if those lists have lost them.
"""

from __future__ import annotations

import contextlib
import dataclasses
import ipaddress
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

from kubeboot.base import errors, unknown
from kubeboot.cluster.machine import cluster_access, endpoint_check
from kubeboot.components.etcd import local_member
from kubeboot.config import endpoint
from kubeboot.config.node import NODE_ROLES, Role
from kubeboot.config.spec import ClusterSpec, ExternalEtcd
from kubeboot.fleet.discovery import owners_etcd, record
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.host.model import Facts, machine_addresses
from kubeboot.inventory.model import Machine
from kubeboot.kube.bootstrap import removed_nodes
from kubeboot.kube.clients.api import ApiError, ApiView
from kubeboot.kube.etcd import etcd_api, etcd_client
from kubeboot.kube.objects import cluster, own_node
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.records import load_balancers
from kubeboot.kube.records.adoption_record import Adoption
from kubeboot.migrations.load_balancers import presume
from kubeboot.pki import addresses, sealed
from kubeboot.preflight import external_etcd

_KINDS: Mapping[Role, str] = {"etcd": "etcd machine", "load_balancer": "load balancer"}
SHOWN = 30
"""The number of members that a message names."""


@dataclasses.dataclass(frozen=True)
class Member:
    """A Node, a dedicated etcd machine or a dedicated load balancer, as the cluster's lists claim it."""

    name: str
    role: Role
    addresses: tuple[str, ...] = ()
    machine_id: str = ""
    """Empty if unknown: etcd does not store it, and a stored machine may lack it."""
    node: NodeInfo | None = None
    is_presumed: bool = False
    """Whether only the cluster's settings lead to the machine, so that kubeboot may not have set it up."""

    @property
    def label(self) -> str:
        """The member's name, and the role and address of one that `kubectl get nodes` does not show."""
        if self.role in NODE_ROLES:
            return self.name
        if self.is_presumed and not self.addresses:
            return f"the load balancers behind {self.name}"
        where = "".join(f" at {address}" for address in self.addresses[:1] if address != self.name)
        return f"{self.name} ({_KINDS[self.role]}{where})"


@dataclasses.dataclass(frozen=True)
class Members:
    """All members, and what has become of the machines in the stored inventory."""

    all: tuple[Member, ...] = ()
    stored: tuple[Machine, ...] = ()
    of_stored: Mapping[str, Member] = dataclasses.field(default_factory=dict)
    """The member that each stored machine is, by the machine's name."""
    removed: frozenset[str] = frozenset()
    """The stored machines that have been removed. Those in neither group have not joined yet."""

    def candidates(self, machine: Machine) -> list[Member]:
        """Return the members that an inventory's entry may lead to, with the most likely one first."""
        found, recorded = _candidates(self.all, machine), self.of_stored.get(machine.name)
        return found or _of_kind(filter(None, (recorded,)), machine.role)

    def identify(self, machine: Machine, facts: Facts) -> Member | None:
        """Return the member that a connected machine is, or whose place it takes after a reinstallation."""
        pool, own = _of_kind(self.all, machine.role), frozenset(machine_addresses(facts))
        if node := own_node.find((each.node for each in pool if each.node), facts):
            return next(each for each in pool if each.node is node)
        named = [each for each in pool if each.name == node_name(machine)]
        if machine.role in NODE_ROLES:
            recorded = (each for each in pool if each.node is None and each.machine_id == facts.machine_id)
            return next(iter((*named, *recorded)), None)
        at_address = (each for each in pool if own.intersection(each.addresses))
        moved = (each for each in self.candidates(machine) if each.machine_id in ("", facts.machine_id))
        return next(at_address, None) or next(moved, None)

    def match(self, machines: Iterable[Machine], facts: Mapping[str, Facts]) -> dict[str, Member]:
        """Return the member of each machine that has one. `facts` has the connected machines by name."""
        found = {
            m.name: self.identify(m, facts[m.name])
            if m.name in facts
            else next(iter(self.candidates(m)), None)
            for m in machines
        }
        return {name: member for name, member in found.items() if member}

    def without(self, machines: Collection[Machine], facts: Mapping[str, Facts]) -> tuple[Member, ...]:
        """Return the members that are not among these machines."""
        matched = set(self.match(machines, facts).values())
        if any(machine.role == "load_balancer" for machine in machines):
            matched.update(each for each in self.all if each.is_presumed and not each.addresses)
        return tuple(each for each in self.all if each not in matched)

    def successor(self, stored: Machine) -> Member | None:
        """Return the member that has taken a removed machine's Node name, or a load balancer's address."""
        if stored.name not in self.removed:
            return None
        return next((each for each in self.all if _has_place_of(each, stored)), None)


def read(
    api: ApiView, spec: ClusterSpec, plane: HostView | None, nodes: Iterable[NodeInfo] | None = None
) -> Members:
    """Return all members. `plane` is a control plane; without one, the settings stand in for etcd's list."""
    stored = read_stored(api)
    entries = load_balancers.read(api) if endpoint.runs_haproxy(spec, "load_balancer") else ()
    listed = (
        *map(_of_node, cluster.read_nodes(api) if nodes is None else nodes),
        *_etcd_machines(api, spec, plane, stored),
    )
    found = _combine(api, listed, entries, stored)
    if any(machine.role == "load_balancer" for machine in stored):
        return found
    accounted = _retired(entries).union(*(each.addresses for each in found.all))
    balancers = presume(
        spec,
        {each.role for each in found.all},
        accounted,
        lambda host, port: plane is not None and endpoint_check.is_listening(plane, host, port),
    )
    presumed = (Member(name, "load_balancer", own, is_presumed=True) for name, own in balancers.items())
    return dataclasses.replace(found, all=(*found.all, *presumed))


def read_load_balancers(api: ApiView) -> Members:
    """Return only the recorded load balancers, for which the objects in a backup are enough."""
    stored = tuple(machine for machine in read_stored(api) if machine.role == "load_balancer")
    return _combine(api, (), load_balancers.read(api), stored)


def _retired(entries: Iterable[load_balancers.Entry]) -> set[str]:
    return {text for each in entries if each.is_removed for text in (each.name, each.address)}


def _combine(
    api: ApiView,
    others: Iterable[Member],
    entries: Sequence[load_balancers.Entry],
    stored: tuple[Machine, ...],
) -> Members:
    registered = (each for each in entries if not each.is_removed)
    listed = [*others, *(Member(e.name, "load_balancer", (e.address,), e.machine_id) for e in registered)]
    retired = _retired(entries)
    found: dict[str, Member] = {}
    removed = set()
    for machine in stored:
        if member := _find_recorded(api, listed, machine):
            found[machine.name] = dataclasses.replace(
                member, machine_id=member.machine_id or machine.machine_id
            )
            listed[listed.index(member)] = found[machine.name]
        elif _is_removed(api, listed, retired, machine):
            removed.add(machine.name)
        elif machine.machine_id or machine.role == "load_balancer":
            own = listed_addresses(machine)
            found[machine.name] = Member(recorded_name(machine), machine.role, own, machine.machine_id)
    known = tuple(dict.fromkeys((*listed, *found.values())))
    return Members(known, stored, found, frozenset(removed))


def describe(members: Iterable[Member]) -> str:
    """Return the members for a message."""
    return shortened((member.label for member in members), SHOWN)


def node_name(machine: Machine) -> str:
    """Return the name that a new Node for the machine would get."""
    return (machine.node_name or machine.name).lower()


def recorded_name(stored: Machine) -> str:
    """Return the name that a stored machine has or had in the cluster."""
    return stored.member_name or node_name(stored)


def listed_addresses(machine: Machine) -> tuple[str, ...]:
    """Return the IP addresses in an inventory's entry. Virtual machines may share a loopback address."""
    texts = (text for text in (machine.address, machine.access.host or machine.name) if text)
    parsed = (ipaddress.ip_address(text) for text in texts if addresses.is_ip(text))
    return tuple(dict.fromkeys(str(each) for each in parsed if not each.is_loopback))


def read_stored(api: ApiView) -> tuple[Machine, ...]:
    """Return the stored machines, or none: a damaged record must not prevent `down` or `doctor`."""
    try:
        return record.read_machines(api)
    except (errors.ConfigInvalid, ApiError):
        return ()


def is_server(api: ApiView, spec: ClusterSpec, plane: HostView | None, stored: Machine) -> bool:
    """Return whether the lists of API servers or of etcd members, which no worker can write, have it."""
    servers = [address for address, _ in cluster.control_planes(api)]
    if not set(servers).isdisjoint(listed_addresses(stored)):
        return True
    if plane is None or spec.etcd.external is not None:
        return False

    def list_members() -> tuple[etcd_api.Member, ...]:
        files = batch_reads.fetch_and_read(plane, lambda: cluster_access.read_shared_files(plane))
        with contextlib.closing(cluster_access.connect_etcd(files, servers, dialler=plane.dial)) as client:
            return client.stored_members()

    listed = unknown.attempt(list_members)
    return not isinstance(listed, unknown.Unknown) and recorded_name(stored) in (m.name for m in listed)


def _of_node(node: NodeInfo) -> Member:
    role: Role = "control_plane" if node.control_plane else "worker"
    return Member(node.name, role, node.addresses, node.machine_id, node)


def _of_kind(members: Iterable[Member], role: Role) -> list[Member]:
    """Return the members that a machine with this role can be. An inventory may change a Node's role."""
    roles = NODE_ROLES if role in NODE_ROLES else (role,)
    return [member for member in members if member.role in roles]


def _candidates(members: Iterable[Member], machine: Machine) -> list[Member]:
    name, own = recorded_name(machine), frozenset(listed_addresses(machine))
    found = (m for m in _of_kind(members, machine.role) if m.name == name or own.intersection(m.addresses))
    return sorted(found, key=lambda member: (member.name != name, own.isdisjoint(member.addresses)))


def _find_recorded(api: ApiView, listed: Sequence[Member], stored: Machine) -> Member | None:
    """Return the member that a stored machine is. Without a machine ID, name and address decide."""
    name, found = recorded_name(stored), _candidates(listed, stored)
    if stored.machine_id and stored.role == "etcd":
        return next((each for each in found if each.name in (name, *each.addresses)), None)
    if stored.machine_id:
        return next((e for e in found if e.machine_id == stored.machine_id or _is_silent(e, name)), None)
    if found and found[0].node and found[0].name != name and removed_nodes.find_policy(api, name):
        return None
    return next(iter(found), None)


def _is_silent(member: Member, name: str) -> bool:
    """Return whether this is the named Node, and its kubelet has not reported a machine ID."""
    return member.name == name and not member.machine_id


def _has_place_of(member: Member, stored: Machine) -> bool:
    if stored.role == member.role == "load_balancer":
        return not set(member.addresses).isdisjoint(listed_addresses(stored))
    return stored.role in NODE_ROLES and member.node is not None and member.name == recorded_name(stored)


def _is_removed(api: ApiView, listed: Sequence[Member], retired: set[str], stored: Machine) -> bool:
    """Return whether a stored machine that no list has was removed. Deleting its Node does not remove it."""
    name, own = recorded_name(stored), listed_addresses(stored)
    if any(_has_place_of(member, stored) for member in listed):
        return True
    if stored.role == "load_balancer":
        return not retired.isdisjoint((name, *own))
    if stored.role == "etcd":
        return bool(stored.machine_id)
    if removed_nodes.find_policy(api, name) is not None:
        return True
    # A control plane that is reset leaves no policy behind.
    was_server = stored.role == "control_plane" and bool(stored.machine_id)
    return was_server and not any(address in own for address, _ in cluster.control_planes(api))


def _etcd_machines(
    api: ApiView, spec: ClusterSpec, plane: HostView | None, stored: Sequence[Machine]
) -> Iterator[Member]:
    """Yield the members of an etcd on dedicated machines, unless it is known to be user-managed."""
    external, recorded = spec.etcd.external, [machine for machine in stored if machine.role == "etcd"]
    if external is None or not (recorded or _may_be_dedicated(api, spec, external, plane)):
        return
    listed = unknown.attempt(lambda: _list_etcd(external, plane)) if plane else ()
    if not isinstance(listed, unknown.Unknown) and listed:
        for each in listed:
            hosts = tuple(dict.fromkeys(map(local_member.host_of, (*each.peer_urls, *each.client_urls))))
            yield Member(each.name or hosts[0], "etcd", hosts, is_presumed=not recorded)
    elif recorded:
        yield from (Member(recorded_name(m), "etcd", listed_addresses(m)) for m in recorded)
    else:
        for host in map(local_member.host_of, external.endpoints):
            yield Member(host, "etcd", (host,), is_presumed=True)


def _may_be_dedicated(
    api: ApiView, spec: ClusterSpec, external: ExternalEtcd, plane: HostView | None
) -> bool:
    """Return whether the settings fit `kubeboot etcd export`. A key prefix suggests a shared etcd."""
    has_defaults = external == ExternalEtcd(endpoints=external.endpoints)
    if not has_defaults or external_etcd.prefix(spec) != external_etcd.prefix(ClusterSpec()):
        return False
    return Adoption.read(api) is None and not (plane and plane.stat(owners_etcd.RECORD))


def _list_etcd(external: ExternalEtcd, plane: HostView) -> tuple[etcd_api.Member, ...]:
    """Ask etcd with the API server's certificate, if the machine has it."""
    files = batch_reads.fetch_and_read(plane, lambda: cluster_access.read_shared_files(plane, external))
    if not files.keys() >= {*sealed.EXTERNAL_ETCD_FILES}:
        return ()
    credentials = etcd_client.ClientCredentials(*(files[name] for name in sealed.EXTERNAL_ETCD_FILES))
    client = etcd_client.Client(credentials, external.endpoints, dialler=plane.dial, tls_server_name="")
    with contextlib.closing(client):
        return client.stored_members()
