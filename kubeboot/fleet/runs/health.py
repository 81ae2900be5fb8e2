"""Health checks for a cluster's API servers, etcd members and control plane Nodes."""

from __future__ import annotations

import dataclasses
import functools
import time
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from types import MappingProxyType

from kubeboot import errors, timeouts
from kubeboot.actions.machine import affiliation
from kubeboot.actions.machine.run_plan import run_plan, without_frame
from kubeboot.components.cluster import foreign_cluster, identity
from kubeboot.components.control_plane import api_server_pause
from kubeboot.components.network import other_pod_network
from kubeboot.engine.events import Notice
from kubeboot.fleet.access import connect
from kubeboot.fleet.access.connect import ConnectedMachine, Connector
from kubeboot.fleet.discovery.discover import Cluster, ReadForeign, first_ready_api, require_signing_keys
from kubeboot.fleet.discovery.machine_state import read_control_plane
from kubeboot.fleet.runs.execute import TaskRunner
from kubeboot.fleet.runs.purpose import UPGRADE
from kubeboot.fleet.runs.run import FleetRun, Request
from kubeboot.host import batch_reads
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.etcd.etcd_api import Etcd
from kubeboot.kube.objects.cluster import CONTROL_PLANE_LABEL
from kubeboot.plans import pause
from kubeboot.steps import waits

HEALTH_TIMEOUT = 180.0
"""Seconds to wait for a healthy cluster, before scaling; a changed control plane recovers sooner."""
CHECK_INTERVAL = 1.0
"""Seconds between two checks."""
NOBODY: Mapping[str, str] = MappingProxyType({})


@dataclasses.dataclass(frozen=True)
class _Problem:
    """A health problem. `machine` is the affected etcd member or Node, if there is one."""

    message: str
    machine: str = ""


def wait_until_healthy(
    run: FleetRun,
    cluster: Cluster,
    unreachable: Mapping[str, str] = NOBODY,
    moved: Container[str] = (),
) -> str | None:
    """Wait for the API server, etcd and all control plane Nodes; returns the problem if they stay unhealthy.

    `unreachable` maps unreachable machines to a remedy; a problem on one of them ends the wait at once.
    `moved` lists the machines that become healthy only when the others know their new address.
    """
    end = time.monotonic() + timeouts.scaled(HEALTH_TIMEOUT)
    while problems := tuple(each for each in _problems(run, cluster) if each.machine not in moved):
        permanent = next((problem for problem in problems if problem.machine in unreachable), None)
        if permanent is not None:
            return f"{permanent.message}; {unreachable[permanent.machine]}"
        if time.monotonic() > end or run.runner.stop.wait(CHECK_INTERVAL):
            return problems[0].message
    return None


def find_problem(run: FleetRun, cluster: Cluster) -> str | None:
    """Return a problem for which `wait_until_healthy` would wait now, if there is one."""
    return next((problem.message for problem in _problems(run, cluster)), None)


def _problems(run: FleetRun, cluster: Cluster) -> Iterator[_Problem]:
    try:
        if problem := cluster.api.readiness_problem():
            yield _Problem(problem)
        if etcd := find_etcd(run, cluster):
            health = ((member, etcd.health_problem(member)) for member in etcd.members())
            yield from (_Problem(problem, member.label) for member, problem in health if problem)
        has_flannel = run.factory.spec.networking.has_flannel
        for node in cluster.api.list("v1", "Node", labels=CONTROL_PLANE_LABEL):
            if not (waits.is_ready(node) or (waits.lacks_network(node) and not has_flannel)):
                name = node["metadata"]["name"]
                reason = waits.condition_message(node, "Ready") or "it has not reported yet"
                yield _Problem(f"Node {name} is not Ready: {reason}", name)
    except errors.KubebootError as error:
        yield _Problem(error.message)


def report_missing_network(run: FleetRun) -> None:
    """Tell the user to install a pod network if Nodes are waiting for a user-managed one."""
    if run.cluster is None or run.factory.spec.networking.has_flannel:
        return
    if any(run.cluster.api.list("v1", "Node", keep=waits.lacks_network)):
        run.runner.emit(Notice("info", other_pod_network.INSTALL))


