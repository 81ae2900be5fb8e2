"""Removes the machines that left the inventory, or all machines with `kubeboot down`."""

from __future__ import annotations

import contextlib
import dataclasses
import datetime
import ipaddress
import time
from collections.abc import Iterable, Mapping, Sequence

from kubeboot import errors
from kubeboot.actions.machine import membership
from kubeboot.actions.machine.run_plan import interruptible
from kubeboot.components.etcd import local_member, snapshots
from kubeboot.components.other_software import scope as reset_scope
from kubeboot.components.other_software.scope import ResetScope
from kubeboot.config import syntax
from kubeboot.engine.events import Emit, HostFinished, Notice
from kubeboot.fleet.access import connect, locks, login
from kubeboot.fleet.access.connect import ConnectedMachine, Connector
from kubeboot.fleet.discovery import discover, machine_state, record
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.options import FleetOptions, FleetResult
from kubeboot.fleet.runs.execute import TaskRunner
from kubeboot.fleet.runs.results import GOOD, MachineResults, run_finished, run_started
from kubeboot.fleet.runs.tasks import Task
from kubeboot.fleet.up import hooks
from kubeboot.fleet.up.etcd import EtcdMachines
from kubeboot.fleet.up.hooks import Hooks
from kubeboot.host import model
from kubeboot.inventory.ansible import NODE_NAME_VARIABLE
from kubeboot.inventory.model import Inventory, Machine, inventory_error
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.etcd.etcd_api import EtcdView
from kubeboot.kube.etcd.lease import LEASE
from kubeboot.kube.objects import cluster as kube_cluster
from kubeboot.kube.objects.machine_identity import MachineIdentity
from kubeboot.plans import etcd_plans, leave
from kubeboot.steps import waits

HOOK = "before_reset"
"""The only hook of a machine that is reset."""
DRAIN_TIMEOUT = 300.0
"""Seconds for a machine's pods to move, as their disruption budgets allow."""
_NODE_LEASES = "kube-node-lease"
_LEASE_SECONDS = 40.0
"""How long a Node's Lease is valid. Kubelets renew it every ten seconds."""


def find_removed(cluster: Cluster, inventory: Inventory, connector: Connector) -> tuple[Machine, ...]:
    """Return the machines that an earlier run stored in the cluster and that left the inventory."""
    stored, names = record.read_machines(cluster.api), {machine.name for machine in inventory.machines}
    left = not_in_inventory(cluster, stored, inventory)
    left = _without_moved(cluster, left, stored, inventory, connector) if left else ()
    removed = (
        m
        for m in stored
        if m in left or (m.name not in names and _is_replaced(cluster, m, inventory, connector))
    )
    return tuple(record.with_common_ssh_options(machine, inventory) for machine in removed)


def _without_moved(
    cluster: Cluster,
    left: Iterable[Machine],
    stored: Iterable[Machine],
    inventory: Inventory,
    connector: Connector,
) -> tuple[Machine, ...]:
    """Drop the machines that are still in the inventory under another name and address (by machine ID)."""
    known = {machine.name for machine in stored}
    reached = connector.connect_all(m for m in inventory.machines if m.name not in known).machines
    present = [node for machine in reached if (node := cluster.node_of(machine.facts)) is not None]
    return tuple(
        m for m in left if not any(_share_address(_addresses(cluster, m), node.addresses) for node in present)
    )


def _is_replaced(cluster: Cluster, machine: Machine, inventory: Inventory, connector: Connector) -> bool:
    """Return whether the inventory has a different machine (by machine ID) at this machine's address."""
    node = _node_by_name(cluster, machine)
    if node is None or not node.machine_id:
        return False
    own = _addresses(cluster, machine)
    successors = [each for each in inventory.machines if not own.isdisjoint(_addresses(cluster, each))]
    reached = connector.connect_all(successors).machines
    return bool(reached) and all(each.facts.machine_id != node.machine_id for each in reached)


