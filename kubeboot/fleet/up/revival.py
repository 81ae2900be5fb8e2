"""Brings back the API of an existing cluster, before `up` reads that cluster and updates it."""

from __future__ import annotations

import dataclasses

from kubeboot import errors
from kubeboot.actions.machine import damage
from kubeboot.actions.removal import own_cluster
from kubeboot.actions.setup import moved_machine
from kubeboot.engine.events import HostFinished, Notice
from kubeboot.fleet.access import connect
from kubeboot.fleet.access.connect import SshDialler
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.access.locks import Locks
from kubeboot.fleet.discovery import discover, machine_state
from kubeboot.fleet.runs import machine_preflight
from kubeboot.fleet.runs.etcd import EtcdMachines
from kubeboot.fleet.runs.results import GOOD, failure
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.tasks import Task, TaskFactory
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import LazyApi
from kubeboot.kube.objects import cluster, configmaps
from kubeboot.pki import addresses
from kubeboot.plans import revival

_STAGE = "starting the cluster"
_STORED = {configmaps.KUBEBOOT: "cluster/kubeboot-config", configmaps.KUBELET: "cluster/kubelet-config"}


def plan_tasks(run: FleetRun) -> dict[str, Task]:
    """Return the revival of the primary control plane, and of each selected machine with cluster data."""
    factory = dataclasses.replace(run.factory, spec=run.stored_spec or run.factory.spec, upgrading=True)

    def plan(machine: ConnectedMachine) -> Task | None:
        is_lead = machine.name == run.lead.name
        if not (is_lead or damage.has_served(machine.host)):
            return None
        task = _whole(factory, machine)
        found = damage.read(task.plan, machine.view(), has_moved=bool(task.former_addresses))
        return dataclasses.replace(task, plan=revival.plan(task.plan, found, waits_for_api=is_lead))

    tasks = run.results.on_each({run.lead.name: run.lead, **run.selected}, plan)
    return {name: task for name, task in tasks.items() if task}


def _whole(factory: TaskFactory, machine: ConnectedMachine) -> Task:
    """Return the task that sets up the machine. It keeps its address if it still has it."""
    if machine.role == "etcd":
        return factory.set_up_etcd(machine, EtcdMachines(machine, frozenset(), SshDialler({})))
    state = machine_state.read_control_plane(machine)
    former = (state.announced,) if state.has_lost_address else ()
    if state.announced and not former:
        machine = dataclasses.replace(
            machine, entry=dataclasses.replace(machine.entry, address=state.announced)
        )
    task, host = factory.create_cluster(machine), machine.host
    moved_machine.require_original(host, task.on, former, state.shared_files.get("ca.crt", b""))
    server = addresses.url(task.node.address if task.node else "", factory.spec.api_server.bind_port)
    # The machine's kubeconfigs may have expired.
    api = LazyApi(lambda: own_cluster.connect_api(host, server, host.dial))
    return dataclasses.replace(task, api=api, former_addresses=former)


def revive(run: FleetRun) -> tuple[HostFinished, ...] | None:
    """Return what has changed on each machine, or None with the failure in `run` if the API stays down."""
    lead, tasks = run.lead, plan_tasks(run)
    if lead.name in tasks:
        has_etcd_machines = bool(run.options.inventory.with_role("etcd"))
        machine_preflight.run_preflight(
            run, {lead.name: dataclasses.replace(tasks[lead.name], etcd_is_later=has_etcd_machines)}, None
        )
    with Locks(lead, "up") as locks:
        if run.results.is_good(lead.name):
            run.results.fail(locks.lock_all(task.machine for task in tasks.values()))
            machine_preflight.install_all_packages(run, tasks)
        results = _run(run, run.results.without_failed(tasks)) if run.results.is_good(lead.name) else {}
        if results and not run.runner.stop.is_set() and _responds(run, results):
            restored = _restore_settings(run) if results[lead.name].state in GOOD else ()
            run.runner.emit(Notice("info", damage.REVIVED))
            return tuple(each for each in (*results.values(), *restored) if each.state == "changed")
    for result in results.values():
        run.results.add(result, last=False)
    run.results.skip((machine.name for machine in run.machines), "the cluster's API does not respond")
    return None


def _run(run: FleetRun, tasks: dict[str, Task]) -> dict[str, HostFinished]:
    """Run all tasks at once, because etcd needs a quorum. Only the primary may try the requested settings."""
    lead = run.lead
    results, failed = connect.map_parallel(tasks, lambda task: run.runner.run(task, _STAGE))
    results |= {name: failure(name, error) for name, error in failed.items()}
    if results[lead.name].state == "failed" and not run.runner.stop.is_set():
        task = _whole(run.factory, lead)
        if found := damage.read_settings(task.plan, lead.host):
            run.runner.emit(Notice("info", damage.TRYING_SETTINGS, lead.name))
            plan = revival.plan(task.plan, found, waits_for_api=True, rolls_back=True)
            results[lead.name] = run.runner.run(dataclasses.replace(task, plan=plan), _STAGE)
    return results


def _responds(run: FleetRun, results: dict[str, HostFinished]) -> bool:
    """Return whether an API server responds. The update repairs the primary if only another one does."""
    if results[run.lead.name].state in GOOD:
        return True
    others = (m for m in run.discovered.machines if m.role == "control_plane" and m.name != run.lead.name)
    return discover.first_ready_api([machine_state.read_control_plane(each) for each in others]) is not None


def _restore_settings(run: FleetRun) -> tuple[HostFinished, ...]:
    """Recreate deleted ConfigMaps from the primary's files. A cluster with one Node may be unfinished."""
    task = _whole(dataclasses.replace(run.factory, spec=run.stored_spec or run.factory.spec), run.lead)
    missing = {
        step for name, step in _STORED.items() if not task.api.get("v1", "ConfigMap", name, KUBE_SYSTEM)
    }
    if not missing or len(cluster.read_nodes(task.api)) < 2:
        return ()
    plan = task.plan.only(lambda step: step.id in missing)
    result = run.runner.run(dataclasses.replace(task, plan=plan), _STAGE)
    if result.state not in GOOD:
        raise errors.KubebootError(result.message or result.state, hint=result.hint, reason=result.reason)
    return (result,)
