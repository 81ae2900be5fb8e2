"""The machines that one run of `up` takes out of the cluster, and what the others must stop using first."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Iterator, Mapping, Sequence

from kubeboot.base import errors
from kubeboot.cluster.machine import affiliation
from kubeboot.components.etcd import local_member
from kubeboot.components.node import server_clients
from kubeboot.components.node.server_clients import CheckedClients
from kubeboot.config import endpoint
from kubeboot.config.node import Role
from kubeboot.fleet.access import connect
from kubeboot.fleet.access.locks import Locks
from kubeboot.fleet.discovery import departed, left_out, members
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.inventory.model import Machine
from kubeboot.kube.objects.names import shortened
from kubeboot.operations.remove import leaving
from kubeboot.operations.remove.leaving import Departure
from kubeboot.operations.up import server_lists
from kubeboot.pki import addresses


@contextlib.contextmanager
def connecting(
    run: FleetRun, cluster: Cluster, removed: tuple[Machine, ...], demoted: tuple[Machine, ...]
) -> Iterator[tuple[Departure, ...]]:
    """Connect to the machines, and yield them in the order in which they leave."""
    with connect.connect_all((*removed, *demoted), run.runner.emit, run.connector.opener) as result:
        reached = {machine.name: machine for machine in result.machines}
        listed = (
            *(Departure(_as_control_plane(m), reached.get(m.name), new_role=m.role) for m in demoted),
            *(Departure(machine, reached.get(machine.name)) for machine in removed),
        )
        found = (_with_state(run, cluster, _verified(run, cluster, each)) for each in listed)
        # A worker needs its servers until it has been drained.
        yield tuple(sorted(found, key=lambda d: (d.is_working, not d.new_role, d.role != "worker")))


def _as_control_plane(machine: Machine) -> Machine:
    return dataclasses.replace(machine, roles=frozenset({"control_plane"}))


def _verified(run: FleetRun, cluster: Cluster, departure: Departure) -> Departure:
    """Drop the connection if it leads to a machine that this cluster must not reset."""
    reached = departure.reached
    if reached is None:
        return dataclasses.replace(departure, is_silent=True)
    as_member = dataclasses.replace(reached, entry=departure.machine)
    if departed.is_still_there(cluster, as_member, run.options.inventory):
        return departure
    found = affiliation.classify(reached.view(), cluster.known)
    if found.may_reset:
        return dataclasses.replace(departure, reached=None)
    node = cluster.node_of(reached.facts) if found is affiliation.Affiliation.FOREIGN else None
    return dataclasses.replace(
        departure,
        reached=None,
        absence=found.describe("the machine", cluster.known),
        abandoned_node=node if node and node.name == members.recorded_name(departure.machine) else None,
    )


def _with_state(run: FleetRun, cluster: Cluster, departure: Departure) -> Departure:
    machine, reached = departure.machine, departure.reached
    own, is_working = {*departed.known_addresses(machine, reached)}, reached is not None
    if machine.role == "load_balancer":
        own.add(machine.access.host or machine.name)
    elif machine.role == "etcd" and run.etcd and run.etcd.invitation:
        etcd = run.etcd.access.etcd
        member = leaving.identify_member(etcd, machine, reached).find_member(etcd.members())
        is_working = member is not None and etcd.health_problem(member) is None
        own.update(map(local_member.host_of, member.client_urls if member else ()))
    elif machine.role == "control_plane":
        try:
            node = departure.find_node(cluster)
        except departed.UnknownNode:  # The removal reports this, and changes nothing.
            return dataclasses.replace(departure, is_working=is_working)
        own = {*leaving.identify_server(departure, node, leaving.read_servers(cluster)).addresses}
        serves = any(address in own for address, _ in cluster.facts.control_planes)
        is_working = is_working and serves and departed.is_ready(cluster, node)
    own.discard(endpoint.virtual_ip(cluster.facts.spec))
    return dataclasses.replace(departure, addresses=frozenset(own), is_working=is_working)


def require_clients(run: FleetRun, cluster: Cluster, departures: tuple[Departure, ...]) -> None:
    """Raise KB_ENDPOINT_IN_USE if members that the run leaves out have only servers that it removes."""
    spec = cluster.facts.spec
    servers: Mapping[tuple[Role, Role], Sequence[str]] = {
        ("worker", "load_balancer"): (endpoint.worker_api_url(spec),),
        ("control_plane", "etcd"): spec.etcd.external.endpoints if spec.etcd.external else (),
    }
    for (client, server), urls in servers.items():
        used = {*map(local_member.host_of, urls)}
        going = [each for each in departures if each.role == server and each.addresses & used]
        stranded = [member for member in run.left_out if member.role == client]
        if (
            stranded
            and any(d.is_working for d in going)
            and not used.difference(*(d.addresses for d in going))
        ):
            names = ", ".join(each.name for each in going)
            blocked = server_clients.refusal(names, [m.name for m in stranded], left_out.remedy(stranded))
            raise errors.KubebootError(blocked.message, hint=blocked.hint, reason=blocked.reason)


def leaves_first(run: FleetRun, cluster: Cluster, departure: Departure) -> bool:
    """Return whether the machine must leave before the others change.

    This includes a control plane behind a new endpoint, for which its certificate would not be valid.
    """
    old, new = cluster.facts.spec.control_plane_endpoint, run.factory.spec.control_plane_endpoint
    is_behind_new_endpoint = old != new and endpoint.runs_haproxy(run.factory.spec, "load_balancer")
    if departure.role == "control_plane" and is_behind_new_endpoint:
        return True
    return departure.new_role is not None or not departure.is_working


def replaces_load_balancer(departures: tuple[Departure, ...]) -> bool:
    """Return whether the endpoint may respond only after a new load balancer has joined."""
    return any(each.role == "load_balancer" for each in departures)


def move_endpoint(run: FleetRun, cluster: Cluster, departures: tuple[Departure, ...]) -> Machine | None:
    """Plan all machines with another endpoint if it is a departing machine, and return its successor.

    Raises ConfigInvalid if the configuration names that machine, because the next run would move it back.
    """
    spec, inventory = run.factory.spec, run.options.inventory
    host, port = addresses.split(spec.control_plane_endpoint or "", endpoint.default_port(spec))
    holders = (d for d in departures if d.role in ("control_plane", "load_balancer") and host in d.addresses)
    if (holder := next(holders, None)) is None:
        return None
    candidates = inventory.with_role(holder.role)
    if holder.role == "control_plane":
        successor, address = cluster.lead.entry, leaving.successor_address(cluster)
    else:
        successor = next((m for m in candidates if host in (m.address, m.access.host)), candidates[0])
        address = successor.address or successor.access.host or successor.name
    moved = addresses.join(address, port)
    if not run.given_spec.control_plane_endpoint:
        spec = spec.model_copy(update={"control_plane_endpoint": moved})
        run.factory = dataclasses.replace(run.factory, spec=spec)
        return successor
    if any(host in (machine.address, machine.access.host) for machine in candidates):
        return None
    raise errors.ConfigInvalid(
        f"controlPlaneEndpoint is the address of {holder.name}, which would be removed; nothing was changed",
        hint=f"set controlPlaneEndpoint to an address that stays, such as {moved}",
        reason="KB_FLEET_ROLE",
    )


@dataclasses.dataclass(frozen=True)
class Clients:
    """The inventory's machines, as clients of the departing ones."""

    run: FleetRun
    cluster: Cluster
    departures: tuple[Departure, ...]

    def release(self, departure: Departure, locks: Locks | None) -> CheckedClients:
        """Give each haproxy a server that stays. Raise KB_ENDPOINT_IN_USE if a client is left without one.

        Without `locks`, nothing is changed, and the changes that the run would make count as done.
        """
        run, roles = self.run, server_lists.CLIENT_ROLES.get(departure.role)
        if roles is None or (departure.reached is None and not departure.is_working):
            return CheckedClients()
        departing = {each.name for each in self.departures}
        machines = [m for m in run.options.inventory.machines if m.role in roles and m.name not in departing]
        used = server_lists.read_clients(run, machines)
        if locks is not None:
            server_lists.finish_reloads(run, locks, used)
        stranded = server_clients.find_stranded(used, departure.addresses, self._staying(departure.role))
        repaired = self._repair(departure, stranded, locks)
        if departure.is_working:
            self._require_none(departure, [name for name in stranded if name not in repaired])
            self._require_read(departure, [m for m in machines if m.name not in used])
        return self._checked(machines, used)

    def _staying(self, role: Role) -> set[str]:
        """Return the addresses of the working servers of this role that stay."""
        servers = {address for address, _ in self.cluster.facts.control_planes}
        if role == "etcd" and self.run.etcd and self.run.etcd.invitation:
            servers = server_clients.healthy_hosts(self.run.etcd.access.etcd)
        return servers.difference(*(each.addresses for each in self.departures))

    def _repair(self, departure: Departure, stranded: list[str], locks: Locks | None) -> set[str]:
        """Return the stranded clients that have another server by the time that the machine leaves."""
        run = self.run
        machines = [machine for machine in server_lists.changeable(run) if machine.name in stranded]
        if locks is None and departure.new_role is None:  # The rollout precedes the removal.
            return {machine.name for machine in machines}
        has_haproxy = departure.role == "control_plane"
        machines = [m for m in machines if has_haproxy and endpoint.runs_haproxy(run.factory.spec, m.role)]
        if locks is not None:
            staying, planes = self._staying(departure.role), self.cluster.facts.control_planes
            servers = tuple(addresses.join(*server) for server in planes if server[0] in staying)
            server_lists.update(run, locks, machines, servers)
        return {machine.name for machine in server_lists.changeable(run) if machine in machines}

    def _require_none(self, departure: Departure, stranded: list[str]) -> None:
        run = self.run
        hint = "fix what failed on these machines, if anything, and run `kubeboot up` again"
        if stranded:
            hint = "run the same command without --limit" if run.options.limit else hint
            blocked = server_clients.refusal(departure.name, stranded, hint)
            raise errors.KubebootError(blocked.message, hint=blocked.hint, reason=blocked.reason)

    def _require_read(self, departure: Departure, unread: list[Machine]) -> None:
        if names := shortened(machine.name for machine in unread if self.run.members.candidates(machine)):
            raise errors.KubebootError(
                f"could not check whether {names} can do without {departure.name}, which was not removed",
                hint="run `kubeboot up` again when all machines are reachable; if one is lost for good, take "
                "it out of the inventory too",
                reason=server_clients.IN_USE,
            )

    def _checked(self, machines: list[Machine], used: Mapping[str, object]) -> CheckedClients:
        """Return the clients that were read. Nodes that leave in this run need no server."""
        read = [self.run.connector.reuse(machine) for machine in machines if machine.name in used]
        read += [each.reached for each in self.departures if each.reached]
        nodes = ((self.cluster.node_of(each.facts), each.entry) for each in read)
        names = frozenset(node.name if node else members.node_name(entry) for node, entry in nodes)
        names |= {members.node_name(each.machine) for each in self.departures}
        balancers = {machine.name for machine in machines if machine.role == "load_balancer"}
        is_complete = all(member.role != "load_balancer" for member in self.run.left_out)
        return CheckedClients(names, is_complete and bool(balancers) and balancers <= used.keys())
