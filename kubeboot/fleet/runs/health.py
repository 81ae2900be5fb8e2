"""The health of a cluster: its API servers, etcd's members, and the Nodes of its control planes."""

from __future__ import annotations

import dataclasses
import functools
import time
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from types import MappingProxyType

from kubeboot import errors
from kubeboot.actions.machine.run_plan import run_plan
from kubeboot.components.cluster import foreign_cluster
from kubeboot.components.control_plane import api_server_pause
from kubeboot.components.network import other_pod_network
from kubeboot.engine.events import Notice
from kubeboot.fleet.access import connect
from kubeboot.fleet.access.connect import ConnectedMachine, Connector
from kubeboot.fleet.discovery.discover import Cluster, ReadForeign, first_ready_api, require_signing_keys
from kubeboot.fleet.discovery.machine_state import read_control_plane
from kubeboot.fleet.runs.execute import TaskRunner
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
    """`machine`: the name of the etcd member or Node that has it, if it is a single one's."""

    message: str
    machine: str = ""


def wait_until_healthy(
    run: FleetRun,
    cluster: Cluster,
    unreachable: Mapping[str, str] = NOBODY,
    moved: Container[str] = (),
) -> str | None:
    """Wait for the API server, etcd and all control plane Nodes; returns the problem if they stay unhealthy.

    `unreachable`: machines that do not answer, each with a remedy; a problem of theirs ends the wait at once.
    `moved`: those that get healthy only when the others know their new address.
    """
    end = time.monotonic() + HEALTH_TIMEOUT * run.options.timeout_scale
    while problems := tuple(each for each in _problems(run, cluster) if each.machine not in moved):
        permanent = next((problem for problem in problems if problem.machine in unreachable), None)
        if permanent is not None:
            return f"{permanent.message}; {unreachable[permanent.machine]}"
        if time.monotonic() > end or run.runner.stop.wait(CHECK_INTERVAL):
            return problems[0].message
    return None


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
    """Say what is left to do where Nodes wait for a pod network of the user's own."""
    if run.cluster is None or run.factory.spec.networking.has_flannel:
        return
    if any(run.cluster.api.list("v1", "Node", keep=waits.lacks_network)):
        run.runner.emit(Notice("info", other_pod_network.INSTALL))


def find_etcd(run: FleetRun, cluster: Cluster) -> Etcd | None:
    """etcd wherever it runs; None if it is not kubeboot's."""
    if run.etcd is not None:
        return run.etcd.access.etcd
    return cluster.access(cluster.lead.name).etcd if cluster.facts.spec.etcd.external is None else None


# API servers that an interrupted run left stopped.

API_START = 120.0
"""Seconds that one may need to start, before --timeout-scale."""


def resume_api_servers(
    request: Request,
    connector: Connector,
    runner: TaskRunner,
    command: str,
    read_foreign: ReadForeign | None = None,
) -> None:
    """Start API servers that an interrupted run left stopped: a cluster may have no other one.

    The only one of a cluster is waited for in any case: its machine, or a run that was killed, may have
    started it a moment ago.
    """
    planes = request.options.inventory.with_role("control_plane")
    read = functools.partial(_read_api_server, adopting=read_foreign is not None)
    reading = {plane.name: connector.connect_and_read(plane, read) for plane in planes}
    answers, _ = connect.map_parallel(reading, Future.result)
    stopped = [found.machine for found in answers.values() if found.is_stopped]
    for machine in stopped:
        runner.emit(Notice("info", "the API server that another run stopped starts again", machine.name))
        plan = pause.plan_resumption(machine.name, command)
        run_plan(plan, machine.host, NoApi(), runner.emit)
    awaited = stopped or [found.machine for found in answers.values() if found.exists and len(planes) == 1]
    if awaited:
        wait_for_api(awaited, runner, read_foreign)


def wait_for_api(
    planes: Sequence[ConnectedMachine], runner: TaskRunner, read_foreign: ReadForeign | None = None
) -> None:
    """Wait until one of these API servers answers, or for API_START."""
    if not _answers(planes, read_foreign):
        seconds = API_START * runner.timeout_scale
        runner.emit(Notice("info", f"waiting up to {seconds:.0f} s for the API server", planes[0].name))
        end = time.monotonic() + seconds
        while time.monotonic() < end and not runner.stop.wait(1.0) and not _answers(planes, read_foreign):
            pass


def _answers(planes: Iterable[ConnectedMachine], read_foreign: ReadForeign | None) -> bool:
    states = [read_control_plane(machine) for machine in planes]
    if read_foreign is not None:
        require_signing_keys(states)
    return first_ready_api(states, read_foreign) is not None


@dataclasses.dataclass(frozen=True)
class _ApiServer:
    """`is_stopped`: its manifest waits beside the journal. `exists`: the kubelet has the manifest."""

    machine: ConnectedMachine
    is_stopped: bool
    exists: bool


def _read_api_server(machine: ConnectedMachine, *, adopting: bool) -> _ApiServer:
    view = machine.view()
    parked, manifest = batch_reads.fetch_and_read(
        view,
        lambda: batch_reads.read_together(
            (lambda: view.stat(api_server_pause.PARKED), lambda: view.stat(api_server_pause.MANIFEST))
        ),
    )
    if manifest is not None and not adopting:
        foreign_cluster.require_none(view, machine.name)
    return _ApiServer(machine, is_stopped=parked is not None, exists=manifest is not None)
