"""Starts again what the control planes and etcd machines ran, before `up` updates the cluster."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Container, Mapping

from kubeboot.base import clocks, errors
from kubeboot.base.paths import PKI_DIR
from kubeboot.cluster.etcd import dedicated
from kubeboot.cluster.machine import cluster_access, own_cluster
from kubeboot.cluster.machine.run_plan import ClusterAccess
from kubeboot.cluster.setup import moved_machine
from kubeboot.cluster.state import advice, empty_etcd, former_versions
from kubeboot.cluster.state import revival as driver
from kubeboot.cluster.state.holding import ETCD, Holding, Past, Program
from kubeboot.cluster.state.verdict import State, Verdict
from kubeboot.components.control_plane import api_server_pause
from kubeboot.components.etcd import client_certificate, local_member
from kubeboot.components.runtime import containerd
from kubeboot.config.etcd_access import EtcdInvitation
from kubeboot.config.node import NodeSettings
from kubeboot.engine.events import HostFinished
from kubeboot.engine.plan import Plan
from kubeboot.fleet.access import connect
from kubeboot.fleet.access.connect import SshDialler
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.access.locks import Locks
from kubeboot.fleet.discovery import discover, machine_state
from kubeboot.fleet.discovery.discover import Discovery
from kubeboot.fleet.runs import machine_preflight, run_settings, server_repairs
from kubeboot.fleet.runs.etcd import EtcdMachines
from kubeboot.fleet.runs.locking import locking
from kubeboot.fleet.runs.results import GOOD, failure
from kubeboot.fleet.runs.run import FleetRun, Revival
from kubeboot.fleet.runs.staged_run import node_of
from kubeboot.fleet.runs.tasks import NO_FILES, Task, TaskFactory
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import LazyApi
from kubeboot.kube.objects import cluster, configmaps
from kubeboot.pki import addresses, sealed
from kubeboot.plans import revival as plans
from kubeboot.plans.revival import for_preflight
from kubeboot.steps.units import EnsureUnit

_ETCD_CA = f"{PKI_DIR}/etcd/ca.crt"
_STAGE = "starting the cluster"
_STORED = {configmaps.KUBEBOOT: "cluster/kubeboot-config", configmaps.KUBELET: "cluster/kubelet-config"}


def plan_tasks(run: FleetRun, revival: Revival) -> dict[str, Task]:
    """Return a task for each machine that the revival repairs. Raise if they cannot restore a quorum."""
    verdict, machines = run.verdict, {run.lead.name: run.lead, **run.selected}
    chosen = verdict.startable
    if verdict.state is State.NO_QUORUM:
        chosen = (advice.survivor(verdict),)
    elif revival.serving and revival.refusal:
        chosen += tuple(each for each in verdict.emptied if each.past is Past.SERVED)
    elif revival.serving:
        chosen += tuple(each for each in verdict.emptied if each.name in verdict.keys.wrong)
    else:
        _require_quorum(verdict, machines.keys())
    etcd_files = _issue_etcd_files(run)

    def plan(own: Holding) -> Task | None:
        return _plan(run, revival, machines[own.name], own, etcd_files)

    tasks = run.results.on_each({each.name: each for each in chosen if each.name in machines}, plan)
    return {name: task for name, task in tasks.items() if task}


def _require_quorum(verdict: Verdict, selected: Container[str]) -> None:
    current = verdict.lineage.current
    names = ", ".join(each.name for each in current if each.name not in selected and each.is_down)
    if names and not verdict.is_majority([m.name for m in current if m.name in selected or m.may_run(ETCD)]):
        raise errors.UsageProblem(
            f"etcd has no quorum without {names}, which --limit excludes; nothing was changed",
            hint="run the same command without --limit",
        )


def _plan(
    run: FleetRun, revival: Revival, machine: ConnectedMachine, own: Holding, etcd_files: Mapping[str, bytes]
) -> Task | None:
    """Return None for a machine that the run can leave to the update, or to the advice of its refusal."""
    verdict, rejoins = run.verdict, own in run.verdict.emptied
    keys = verdict.keys.copies.get(own.name, {})
    held = {**own.keys, **keys}
    has_client = all(map(held.get, sealed.EXTERNAL_ETCD_FILES))
    certificate = held.get(client_certificate.FILE, b"")
    if own.external and (not has_client or client_certificate.has_expired(certificate, clocks.utc_now())):
        keys = {**keys, **etcd_files}
    task, node = _whole(_own_factory(run, revival, machine, own), machine, keys)
    setup = driver.Setup(own, machine.view(), task.plan, node, bool(task.former_addresses))
    found = driver.find_damage(verdict, setup, keys, _read_data_version(run) if rejoins else "")
    if found.replaced and revival.serving and not revival.refusal and _may_need_new_member(own, found):
        found = dataclasses.replace(found, rejoins=False)
        return _with_plan(task, plans.only_keys(driver.plan(verdict, setup, found, waits=False)))
    is_paused = found.is_paused or machine.host.stat(api_server_pause.KUBELET_PAUSED)
    is_down = own.is_down or _has_stopped_runtime(task)
    must_start = verdict.state is not State.NO_QUORUM and is_down and not is_paused
    if (revival.serving or revival.refusal) and not (found.steps or keys or rejoins or must_start):
        return None
    plan = driver.plan(verdict, setup, found, waits=revival.serving is not None or own.name == run.lead.name)
    plan = server_repairs.with_damage(plan, own.name, verdict)
    access = _connect_members(run, revival, node.name) if rejoins else task.access
    return dataclasses.replace(_with_plan(task, plan), access=access)


def _has_stopped_runtime(task: Task) -> bool:
    """Containers outlive containerd, which an interrupted repair of its files may have left stopped."""
    runtime = (s for s in task.plan.steps if isinstance(s, EnsureUnit) and s.id == containerd.SERVICE)
    return any(task.machine.host.unit(step.unit).active != "active" for step in runtime)


def _may_need_new_member(own: Holding, found: plans.Damage) -> bool:
    """Only the update replaces a member. That its data is outdated may show only once it has the right CA."""
    is_stopped = own.programs.get(ETCD, Program.RUNNING) is not Program.RUNNING
    return found.rejoins or is_stopped or (ETCD in own.programs and _ETCD_CA in found.replaced)


def _with_plan(task: Task, plan: Plan) -> Task:
    return dataclasses.replace(task, plan=dataclasses.replace(plan, command="up"))


def _own_factory(run: FleetRun, revival: Revival, machine: ConnectedMachine, own: Holding) -> TaskFactory:
    """Use the machine's own settings, because an unfinished change may have reached only some machines."""
    spec = revival.spec
    if own.settings and machine.role == "etcd":
        spec = spec.model_copy(update={"kubernetes_version": own.settings.kubernetes_version})
    elif own.settings and machine.name != run.lead.name:
        spec = run_settings.read_stored(run.options, Discovery(None, machine, run.verdict, run.moved))
    return dataclasses.replace(run.factory, spec=spec, upgrading=True)


