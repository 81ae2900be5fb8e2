"""Finds out what maintenance each machine needs and what would prevent it, without changing anything."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Iterator, Mapping

from kubeboot import errors
from kubeboot.actions.machine import cluster_access, membership
from kubeboot.components.etcd import local_member
from kubeboot.components.node import os_update_steps
from kubeboot.config import derived
from kubeboot.config.node import NodeSettings
from kubeboot.engine.events import HostStage
from kubeboot.fleet.access import connect
from kubeboot.fleet.access.connect import ConnectedMachine
from kubeboot.fleet.discovery import machine_state
from kubeboot.fleet.maintenance.options import MaintenanceOptions
from kubeboot.fleet.runs import health
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.staged_run import node_of, require_cluster
from kubeboot.fleet.runs.tasks import Task
from kubeboot.host import distributions
from kubeboot.host.api import CommandFailed
from kubeboot.host.distributions import PackageManager
from kubeboot.host.model import PackageUpdates
from kubeboot.kube.records.change_record import started_now
from kubeboot.kube.records.maintenance_record import Maintenance
from kubeboot.pki import addresses
from kubeboot.plans import maintenance as plans
from kubeboot.preflight import admission, evictions
from kubeboot.preflight.checks import with_level
from kubeboot.preflight.model import Finding
from kubeboot.preflight.upgrade_context import UpgradeContext


@dataclasses.dataclass(frozen=True)
class Needs:
    """The maintenance that one machine needs."""

    task: Task
    manager: PackageManager | None
    """None if the run updates no packages."""
    updates: PackageUpdates
    reboot_reasons: tuple[str, ...]
    reboots: bool
    """Whether the machine reboots even if its updates do not require it."""
    drains: bool
    is_interrupted: bool

    @property
    def has_work(self) -> bool:
        return bool(self.updates.names) or self.reboots or self.is_interrupted


def read_record(run: FleetRun) -> Maintenance:
    """Return the record of the unfinished maintenance of the inventory's machines, or a new one."""
    stored = Maintenance.read(require_cluster(run).api) or Maintenance()
    record = stored.only({machine.name for machine in run.options.inventory.machines})
    return (
        Maintenance("", *started_now(), finished=stored.finished or not stored.machines)
        if record.finished
        else record
    )


def proxy_of(run: FleetRun) -> dict[str, str]:
    """Return the proxy variables for the package manager."""
    return dict(derived.proxy_variables(run.factory.spec))


def read_needs(run: FleetRun, options: MaintenanceOptions, record: Maintenance) -> dict[str, Needs]:
    """Return the needs of the selected machines in inventory order. Unreadable machines fail."""
    has_other_nodes = len(require_cluster(run).surroundings.peers) > 1

    def read(machine: ConnectedMachine) -> Needs:
        run.runner.emit(HostStage(machine.name, "checking"))
        task = _task(run, machine)
        manager = _require_manager(machine) if options.updates_packages else None
        updates = _list_updates(machine, manager, proxy_of(run)) if manager else PackageUpdates()
        reasons = machine.host.reboot_reasons()
        if options.reboot == "always" and machine.name not in record.requested:
            reasons = reasons or (os_update_steps.REQUESTED,)
        return Needs(
            task,
            manager,
            updates,
            reasons,
            reboots=bool(reasons) and options.reboot != "never",
            drains=options.drains and has_other_nodes and machine.role in plans.NODE_ROLES,
            is_interrupted=machine.name in record.current,
        )

    run.connect_pending()
    run.drop_failed()
    found, failed = connect.map_parallel(run.selected, read)
    run.results.fail(failed)
    return {machine.name: found[machine.name] for machine in run.machines if machine.name in found}


def _task(run: FleetRun, machine: ConnectedMachine) -> Task:
    """Return a task that installs nothing, so it needs neither a bundle nor a download."""
    cluster, node = require_cluster(run), _find_node(run, machine)
    api = cluster.api
    if node.role == "control_plane":
        server = addresses.url(node.address, cluster.facts.spec.api_server.bind_port)
        api = cluster_access.connect_with_ca_key(cluster.shared_files, server, dialler=machine.host.dial)
    access = run.etcd.access if run.etcd and node.role == "etcd" else cluster.access(node.name)
    return Task(machine, node.name, plans.plan_request(node), api, access, node, is_member=True)


