"""Takes machines out of a cluster and resets them."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Callable

from kubeboot.base import errors
from kubeboot.components.etcd import local_member, saved_snapshots
from kubeboot.components.node import local_volumes, pod_mounts, servers, volumes
from kubeboot.components.node.server_clients import CheckedClients
from kubeboot.components.other_software import scope as reset_scope
from kubeboot.components.other_software.scope import ResetScope
from kubeboot.components.workloads.turns import Turn
from kubeboot.config.node import NODE_ROLES, Role
from kubeboot.engine.events import Emit, Event, HostFinished, HostStage, Notice
from kubeboot.engine.step import View
from kubeboot.fleet.access import locks
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import members
from kubeboot.fleet.discovery.departed import find_node, known_addresses, unknown_node
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.discovery.machine_state import address_of
from kubeboot.fleet.runs.etcd import EtcdMachines
from kubeboot.fleet.runs.hooks import Hooks
from kubeboot.fleet.runs.results import MachineResults
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.tasks import Task
from kubeboot.host.model import machine_addresses
from kubeboot.inventory.model import Machine
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.etcd.etcd_api import EtcdView
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.kube.objects.machine_identity import MachineIdentity
from kubeboot.kube.records import load_balancers
from kubeboot.plans import etcd_plans, leave

HOOK = "before_reset"
"""The only hook of a machine that is reset."""


@dataclasses.dataclass(frozen=True)
class Departure:
    """A machine that has left the inventory, or a control plane that has another role there."""

    machine: Machine
    """The machine with the role that it has in the cluster."""
    reached: ConnectedMachine | None
    """None if the machine cannot or must not be reset."""
    addresses: frozenset[str] = frozenset()
    is_working: bool = False
    """Whether it still serves the cluster. If not, it leaves first, because it counts towards the quorum."""
    new_role: Role | None = None
    absence: str = "the machine was not found at its address"
    """The reason why `reached` is None."""
    abandoned_node: NodeInfo | None = None
    """The Node of a machine that now serves another cluster. After a restore, it may still seem Ready."""
    is_silent: bool = False
    """Whether no login at its address succeeded, so that it may still be running."""

    @property
    def name(self) -> str:
        """The machine's name in the inventory."""
        return self.machine.name

    @property
    def role(self) -> Role:
        """The role that the machine gives up."""
        return self.machine.role

    def find_node(self, cluster: Cluster) -> NodeInfo:
        """Return the machine's Node. Raise KB_WHICH_NODE if in doubt."""
        return self.abandoned_node or find_node(cluster, self.machine, self.reached)


def remove_machine(
    run: FleetRun, cluster: Cluster, departure: Departure, release: Callable[[], CheckedClients]
) -> HostFinished:
    """Remove a machine from the cluster, and reset it if it was reached. The outcome is not emitted.

    `release` moves the machine's clients to other servers, or raises.
    """
    machine, reached, runner, guard = departure.machine, departure.reached, run.runner, run.disruptions.guard

    def emit(event: Event) -> None:
        """Report stages for the machine that leaves, although another one does the work."""
        runner.emit(HostStage(machine.name, event.stage) if isinstance(event, HostStage) else event)

    results = MachineResults(lambda event: None)
    results.add(HostFinished(machine.name, "changed"))
    try:
        with (
            locks.locked(reached, "up") if reached else contextlib.nullcontext(),
            contextlib.ExitStack() as held,
        ):
            clients = release()
            tasks = leave_tasks(run, cluster, departure, clients)
            for task in tasks:
                leave.require_possible(task.plan, View(task.machine.host, task.api, task.access.etcd))
            node = departure.find_node(cluster).name if departure.role in NODE_ROLES else ""
            stranded = local_volumes.claims_on(cluster.api, node) if node else ()
            if reached is not None:
                guard.begin({node})
                guard.before({machine.name: node}, leaves=True)
                tasks = leave_tasks(run, cluster, departure, clients, held.enter_context(guard.turn(node)))
            stages = [(task, task.plan.title) for task in tasks]
            if reached is not None:
                scope, force = read_scope(reached, emit), run.options.force_unmount
                stages.append((reset_task(reached, run.factory.hooks, scope, force), "resetting"))
            for task, stage in stages:
                if results.is_good(machine.name):
                    result = dataclasses.replace(runner, emit=emit, locks=None).run(task, stage)
                    results.add(dataclasses.replace(result, host=machine.name))
        if stranded and results.is_good(machine.name):
            emit(Notice("warning", local_volumes.describe_stranded(node, stranded)))
        if reached is not None and results.is_good(machine.name):
            guard.after()
    except errors.KubebootError as error:
        results.fail({machine.name: error})
    if reached is None and results.is_good(machine.name):
        message = f"{departure.absence}; it was removed from the cluster, but not reset"
        emit(Notice("warning", message, machine.name))
    return results.in_order((machine.name,))[0]