def _whole(
    factory: TaskFactory, machine: ConnectedMachine, keys: Mapping[str, bytes] = NO_FILES
) -> tuple[Task, NodeSettings]:
    """Return the task that sets up the machine as the first one. It keeps its address if it still has it."""
    if machine.role == "etcd":
        task = factory.set_up_etcd(machine, EtcdMachines(machine, frozenset(), SshDialler({})))
        return task, node_of(task)
    state = machine_state.read_control_plane(machine)
    former = (state.announced,) if state.has_lost_address else ()
    if state.announced and not former:
        machine = dataclasses.replace(
            machine, entry=dataclasses.replace(machine.entry, address=state.announced)
        )
    task, host = factory.create_cluster(machine, keys), machine.host
    moved_machine.require_original(host, task.on, former, state.shared_files.get("ca.crt", b""))
    server = addresses.url(node_of(task).address, factory.spec.api_server.bind_port)
    # The machine's kubeconfigs may have expired.
    api = LazyApi(lambda: own_cluster.connect_api(host, server, host.dial))
    return dataclasses.replace(task, api=api, former_addresses=former), node_of(task)


def _etcd_authority(verdict: Verdict) -> Mapping[str, bytes]:
    """Return the shared files of a current member, with the copies of those that it has lost."""
    first = verdict.lineage.current[0]
    return {**first.keys, **verdict.keys.copies.get(first.name, {})}


def _issue_etcd_files(run: FleetRun) -> Mapping[str, bytes]:
    """Return new client files for dedicated etcd machines, in case that no control plane has them."""
    members = [each for each in run.verdict.lineage.current if each.role == "etcd"]
    files = _etcd_authority(run.verdict) if members else {}
    if not files.keys() >= {"etcd/ca.crt", "etcd/ca.key"}:
        return {}
    invitation = EtcdInvitation((), files["etcd/ca.crt"], files["etcd/ca.key"], run.factory.spec)
    return dict(
        zip(sealed.EXTERNAL_ETCD_FILES, dedicated.create_client_access(invitation).files, strict=True)
    )


def _read_data_version(run: FleetRun) -> str:
    hosts = {each.name: each.host for each in run.discovered.machines}
    versions = (
        former_versions.read_data_version(hosts[m.name], m.data_dir) for m in run.verdict.lineage.current
    )
    return next(filter(None, versions), "")


def _connect_members(run: FleetRun, revival: Revival, holder: str) -> ClusterAccess:
    api, dialler = (
        (revival.serving.api, revival.serving.dialler) if revival.serving else (None, SshDialler({}))
    )
    hosts = (local_member.host_of(each.peer_urls[0]) for each in run.verdict.lineage.known.voters)
    etcd = cluster_access.connect_etcd(_etcd_authority(run.verdict), hosts, api, holder, dialler=dialler.dial)
    return ClusterAccess(api, etcd)