def find_demoted(cluster: Cluster, machines: Iterable[Machine], connector: Connector) -> tuple[Machine, ...]:
    """Return the machines that are control planes but have another role in the inventory.

    A machine that matches a control plane only by address is contacted to check its identity.
    """
    planes = [peer for peer in cluster.surroundings.peers if peer.control_plane]
    names, others = {peer.name for peer in planes}, [m for m in machines if m.role != "control_plane"]
    at_address = [
        m for m in others if any(_share_address(known_addresses(m, None), p.addresses) for p in planes)
    ]
    reached = connector.connect_all(m for m in at_address if node_name(m) not in names).machines
    known = {machine.name for machine in reached if cluster.node_of(machine.facts) in planes}
    return tuple(machine for machine in others if node_name(machine) in names or machine.name in known)


def is_still_there(cluster: Cluster, reached: ConnectedMachine, inventory: Inventory) -> bool:
    """Return whether a removed machine's address still leads to it, and not to a machine that must stay."""
    own, expected = cluster.node_of(reached.facts), _node_by_name(cluster, reached.entry)
    if own is not None:
        return own == expected or own.name not in {node_name(machine) for machine in inventory.machines}
    if expected is not None and expected.machine_id not in ("", reached.facts.machine_id):
        return False
    try:
        member = membership.find(reached.view())
    except errors.Occupied:
        return False
    return member is None or membership.is_of_cluster(member, cluster.shared_files["ca.crt"])


def remove_machines(
    cluster: Cluster,
    etcd: EtcdMachines | None,
    machines: Sequence[Machine],
    connected: Mapping[str, ConnectedMachine],
    runner: TaskRunner,
    hooks: Hooks,
    results: MachineResults | None = None,
) -> tuple[HostFinished, ...]:
    """Remove machines from the cluster and reset them, one at a time so that etcd keeps its quorum.

    `connected` are the reachable ones. Pass the run's `results` if the machines have more to do afterwards.
    """
    results = results or MachineResults(runner.emit)
    for machine in machines:
        reached = connected.get(machine.name)
        try:
            with locks.locked(reached, "up") if reached else contextlib.nullcontext():
                reset = [reset_task(reached, hooks, _read_scope(reached, runner.emit))] if reached else []
                tasks = _leave_tasks(cluster, etcd, machine, reached)
                for task in (*tasks, *reset):
                    if results.is_good(machine.name):
                        result = runner.run(task, task.plan.title)
                        results.add(dataclasses.replace(result, host=machine.name), last=False)
        except errors.KubebootError as error:
            results.fail({machine.name: error})
        if reached is None and results.is_good(machine.name):
            message = (
                "the machine was not found at its address; it was removed from the cluster, but not reset"
            )
            runner.emit(Notice("warning", message, machine.name))
    return results.in_order(machine.name for machine in machines)


def names_of_removed(results: tuple[HostFinished, ...]) -> frozenset[str]:
    """Return the names of the machines whose removal succeeded."""
    return frozenset(result.host for result in results if result.state in GOOD)


def _leave_tasks(
    cluster: Cluster, etcd: EtcdMachines | None, machine: Machine, reached: ConnectedMachine | None
) -> tuple[Task, ...]:
    """Return the tasks to run on other machines. A load balancer is in neither the cluster nor etcd."""
    if machine.role == "load_balancer":
        return ()
    if machine.role == "etcd":
        return (_leave_etcd(etcd, machine, reached),)
    return (_leave_cluster(cluster, machine, reached),)


def _leave_etcd(etcd: EtcdMachines | None, machine: Machine, reached: ConnectedMachine | None) -> Task:
    """Return the task that removes a member. Another member must respond, or quorum would still count it."""
    if etcd is None or etcd.invitation is None:
        raise errors.KubebootError(
            f"{machine.name} cannot leave etcd, because no other etcd machine responds; it was not changed",
            hint="make sure that the other etcd machines are reachable (`kubeboot doctor` on one of them),"
            " then run the same command again",
            reason="KB_ETCD_SILENT",
        )
    access = etcd.access
    plan = etcd_plans.plan_removal(
        etcd.first.name, machine.name, _identify_member(access.etcd, machine, reached)
    )
    plan = dataclasses.replace(plan, title="leaving etcd")
    return Task(etcd.first, etcd.first.name, plan, NoApi(), access)