def _find_node(run: FleetRun, machine: ConnectedMachine) -> NodeSettings:
    """Return the machine's settings. Raise ConfigInvalid if its role differs from the inventory's."""
    node, address = require_cluster(run).node_of(machine.facts), machine_state.address_of(machine)
    if node and machine.role == ("control_plane" if node.control_plane else "worker"):
        return NodeSettings(node.name, next(iter(node.addresses), address), machine.role)
    if machine.role == "etcd" and (etcd := local_member.find_member(machine.host)):
        return NodeSettings(etcd.name, address, machine.role)
    member = membership.find(machine.host)
    if member and member.role == machine.role == "load_balancer":
        return NodeSettings(machine.name, address, machine.role)
    raise errors.ConfigInvalid(
        f"{machine.name} is not a member of the cluster with the role that the inventory specifies",
        hint="run `kubeboot up` first, or leave the machine out with --limit",
        reason="KB_MEMBER",
    )


def _require_manager(machine: ConnectedMachine) -> PackageManager:
    if manager := distributions.package_manager(machine.facts):
        return manager
    why = (
        "/usr is read-only" if machine.facts.read_only_usr else "it has none of apt-get, dnf, yum and zypper"
    )
    raise errors.KubebootError(
        f"the packages of {machine.name} cannot be updated: {why}",
        hint="update it with its own tool, and then run `kubeboot os reboot`; or leave it out with --limit",
        reason="KB_PACKAGES",
    )


def _list_updates(
    machine: ConnectedMachine, manager: PackageManager, proxy: Mapping[str, str]
) -> PackageUpdates:
    try:
        return machine.host.package_updates(manager, proxy)
    except CommandFailed as error:
        raise os_update_steps.package_error(f"{manager.program} could not list the updates", error) from error


class _DrainContext(UpgradeContext):
    """A check context in which Nodes are drained although their version does not change."""

    @functools.cached_property
    def drained(self) -> frozenset[str]:
        return self.machines


def find_problems(
    run: FleetRun, options: MaintenanceOptions, needs: Mapping[str, Needs]
) -> tuple[Finding, ...]:
    """Return the findings. Ignored errors become warnings, as do budgets that an interrupted run used up."""
    api, work = require_cluster(run).api, [each for each in needs.values() if each.has_work]
    drained = frozenset(each.task.on for each in work if each.drains)
    context = _DrainContext(api, "", "", None, machines=drained, drain_seconds=options.drain_seconds)
    resumes = any(each.is_interrupted for each in work)
    checks = (check for check in (*evictions.CHECKS, *admission.CHECKS) if drained)
    found = [finding for check in checks for finding in check(context)]
    found += (
        Finding(
            "Repository",
            f"updates may be missing: {each.updates.problem}",
            "fix the package repository",
            "warning",
            host=name,
        )
        for name, each in needs.items()
        if each.updates.problem
    )
    if options.reboot != "never":
        found += _find_outages(run, [each.task for each in work])
    ignored = run.factory.ignored | ({"BlockedBudget"} if resumes else set())
    return tuple(with_level(finding, ignored) for finding in found)


def _find_outages(run: FleetRun, tasks: list[Task]) -> Iterator[Finding]:
    cluster = require_cluster(run)
    nodes, etcd = cluster.surroundings.peers, health.find_etcd(run, cluster)
    needs_all_members = etcd is not None and len(etcd.members()) < 3
    is_only_plane = sum(node.control_plane for node in nodes) == 1
    for task in tasks:
        has_member = plans.runs_etcd(cluster.facts.spec, node_of(task))
        if (has_member and needs_all_members) or (task.is_control_plane and is_only_plane):
            what = "the API and all pods are" if len(nodes) == 1 and task.is_control_plane else "the API is"
            yield Finding(
                "ApiOutage", f"{what} unavailable while {task.name} reboots",
                "three etcd members and several control planes would avoid this", "warning",
            )  # fmt: skip
        if task.machine.entry.access.local:
            yield Finding(
                "OwnMachine", f"{task.name} is this computer, so its reboot will terminate this command",
                "run the same command again afterwards", "warning",
            )  # fmt: skip
