"""Health checks for a cluster's API servers, etcd members and control plane Nodes."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
from collections.abc import Container, Iterator, Mapping, Sequence
from concurrent.futures import Future
from types import MappingProxyType

from kubeboot.base import errors, retries, waiting
from kubeboot.base.quoting import arg
from kubeboot.cluster.machine import affiliation
from kubeboot.cluster.machine.run_plan import run_plan, without_frame
from kubeboot.cluster.state.verdict import Verdict
from kubeboot.components.cluster import foreign_cluster, identity
from kubeboot.components.control_plane import api_server_pause
from kubeboot.components.network import other_pod_network
from kubeboot.engine.events import Notice
from kubeboot.fleet.access import connect
from kubeboot.fleet.access.connect import Connector
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery.discover import Cluster, ReadForeign, first_ready_api, require_signing_keys
from kubeboot.fleet.discovery.machine_state import read_control_plane
from kubeboot.fleet.runs.execute import TaskRunner
from kubeboot.fleet.runs.purpose import UPGRADE
from kubeboot.fleet.runs.request import Request
from kubeboot.fleet.runs.results import TRY_AGAIN
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.host import batch_reads
from kubeboot.kube.clients.api import ApiError, NoApi
from kubeboot.kube.etcd import etcd_client
from kubeboot.kube.etcd.etcd_api import Etcd, EtcdRefused, Member
from kubeboot.kube.objects import object_status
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
    symptom: str = "api-server"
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

    problems: list[_Problem] = []

    def probe() -> str | waiting.NotYet | None:
        problems[:] = [each for each in _problems(run, cluster, unreachable) if each.machine not in moved]
        if permanent := next((each for each in problems if each.machine in unreachable), None):
            return f"{permanent.message}; {unreachable[permanent.machine]}"
        return waiting.NotYet(problems[0].message) if problems else None

    result = waiting.poll(probe, "a healthy cluster", HEALTH_TIMEOUT, interval=CHECK_INTERVAL)
    if not isinstance(result, waiting.Expired):
        return result
    for each in problems[:1]:
        run.results.note_unhealthy(errors.Symptom(each.symptom, (each.machine,) if each.machine else ()))
    return result.state


def advise(verdict: Verdict, otherwise: str = TRY_AGAIN) -> str:
    """Return the hint for a cluster that has stayed unhealthy. A change cannot end with a lost member."""
    current = verdict.lineage.current
    if not (current and verdict.is_majority([each.name for each in current])):
        return otherwise
    place, voters = current[0], verdict.lineage.known.voters
    absent = [each.label for each in voters if not any(m.is_listed_as(each) for m in verdict.holders)]
    if place.role == "control_plane":  # An interrupted removal leaves a Node without a member.
        absent += (each.node_name for each in verdict.evidence.unread)
    if not absent:
        return otherwise
    name = arg(absent[0])
    command = f"etcd remove {name}" if place.role == "etcd" else f"node remove {name} --force"
    return (
        f"bring back {name}; if that is impossible, run `sudo kubeboot {command}` on {place.name}, and take "
        f"{name} out of the inventory; then run the same command again"
    )


def find_problem(run: FleetRun, cluster: Cluster) -> str | None:
    """Return a problem for which `wait_until_healthy` would wait now, if there is one."""
    return next((problem.message for problem in _problems(run, cluster)), None)


def _lasting_problem(etcd: Etcd, member: Member) -> str | None:
    """Return a member's problem only if it lasts, because a check within a wait asks only once."""
    result = waiting.poll(
        lambda: waiting.unless(etcd.health_problem(member)),
        f"the etcd member {member.label}",
        retries.SHORT,
        interval=CHECK_INTERVAL,
    )
    return result.state if isinstance(result, waiting.Expired) else None


def _etcd_problems(etcd: Etcd, unreachable: Container[str]) -> Iterator[_Problem]:
    for each in etcd.members():
        if found := _lasting_problem(etcd, each) if each.label in unreachable else etcd.health_problem(each):
            yield _Problem(found, "etcd", each.label)


def _problems(run: FleetRun, cluster: Cluster, unreachable: Container[str] = ()) -> Iterator[_Problem]:
    try:
        if problem := cluster.api.readiness_problem():
            yield _Problem(problem)
        if etcd := find_etcd(run, cluster):
            # A run checks before every batch, and each new client has its own tunnels.
            with contextlib.ExitStack() as client:
                if run.etcd is None and isinstance(etcd, etcd_client.Client):
                    client.callback(etcd.close)
                yield from _etcd_problems(etcd, unreachable)
        manages_network = run.factory.spec.networking.traits.is_managed
        for node in cluster.api.list("v1", "Node", labels=CONTROL_PLANE_LABEL):
            if not (object_status.is_ready(node) or (waits.lacks_network(node) and not manages_network)):
                name = node["metadata"]["name"]
                reason = object_status.condition_message(node, "Ready") or "it has not reported yet"
                yield _Problem(f"Node {name} is not Ready: {reason}", "node", name)
    except (errors.Unreachable, ApiError, EtcdRefused) as error:
        yield _Problem(error.message)


def report_missing_network(run: FleetRun) -> None:
    """Tell the user to install a pod network if Nodes are waiting for a user-managed one."""
    if run.cluster is None or run.factory.spec.networking.traits.is_managed:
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
    """Wait until one of these API servers responds. If none does, the caller's next request reports it."""

    def probe() -> waiting.NotYet | None:
        states = [read_control_plane(machine) for machine in planes]
        if read_foreign is not None:
            require_signing_keys(states)
        return waiting.NotYet("it is not ready") if first_ready_api(states, read_foreign) is None else None

    deadline = waiting.Deadline(API_START)
    notice = Notice("info", f"waiting up to {deadline.seconds:.0f} s for the API server", planes[0].name)

    def report(_: str) -> None:
        if retries.announces_outage():
            runner.emit(notice)

    waiting.poll(probe, "the API server", deadline, interval=CHECK_INTERVAL, report=report)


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