def _identify_member(etcd: EtcdView, machine: Machine, reached: ConnectedMachine | None) -> MachineIdentity:
    """Identify the member: for an unreachable machine by name, or else the unhealthy one at its address."""
    addresses = known_addresses(machine, reached)
    if reached is not None and (own := local_member.find_member(reached.host)) is not None:
        return local_member.identify(reached.host, own.name, addresses)
    identity = MachineIdentity(machine.name, addresses=addresses)
    members = etcd.members()
    if identity.find_member(members) is None:
        silent = (member for member in members if identity.is_at(member) and etcd.health_problem(member))
        identity = dataclasses.replace(identity, member_id=next((member.id for member in silent), ""))
    return identity


def _leave_cluster(cluster: Cluster, machine: Machine, reached: ConnectedMachine | None) -> Task:
    node, lead = find_node(cluster, machine, reached), cluster.lead
    staying = next(address for address, _ in cluster.facts.control_planes if address not in node.addresses)
    authority, has_stacked_etcd = cluster.shared_files["ca.crt"], cluster.facts.spec.etcd.external is None
    identity = MachineIdentity(node.name, addresses=node.addresses)
    going = leave.LeavingMachine(node.name, identity, staying, authority, has_stacked_etcd)
    plan = leave.plan_removal(lead.name, going, DRAIN_TIMEOUT)
    plan = dataclasses.replace(plan, title="leaving the cluster")
    return Task(lead, lead.name, plan, cluster.api, cluster.access(lead.name))


def reset_task(machine: ConnectedMachine, hooks: Hooks, scope: ResetScope) -> Task:
    """Undo all changes on a machine. The cluster must not need it any more."""
    host = machine.host
    plan = leave.plan_reset(host.name, scope, leave.has_kubeboot_files(host))
    return Task(machine, host.name, hooks.add_to(plan, machine, host.name, before=(HOOK,)), NoApi())


def _read_scope(machine: ConnectedMachine, emit: Emit) -> ResetScope:
    """Read what a reset may undo on the machine, and report what stays."""
    scope = reset_scope.read(machine.host)
    remaining = snapshots.describe_remaining(machine.host, scope.undo_list)
    for message in filter(None, (remaining, *scope.kept)):
        emit(Notice("info", message, machine.host.name))
    return scope


# `kubeboot down`


def preview_down(options: FleetOptions, emit: Emit, opener: login.OpenHost = login.open_host) -> None:
    """Report what `down` would leave on each machine. Unreadable machines are reported by `down` itself."""
    machines = {machine.name: machine for machine in options.inventory.machines}
    with Connector(emit, opener) as connector:
        connect.map_parallel(machines, lambda machine: _read_scope(connector.connect(machine), emit))


def down(options: FleetOptions, emit: Emit, opener: login.OpenHost = login.open_host) -> FleetResult:
    """Reset all machines in parallel. None leaves the cluster first, because the whole cluster is removed."""
    start = time.monotonic()
    machines = options.inventory.machines
    if options.limit:
        raise errors.UsageProblem(
            "`down` removes the whole cluster",
            hint="to remove some machines, take them out of the inventory",
        )
    playbooks = hooks.load(options.spec, options.inventory, emit, options.timeout_scale, (HOOK,))
    emit(run_started("down", options, machines))
    results = MachineResults(emit)
    kept: dict[str, tuple[str, ...]] = {}
    with Connector(emit, opener) as connector, interruptible(emit) as stop:
        _require_all_nodes(options.inventory, connector)
        runner = TaskRunner(emit, stop, options.timeout_scale)

        def reset(machine: Machine) -> HostFinished:
            reached = connector.connect(machine)
            with locks.locked(reached, "down"):
                scope = _read_scope(reached, emit)
                if scope.kept:
                    kept[machine.name] = scope.kept
                return runner.run(reset_task(reached, playbooks, scope), "resetting")

        finished, failed = connect.map_parallel({machine.name: machine for machine in machines}, reset)
        results.fail(failed)
        for result in finished.values():
            results.add(result)
    total = FleetResult(
        results.in_order(machine.name for machine in machines), time.monotonic() - start, kept
    )
    emit(run_finished(total, interrupted=stop.is_set()))
    return total