def revive(run: FleetRun, revival: Revival) -> tuple[HostFinished, ...] | None:
    """Return what has changed on each machine, or None with the failure in `run` if the API stays down."""
    tasks, doubts = plan_tasks(run, revival), run.verdict.doubts
    if doubts and not run.options.confirm_start(doubts, advice.risk(run.verdict)):
        raise advice.unconfirmed(run.verdict)
    if revival.serving or revival.refusal:
        return _mend(run, tasks)
    with locking(run) as locks:
        fleet = _Fleet(run, revival, tasks, locks)
        if driver.revive(run.verdict, fleet, run.runner.emit):
            return tuple(
                each for each in (*fleet.results.values(), *fleet.restored) if each.state == "changed"
            )
    for result in fleet.results.values():
        run.results.add(result, last=False)
    run.results.skip((machine.name for machine in run.machines), "the cluster's API does not respond")
    return None


def _mend(run: FleetRun, tasks: Mapping[str, Task]) -> tuple[HostFinished, ...] | None:
    """Repair single machines. Learners come last, because etcd accepts none while a member is down.

    Of these, one that still runs is needed for the quorum until the others are back.
    """
    order = {each.name: 1 if each.is_down else 2 for each in run.verdict.emptied}
    with locking(run) as locks:
        if tasks:
            run.results.fail(locks.lock_all(task.machine for task in tasks.values()))
        for name in sorted(run.results.without_failed(tasks), key=lambda name: order.get(name, 0)):
            run.run_task(tasks[name], "repairing", last=False)
    if all(map(run.results.is_good, tasks)):
        return tuple(each for each in run.results.in_order(tasks) if each.state == "changed")
    run.results.skip((machine.name for machine in run.machines), "a machine could not be repaired")
    return None


@dataclasses.dataclass
class _Fleet:
    """The inventory's machines, for the driver."""

    run: FleetRun
    revival: Revival
    tasks: dict[str, Task]
    locks: Locks
    results: dict[str, HostFinished] = dataclasses.field(default_factory=dict)
    restored: tuple[HostFinished, ...] = ()

    def start(self) -> bool:
        """Run all tasks at once, because etcd needs a quorum."""
        run, lead = self.run, self.run.lead.name
        if lead in self.tasks:
            has_etcd_machines = bool(run.options.inventory.with_role("etcd"))
            task = dataclasses.replace(self.tasks[lead], etcd_is_later=has_etcd_machines)
            task = dataclasses.replace(task, node=task.node and for_preflight(task.node))
            machine_preflight.run_preflight(run, {lead: task}, None)
        if run.results.is_good(lead):
            run.results.fail(self.locks.lock_all(task.machine for task in self.tasks.values()))
            machine_preflight.install_all_packages(run, self.tasks)
        if not run.results.is_good(lead):
            return False
        tasks = run.results.without_failed(self.tasks)
        results, failed = connect.map_parallel(tasks, lambda task: run.runner.run(task, _STAGE))
        self.results = results | {name: failure(name, error) for name, error in failed.items()}
        return self.results[lead].state == "failed" and not run.runner.stop.is_set()

    @functools.cached_property
    def _requested(self) -> tuple[Task, NodeSettings]:
        return _whole(self.run.factory, self.run.lead)

    def requested(self) -> driver.Setup:
        (task, node), lead = self._requested, self.run.lead
        own = next(each for each in self.run.verdict.startable if each.name == lead.name)
        return driver.Setup(own, lead.host, task.plan, node)

    def start_lead(self, plan: Plan) -> None:
        self.results[self.run.lead.name] = self.run.runner.run(_with_plan(self._requested[0], plan), _STAGE)

    def finish(self) -> bool:
        """The update repairs the lead if only another API server responds."""
        run, lead = self.run, self.run.lead.name
        if not self.results or run.runner.stop.is_set():
            return False
        if self.results[lead].state in GOOD:
            self.restored = _restore_settings(run, self.revival)
            return True
        others = (m for m in run.discovered.machines if m.role == "control_plane" and m.name != lead)
        return discover.first_ready_api([machine_state.read_control_plane(m) for m in others]) is not None


def _restore_settings(run: FleetRun, revival: Revival) -> tuple[HostFinished, ...]:
    """Recreate deleted ConfigMaps from the lead's files. A cluster with one Node may be unfinished."""
    task, _ = _whole(dataclasses.replace(run.factory, spec=revival.spec), run.lead)
    missing = {
        step for name, step in _STORED.items() if not task.api.get("v1", "ConfigMap", name, KUBE_SYSTEM)
    }
    if not missing:
        return ()
    empty_etcd.require_none(run.lead.view(), task.api)
    if len(cluster.read_nodes(task.api)) < 2:
        return ()
    result = run.runner.run(_with_plan(task, task.plan.only(lambda step: step.id in missing)), _STAGE)
    if result.state not in GOOD:
        raise errors.KubebootError(result.message or result.state, hint=result.hint, reason=result.reason)
    return (result,)