def leave_tasks(
    run: FleetRun,
    cluster: Cluster,
    departure: Departure,
    clients: CheckedClients | None = None,
    turn: Turn | None = None,
) -> tuple[Task, ...]:
    """Return the tasks that precede the machine's reset."""
    if departure.role == "load_balancer":
        return (_leave_load_balancers(cluster, departure),)
    if departure.role == "etcd":
        return (_leave_etcd(run.etcd, departure.machine, departure.reached),)
    reached = departure.reached
    stops_first = reached is not None and _must_force_volumes(cluster, departure)
    may_be_running = departure.is_silent or (reached is not None and not stops_first)
    draining = leave.Draining(
        run.options.drain_seconds, run.factory.ignored, turn, may_be_running, is_reached=reached is not None
    )
    task = _leave_cluster(run, cluster, departure, clients, draining)
    if reached is None or not (stops_first or pod_mounts.has_writable_volumes(reached.host)):
        return (task,)
    host = reached.host
    plan = leave.plan_stop(host.name, host.cri_socket() or "", force_unmount=run.options.force_unmount)
    stop = Task(reached, host.name, plan, NoApi())
    if stops_first:
        return stop, task
    # The volumes must be unmounted before the deletion of the Node and its pods gives them to other Nodes.
    before, release = task.plan.without(leave.RELEASE), task.plan.only(lambda step: step.id in leave.RELEASE)
    return dataclasses.replace(task, plan=before), stop, dataclasses.replace(task, plan=release)


def _must_force_volumes(cluster: Cluster, departure: Departure) -> bool:
    """Return whether a worker's pods must stop first. A control plane's etcd member has to run on."""
    node, api = departure.find_node(cluster), cluster.api
    if node.control_plane or not volumes.needs_force(api, node.name):
        return False
    return bool(volumes.attachments(api, node.name, volumes.read_attachments(api)))


def _leave_load_balancers(cluster: Cluster, departure: Departure) -> Task:
    machine, lead = departure.machine, cluster.lead
    name, registered = members.recorded_name(machine), load_balancers.read(cluster.api)
    same = [each for each in registered if machine.machine_id in ("", each.machine_id)]
    own = (*(e for e in same if e.address in departure.addresses), *(e for e in same if e.name == name))
    plan = leave.plan_load_balancer_removal(lead.name, own[0] if own else load_balancers.Entry(name))
    return Task(lead, lead.name, dataclasses.replace(plan, title="leaving the cluster"), cluster.api)


def _leave_etcd(etcd: EtcdMachines | None, machine: Machine, reached: ConnectedMachine | None) -> Task:
    """Return the task that removes a member. Another member must respond, or quorum would still count it."""
    if etcd is None or etcd.invitation is None:
        raise errors.KubebootError(
            f"{machine.name} cannot leave etcd, because no other etcd machine responds; it was not changed",
            hint="make sure that the other etcd machines are reachable (`kubeboot doctor` on one of them),"
            " then run the same command again",
            reason="KB_ETCD_SILENT",
            symptoms=(errors.Symptom("etcd"),),
        )
    access = etcd.access
    plan = etcd_plans.plan_removal(
        etcd.first.name, machine.name, identify_member(access.etcd, machine, reached)
    )
    plan = dataclasses.replace(plan, title="leaving etcd")
    return Task(etcd.first, etcd.first.name, plan, NoApi(), access)