def _require_all_nodes(inventory: Inventory, connector: Connector) -> None:
    """Raise ConfigInvalid if the inventory lacks Ready Nodes, which would be left without a cluster.

    A cluster that does not respond cannot be checked.
    """
    connected = connector.connect_all(inventory.with_role("control_plane"))
    machines = {machine.name: machine for machine in connected.machines}
    states, _ = connect.map_parallel(machines, machine_state.read_control_plane)
    try:
        discover.require_own(states.values())
        cluster = discover.first_ready_api(list(states.values()))
        missing = _missing_nodes(cluster, inventory, connector) if cluster else ()
    except errors.Unreachable:
        return
    if missing:
        raise errors.ConfigInvalid(
            f"the inventory lacks machines of this cluster: {', '.join(missing)}; nothing was changed",
            hint="add them to the inventory; to remove only some machines, take those out of the inventory "
            "and run `kubeboot up`",
            reason="KB_FLEET_PART",
        )


def _missing_nodes(cluster: Cluster, inventory: Inventory, connector: Connector) -> tuple[str, ...]:
    """Return the Ready Nodes that belong to none of the inventory's machines."""
    peers = {peer.name: peer for peer in cluster.surroundings.peers}
    nodes = (Machine(p.name, frozenset(), address=next(iter(p.addresses), None)) for p in peers.values())
    unknown = [peers[node.name] for node in not_in_inventory(cluster, nodes, inventory)]
    if not unknown:
        return ()
    present = [
        cluster.node_of(machine.facts) for machine in connector.connect_all(inventory.machines).machines
    ]
    return tuple(peer.name for peer in unknown if peer not in present and _is_ready(cluster, peer))


# Matching Nodes to machines. After a manual `init` or `join`, a Node's name may differ from the inventory's.


def find_node(
    cluster: Cluster, machine: Machine, connected: ConnectedMachine | None
) -> kube_cluster.NodeInfo:
    """Return the machine's Node, or a placeholder with its name and addresses if the Node is gone.

    Raises KubebootError (KB_WHICH_NODE) if in doubt, since a Node with that name may be another machine.
    """
    own = cluster.node_of(connected.facts) if connected else None
    if own is not None:
        return own
    addresses, same_name = known_addresses(machine, connected), _node_by_name(cluster, machine)
    at_address = [peer for peer in cluster.surroundings.peers if _share_address(addresses, peer.addresses)]
    silent = [peer for peer in at_address if not _is_ready(cluster, peer)]
    if same_name in silent:
        return same_name
    if same_name is None and len(silent) == 1:
        return silent[0]
    if not silent:
        has_address = connected is not None or machine.address is not None
        if same_name is None and has_address:
            taken = {_normalized(text) for peer in at_address for text in peer.addresses}
            return kube_cluster.NodeInfo(
                node_name(machine), addresses=tuple(text for text in addresses if text not in taken)
            )
        if same_name and (not same_name.addresses or not (has_address or _is_ready(cluster, same_name))):
            return same_name
    raise _unknown_node(machine, addresses)


def _node_by_name(cluster: Cluster, machine: Machine) -> kube_cluster.NodeInfo | None:
    name = node_name(machine)
    return next((peer for peer in cluster.surroundings.peers if peer.name == name), None)


def not_in_inventory(
    cluster: Cluster, machines: Iterable[Machine], inventory: Inventory
) -> tuple[Machine, ...]:
    """Return the machines that the inventory lists neither by name nor by address."""
    names = {machine.name for machine in inventory.machines}
    addresses = frozenset[str]().union(*(_addresses(cluster, machine) for machine in inventory.machines))
    return tuple(m for m in machines if m.name not in names and addresses.isdisjoint(_addresses(cluster, m)))


