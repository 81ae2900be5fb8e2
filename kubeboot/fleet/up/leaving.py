"""Takes machines out of a cluster and resets them."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Mapping, Sequence

from kubeboot import errors
from kubeboot.components.etcd import local_member, snapshots
from kubeboot.components.other_software import scope as reset_scope
from kubeboot.components.other_software.scope import ResetScope
from kubeboot.engine.events import Emit, HostFinished, Notice
from kubeboot.fleet.access import locks
from kubeboot.fleet.access.connect import ConnectedMachine
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.runs.execute import TaskRunner
from kubeboot.fleet.runs.results import GOOD, MachineResults
from kubeboot.fleet.runs.tasks import Task
from kubeboot.fleet.up.etcd import EtcdMachines
from kubeboot.fleet.up.hooks import Hooks
from kubeboot.fleet.up.remove import find_node, known_addresses
from kubeboot.inventory.model import Machine
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.etcd.etcd_api import EtcdView
from kubeboot.kube.objects.machine_identity import MachineIdentity
from kubeboot.plans import etcd_plans, leave

HOOK = "before_reset"
"""The only hook of a machine that is reset."""
DRAIN_TIMEOUT = 300.0
"""Seconds for a machine's pods to move, as their disruption budgets allow."""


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
                reset = [reset_task(reached, hooks, read_scope(reached, runner.emit))] if reached else []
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


def read_scope(machine: ConnectedMachine, emit: Emit) -> ResetScope:
    """Read what a reset may undo on the machine, and report what stays."""
    scope = reset_scope.read(machine.host)
    remaining = snapshots.describe_remaining(machine.host, scope.undo_list)
    for message in filter(None, (remaining, *scope.kept)):
        emit(Notice("info", message, machine.host.name))
    return scope