def identify_member(etcd: EtcdView, machine: Machine, reached: ConnectedMachine | None) -> MachineIdentity:
    """Identify the member: for an unreachable machine by name, or else the unhealthy one at its address."""
    addresses = known_addresses(machine, reached)
    if reached is not None and (own := local_member.find_member(reached.host)) is not None:
        return local_member.identify(reached.host, own.name, addresses)
    identity = MachineIdentity(machine.member_name or machine.name, addresses=addresses)
    listed = etcd.members()
    if identity.find_member(listed) is None and not machine.member_name:
        silent = (member for member in listed if identity.is_at(member) and etcd.health_problem(member))
        identity = dataclasses.replace(identity, member_id=next((member.id for member in silent), ""))
    return identity


def successor_address(cluster: Cluster) -> str:
    """Return the address that takes over a control plane's endpoint. The lead never leaves."""
    own = machine_addresses(cluster.lead.facts)
    return next((at for at, _ in cluster.facts.control_planes if at in own), address_of(cluster.lead))


def read_servers(cluster: Cluster) -> servers.Servers:
    """Read the records about the control planes."""
    is_stacked = cluster.facts.spec.etcd.external is None
    listed = cluster.access(cluster.lead.name).etcd.members() if is_stacked else ()
    return servers.read(cluster.api, cluster.facts.control_planes, listed)


def identify_server(departure: Departure, node: NodeInfo, records: servers.Servers) -> MachineIdentity:
    """Return the etcd member and the addresses that leave with the machine, whatever its Node claims."""
    is_server = departure.role == "control_plane"
    known = known_addresses(departure.machine, departure.reached) if is_server else ()
    return records.identify(node.name, (*records.addresses(node.name), *node.addresses), known)


def _require_own(run: FleetRun, departure: Departure, node: NodeInfo, records: servers.Servers) -> None:
    """Raise UnknownNode if only a Node's own claims lead to it, and the records show another machine."""
    machine, is_server = departure.machine, departure.role == "control_plane"
    stored = {
        each.name: members.recorded_name(each) for each in run.members.stored if each.role in NODE_ROLES
    }
    if node.name in (members.node_name(machine), stored.get(machine.name)):
        return
    recorded = records.addresses(node.name)
    known = known_addresses(machine, departure.reached if is_server else None)
    is_elsewhere = recorded and set(recorded).isdisjoint(known) and (known or not is_server)
    if is_elsewhere or node.name in stored.values():
        raise unknown_node(machine, known)


def _leave_cluster(
    run: FleetRun,
    cluster: Cluster,
    departure: Departure,
    clients: CheckedClients | None,
    draining: leave.Draining,
) -> Task:
    node, lead = departure.find_node(cluster), cluster.lead
    records = read_servers(cluster)
    _require_own(run, departure, node, records)
    going = leave.describe(
        node.name,
        identify_server(departure, node, records),
        (successor_address(cluster),),
        cluster.shared_files["ca.crt"],
        cluster.facts.spec,
        is_server=departure.role == "control_plane" or node.control_plane,
        stacked=cluster.facts.spec.etcd.external is None,
        clients=clients,
        claimed=node.addresses,
    )
    plan = leave.plan_removal(lead.name, going, None if departure.abandoned_node else draining)
    plan = dataclasses.replace(plan, title="leaving the cluster")
    return Task(lead, lead.name, plan, cluster.api, cluster.access(lead.name))


def reset_task(machine: ConnectedMachine, hooks: Hooks, scope: ResetScope, force_unmount: bool) -> Task:
    """Undo all changes on a machine. The cluster must not need it any more."""
    host = machine.host
    plan = leave.plan_reset(
        host.name,
        scope,
        leave.has_kubeboot_files(host),
        force_unmount=force_unmount,
        has_volumes=pod_mounts.has_writable_volumes(host),
    )
    return Task(machine, host.name, hooks.add_to(plan, machine, host.name, before=(HOOK,)), NoApi())


def read_scope(machine: ConnectedMachine, emit: Emit) -> ResetScope:
    """Read what a reset may undo on the machine, and report what stays."""
    scope = reset_scope.read(machine.host)
    remaining = saved_snapshots.describe_remaining(machine.host, scope.undo_list)
    for message in filter(None, (remaining, *scope.kept)):
        emit(Notice("info", message, machine.host.name))
    return scope