def _addresses(cluster: Cluster, machine: Machine) -> frozenset[str]:
    """Return the machine's known addresses, or if there are none, those of the Node with its name.

    Loopback addresses do not count: several virtual machines may be reached by ports of this computer.
    """
    own = frozenset(
        text for text in known_addresses(machine, None) if not ipaddress.ip_address(text).is_loopback
    )
    name = node_name(machine)
    nodes = (peer for peer in cluster.surroundings.peers if peer.name == name)
    return own or frozenset(_normalized(text) for node in nodes for text in node.addresses)


def node_name(machine: Machine) -> str:
    """Return the name that a new Node for the machine would get."""
    return (machine.node_name or machine.name).lower()


def require_node_names(
    cluster: Cluster | None, inventory: Inventory, machines: Iterable[Machine], connector: Connector
) -> None:
    """Raise ConfigInvalid (KB_INVENTORY) listing all names that are not valid Node names.

    A machine that is already a Node keeps that Node's name, so its inventory name does not matter.
    """
    problems = {machine: why for machine in machines if (why := syntax.check_subdomain(node_name(machine)))}
    checks = {
        machine: connector.connect_and_read(machine, lambda reached: _is_node(cluster, reached))
        for machine in problems
    }
    lines = [
        f"{machine.name}: `{node_name(machine)}` {problems[machine]}: {_remedy(machine, inventory)}"
        for machine, check in checks.items()
        if not (cluster is not None if check.exception() else check.result())
    ]
    if lines:
        why = "has names that are not valid Node names"
        raise inventory_error(inventory.source, why, "fix what is listed above", "\n".join(lines))


def _is_node(cluster: Cluster | None, machine: ConnectedMachine) -> bool:
    if cluster is not None:
        return cluster.node_of(machine.facts) is not None
    member = membership.find(machine.view())
    return member is not None and member.node is not None


def _remedy(machine: Machine, inventory: Inventory) -> str:
    if inventory.ansible_path and machine.role in ("control_plane", "worker"):
        return f"set {NODE_NAME_VARIABLE} to a valid name for its Node"
    return "give it another name"


def known_addresses(machine: Machine, reached: ConnectedMachine | None) -> tuple[str, ...]:
    """Return all IP addresses of a machine, from the inventory and from the machine if it is connected."""
    own = model.machine_addresses(reached.facts) if reached else ()
    texts = (_normalized(text) for text in (machine.address, machine.access.host, *own) if text)
    return tuple(dict.fromkeys(filter(None, texts)))


def _share_address(own: Iterable[str], others: Iterable[str]) -> bool:
    return not {_normalized(text) for text in others}.isdisjoint(own)


def _normalized(text: str) -> str:
    """Return an IP address in canonical form, or an empty string for a host name."""
    try:
        return str(ipaddress.ip_address(text))
    except ValueError:
        return ""


def _is_ready(cluster: Cluster, node: kube_cluster.NodeInfo) -> bool:
    """Return whether the Node is Ready, in which case it is unlikely to be an unreachable machine."""
    current = cluster.api.get("v1", "Node", node.name)
    return current is not None and waits.is_ready(current) and _reports(cluster, node.name)


def _reports(cluster: Cluster, node: str) -> bool:
    """Return whether the Node's kubelet has renewed its Lease in time, by the cluster's clock.

    After an API server outage, the Nodes of lost machines stay Ready for about a minute.
    """
    lease, now = cluster.api.get(*LEASE, node, _NODE_LEASES), cluster.api.clock()
    renewed = (lease or {}).get("spec", {}).get("renewTime")
    if not renewed or now is None:
        return True
    return now - datetime.datetime.fromisoformat(renewed).timestamp() < _LEASE_SECONDS


def _unknown_node(machine: Machine, addresses: tuple[str, ...]) -> errors.KubebootError:
    where = f" ({', '.join(addresses)})" if addresses else ""
    return errors.KubebootError(
        f"{machine.name}{where} left the inventory, and its Node cannot be determined; nothing was removed",
        hint="list the Nodes with `kubectl get nodes -o wide` and remove the right one with `kubeboot node"
        " remove NODE` on a control plane; `kubectl -n kube-system delete secret kubeboot-fleet` makes"
        " `kubeboot up` forget the machine",
        reason="KB_WHICH_NODE",
    )