def find_etcd(run: FleetRun, cluster: Cluster) -> Etcd | None:
    """Return a client for etcd wherever it runs, or None if kubeboot does not manage it."""
    if run.etcd is not None:
        return run.etcd.access.etcd
    return cluster.access(cluster.lead.name).etcd if cluster.facts.spec.etcd.external is None else None


# API servers that an interrupted run left stopped.

API_START = 120.0
"""Seconds that an API server may need to start, before --timeout-scale is applied."""


def resume_api_servers(
    request: Request,
    connector: Connector,
    runner: TaskRunner,
    command: str,
    read_foreign: ReadForeign | None = None,
) -> None:
    """Start the API servers and etcd members that an interrupted run left stopped; there may be no others.

    If a cluster has only one API server, always wait for it, because a reboot or a killed run may have
    started it a moment ago.
    """
    planes = request.options.inventory.with_role("control_plane")
    read = functools.partial(_read_api_server, adopting=read_foreign is not None)
    members = request.options.inventory.with_role("etcd") if command == UPGRADE.name else ()
    reading = {each.name: connector.connect_and_read(each, read) for each in (*planes, *members)}
    answers, _ = connect.map_parallel(reading, Future.result)
    known = [found.machine for found in answers.values() if found.is_stopped or found.exists]
    servers = [machine for machine in known if machine.role == "control_plane"]
    stopped = [
        each
        for each in known
        if answers[each.name].is_stopped and servers and not _is_foreign(each, servers[0])
    ]
    for machine in stopped:
        what = "etcd member" if machine.role == "etcd" else "API server"
        runner.emit(Notice("info", f"starting the {what} that an earlier run stopped", machine.name))
        plan = pause.plan_resumption(machine.name, command)
        run_plan(plan, machine.host, NoApi(), without_frame(runner.emit))
    if servers and (stopped or len(planes) == 1):
        wait_for_api([each for each in stopped if each in servers] or servers, runner, read_foreign)


def _is_foreign(machine: ConnectedMachine, first: ConnectedMachine) -> bool:
    """Compare a machine with the first control plane, which a killed run may have left without an ID."""
    if machine is first:
        return False
    cluster = affiliation.read_known(first.view())
    cluster = dataclasses.replace(cluster, id=identity.read(first.host) or identity.read(machine.host))
    return affiliation.classify(machine.view(), cluster) is affiliation.Affiliation.FOREIGN


def wait_for_api(
    planes: Sequence[ConnectedMachine], runner: TaskRunner, read_foreign: ReadForeign | None = None
) -> None:
    """Wait until one of these API servers responds, for at most API_START seconds."""
    if not _api_responds(planes, read_foreign):
        seconds = timeouts.scaled(API_START)
        runner.emit(Notice("info", f"waiting up to {seconds:.0f} s for the API server", planes[0].name))
        end = time.monotonic() + seconds
        while (
            time.monotonic() < end and not runner.stop.wait(1.0) and not _api_responds(planes, read_foreign)
        ):
            pass


def _api_responds(planes: Iterable[ConnectedMachine], read_foreign: ReadForeign | None) -> bool:
    states = [read_control_plane(machine) for machine in planes]
    if read_foreign is not None:
        require_signing_keys(states)
    return first_ready_api(states, read_foreign) is not None


@dataclasses.dataclass(frozen=True)
class _ApiServer:
    """An API server. `is_stopped`: a run has paused its machine. `exists`: the manifest is in place."""

    machine: ConnectedMachine
    is_stopped: bool
    exists: bool


def _read_api_server(machine: ConnectedMachine, *, adopting: bool) -> _ApiServer:
    view = machine.view()
    marker = api_server_pause.KUBELET_PAUSED if machine.role == "etcd" else api_server_pause.PARKED
    parked, manifest = batch_reads.fetch_and_read(
        view,
        lambda: batch_reads.read_together(
            (lambda: view.stat(marker), lambda: view.stat(api_server_pause.MANIFEST))
        ),
    )
    if manifest is not None and not adopting:
        foreign_cluster.require_none(view, machine.name)
    return _ApiServer(machine, is_stopped=parked is not None, exists=manifest is not None)
