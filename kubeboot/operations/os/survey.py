"""Finds out what maintenance each machine needs and what would prevent it, without changing anything."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Iterable, Iterator, Mapping

from kubeboot.base import errors, unknown
from kubeboot.base.quoting import arg
from kubeboot.cluster.machine import affiliation, cluster_access, membership
from kubeboot.components.etcd import local_member
from kubeboot.components.node import placement
from kubeboot.config import derived
from kubeboot.config.node import NODE_ROLES, NodeSettings
from kubeboot.engine.events import CHECKING, HostStage
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import machine_state
from kubeboot.fleet.runs import health, outages
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.staged_run import require_cluster
from kubeboot.fleet.runs.tasks import Task
from kubeboot.host import distributions
from kubeboot.host.api import CommandFailed
from kubeboot.host.distributions import PackageManager
from kubeboot.host.model import PackageUpdates
from kubeboot.inventory.model import excluding
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.records.change_record import started_now
from kubeboot.kube.records.maintenance_record import CORDONED, Maintenance
from kubeboot.operations.os import os_update_steps, plans, unmanaged_etcd
from kubeboot.operations.os.options import MaintenanceOptions
from kubeboot.pki import addresses
from kubeboot.preflight import upgrade as checks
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
    """Whether the Node is drained before a reboot."""
    can_move_pods: bool
    """Whether another Node can take the pods. Otherwise they keep running during package updates."""
    is_interrupted: bool
    has_unmanaged_etcd: bool
    sshd_problem: str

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
    run.connect_pending()
    run.drop_failed()
    nodes = placement.read_nodes(require_cluster(run).api)
    movable = _find_movable(run, record, nodes)
    drained = movable if options.reboot == "never" or len(nodes) == 1 else {node.name for node in nodes}

    def read(machine: ConnectedMachine) -> Needs:
        run.runner.emit(HostStage(machine.name, CHECKING))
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
            drains=options.drains and task.on in drained,
            can_move_pods=task.on in movable,
            is_interrupted=machine.name in record.current,
            has_unmanaged_etcd=unmanaged_etcd.has_member(run, machine),
            sshd_problem=machine.host.sshd_problem(),
        )

    found = run.results.on_each(run.selected, read)
    return {machine.name: found[machine.name] for machine in run.machines if machine.name in found}


def _find_movable(run: FleetRun, record: Maintenance, nodes: Iterable[placement.NodeState]) -> set[str]:
    """Return the Nodes whose pods can move in their turn. Interrupted machines return to service first."""
    cluster, states = require_cluster(run), {node.name: node for node in nodes}
    resumed, decided = run.selected.keys() & record.current, dict[str, bool]()
    for found in (
        cluster.node_of(run.selected[each.name].facts) for each in run.machines if each.name in resumed
    ):
        if found and (node := states.get(found.name)):
            decided[node.name] = placement.can_move_pods(node, states.values())
            meta = (cluster.api.get("v1", "Node", node.name) or {}).get("metadata", {})
            if CORDONED in (meta.get("annotations") or {}):
                states[node.name] = node.back_in_service()
    return {
        name
        for name, node in states.items()
        if decided.get(name, placement.can_move_pods(node, states.values()))
    }


def resume_or_repeat(
    options: MaintenanceOptions, record: Maintenance, needs: Mapping[str, Needs]
) -> tuple[Maintenance, Mapping[str, Needs]]:
    """Request new reboots if another command selects only machines that an unfinished run has completed."""
    is_done = not any(each.reboots or each.is_interrupted for each in needs.values())
    if not (options.reboot == "always" and is_done and options.command_line != record.command):
        return record, needs
    reasons = (os_update_steps.REQUESTED,)
    return (
        dataclasses.replace(record, requested=[name for name in record.requested if name not in needs]),
        {
            name: dataclasses.replace(each, reboots=True, reboot_reasons=reasons)
            for name, each in needs.items()
        },
    )


def find_resumed(
    options: MaintenanceOptions, record: Maintenance, needs: Mapping[str, Needs]
) -> Iterator[Finding]:
    """Report the machines that are not rebooted, because an unfinished run has done that."""
    done = [name for name, each in needs.items() if name in record.requested and not each.reboots]
    if done and options.reboot == "always":
        yield Finding(
            "ResumedRun",
            f"this run resumes {record.sentence}, which has already rebooted {shortened(done)}",
            "for another reboot, run the command again after this run has finished",
            "warning",
        )


def _task(run: FleetRun, machine: ConnectedMachine) -> Task:
    """Return a task that installs nothing, so it needs neither a bundle nor a download."""
    cluster = require_cluster(run)
    affiliation.require_member(machine.view(), machine.name, cluster.known)
    node, api = _find_node(run, machine), cluster.api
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
    etcd = local_member.find_member(machine.host) if machine.role == "etcd" else None
    members = run.etcd.access.etcd.members() if etcd and run.etcd else ()
    if etcd and local_member.identify(machine.host, etcd.name).find_member(members):
        return NodeSettings(etcd.name, address, machine.role)
    member = membership.find(machine.host)
    if member and member.role == machine.role == "load_balancer":
        return NodeSettings(machine.name, address, machine.role)
    raise errors.ConfigInvalid(
        f"{machine.name} is not a member of the cluster with the role that the inventory specifies",
        hint=f"run `kubeboot up` first, or leave the machine out with {excluding(machine.name)}",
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
        hint="update it with its own tool, and then run `kubeboot os reboot`;"
        f" or leave it out with {excluding(machine.name)}",
        reason="KB_PACKAGES",
    )


def _list_updates(
    machine: ConnectedMachine, manager: PackageManager, proxy: Mapping[str, str]
) -> PackageUpdates:
    try:
        updates = machine.host.package_updates(manager, proxy)
    except CommandFailed as error:
        raise os_update_steps.package_error(f"{manager.program} could not list the updates", error) from error
    if updates.unprotected:
        raise errors.KubebootError(
            f"{manager.program} would change {shortened(updates.unprotected)} despite kubeboot's exclusions",
            hint="remove the setting that overrides them, such as dnf's disable_excludes or zypper's"
            " locksfile.path; or update the machine yourself, and then run `kubeboot os reboot`",
            reason="KB_PACKAGES",
        )
    return updates


def find_missed(run: FleetRun, needs: Needs, manager: PackageManager) -> str:
    """Return why a machine may lack updates after their installation, which skips a failing repository."""
    if needs.updates.problem:
        return needs.updates.problem
    left = unknown.attempt(lambda: _list_updates(needs.task.machine, manager, proxy_of(run)))
    if isinstance(left, unknown.Unknown):
        return left.why
    names = shortened(name for name in left.names if name in needs.updates.names)
    return left.problem or (names and f"{manager.program} has not installed the updates of {names}")


def repository_error(run: FleetRun, problem: str) -> errors.KubebootError | None:
    """Return the error of a machine that may lack updates, unless the user ignores it."""
    finding = with_level(dataclasses.replace(_repository(problem), level="error"), run.factory.ignored)
    if not problem or finding.level != "error":
        return None
    hint = (
        f"{finding.hint}, and run the same command again; or accept that with "
        f"--ignore-preflight-errors={arg(finding.name)}"
    )
    return errors.KubebootError(finding.message, hint=hint, reason="KB_PACKAGES")


def _repository(problem: str) -> Finding:
    """It is only a warning in the plan, because the run first installs what is available."""
    return Finding(
        "Repository", f"updates may be missing: {problem}", "fix the package repository", "warning"
    )


class _DrainContext(UpgradeContext):
    """A check context in which Nodes are drained although their version does not change."""

    @functools.cached_property
    def drained(self) -> frozenset[str]:
        return self.machines


def find_problems(
    run: FleetRun, options: MaintenanceOptions, needs: Mapping[str, Needs]
) -> tuple[Finding, ...]:
    """Return the findings. Ignored errors become warnings, as do those that an interrupted run causes."""
    work = [each for each in needs.values() if each.has_work]
    found = [*_find_drain_problems(run, options, work), *_find_package_problems(needs), *_find_lockouts(work)]
    if work and options.reboot != "never":
        found += _find_reboot_problems(run, work)
    if work and (problem := health.find_problem(run, require_cluster(run))):
        hint = "the run changes no further machine until this is repaired"
        found.append(Finding("ClusterUnhealthy", problem, hint, "warning"))
    resumes = any(each.is_interrupted for each in work)
    ignored = run.factory.ignored | ({"BlockedBudget", "EtcdUnhealthy"} if resumes else set())
    return tuple(with_level(finding, ignored) for finding in found)


def _find_drain_problems(run: FleetRun, options: MaintenanceOptions, work: list[Needs]) -> Iterator[Finding]:
    drained = frozenset(each.task.on for each in work if each.drains)
    nodes = (each.task.on for each in work if each.task.machine.role in NODE_ROLES)
    undrained = frozenset(nodes if options.reboot != "never" else ()) - drained
    if not (drained or undrained):
        return
    api, seconds = require_cluster(run).api, run.options.drain_seconds
    context = _DrainContext(
        api,
        "",
        "",
        None,
        machines=drained,
        drain_seconds=seconds,
        undrained=undrained,
        view=run.disruptions.guard.view,
    )
    yield from checks.find_drain_problems(context)
    if silent := [node.name for node in context.nodes if node.name in drained and not node.reports]:
        message = f"{shortened(silent)} cannot be drained while the kubelet does not report its status"
        yield Finding("NodeNotReady", message, "pods that still run there are not moved first", "warning")


def _find_lockouts(work: list[Needs]) -> Iterator[Finding]:
    for each in work:
        if each.sshd_problem:
            message = f"sshd would not start again after an update or a reboot: {each.sshd_problem}"
            yield Finding("SshServer", message, "correct what `sshd -t` reports", host=each.task.name)


def _find_package_problems(needs: Mapping[str, Needs]) -> Iterator[Finding]:
    for name, each in needs.items():
        if each.updates.problem:
            yield dataclasses.replace(_repository(each.updates.problem), host=name)
        if each.manager and each.updates.kept_back:
            yield Finding(
                "KeptBack",
                f"{each.manager.program} leaves out the updates of {shortened(each.updates.kept_back)}",
                "they may need a removal, another vendor, or a missing or protected package; to see which,"
                " simulate their installation with the package manager",
                "warning",
                host=name,
            )
    if machines := [name for name, each in needs.items() if each.updates.withheld]:
        packages = sorted({package for each in needs.values() for package in each.updates.withheld})
        yield Finding(
            "ProtectedPackages",
            f"kubeboot does not install the updates of {', '.join(packages)} on {shortened(machines)}",
            "update a container runtime or etcd that you manage yourself, on one drained machine at a time",
            "warning",
        )


def _find_reboot_problems(run: FleetRun, work: list[Needs]) -> Iterator[Finding]:
    yield from outages.find(run, {each.task.name for each in work}, "reboots")
    yield from unmanaged_etcd.find_unhealthy(run)
    yield from unmanaged_etcd.find_outages(run, [each.task.name for each in work if each.has_unmanaged_etcd])
    for task in (each.task for each in work if each.task.machine.entry.access.local):
        yield Finding(
            "OwnMachine", f"{task.name} is this computer, so its reboot will terminate this command",
            "run the same command again afterwards", "warning",
        )  # fmt: skip
