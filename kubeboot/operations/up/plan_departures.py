"""The part of `kubeboot plan` that shows how machines would leave the cluster."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Iterable, Iterator

from kubeboot.base import unknown
from kubeboot.components.node.drain import Drain
from kubeboot.components.node.leave import endpoint_outage
from kubeboot.config.node import NODE_ROLES
from kubeboot.engine.events import HostFinished, StepFinished
from kubeboot.engine.step import Impact
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.runs import execute
from kubeboot.fleet.runs.results import report_steps
from kubeboot.fleet.runs.tasks import Task
from kubeboot.operations.remove import leaving
from kubeboot.operations.remove.leaving import Departure
from kubeboot.operations.up.departures import Clients
from kubeboot.operations.up.summary import Disruption
from kubeboot.pki import addresses

_REMOVED = "would be removed from the cluster"
_DEMOTED = "would leave etcd and the control plane, be reset, and join again in its new role"


def report(clients: Clients, departure: Departure) -> tuple[HostFinished, list[StepFinished]]:
    """Emit and return the outcome of a machine's removal, and its steps under the machine's own name."""
    name, emit = departure.name, clients.run.runner.emit
    steps = unknown.attempt(lambda: [*_leave(clients, departure), *_afterwards(clients, departure)])
    if isinstance(steps, unknown.Unknown):
        error = steps.error
        step = StepFinished("remove/checks", name, f"Remove {name}", "blocked", 0.0, 0.0, error.message)
        steps = [dataclasses.replace(step, reason=error.reason, hint=error.hint)]
    steps = [dataclasses.replace(step, host=name) for step in steps]
    result = report_steps(name, steps, emit)
    message = _DEMOTED if departure.new_role else _REMOVED
    if departure.reached is None:
        message = f"{_REMOVED}, but not reset: {departure.absence}"
    result = dataclasses.replace(result, message=message)
    if blocked := next((step for step in steps if step.state == "blocked"), None):
        message = "`kubeboot up` would refuse to remove this machine"
        result = dataclasses.replace(
            result, state="failed", message=message, hint=blocked.hint, reason=blocked.reason
        )
    emit(result)
    return result, steps


def disruptions(departure: Departure) -> Iterator[Disruption]:
    """Yield the removal or demotion, which includes all its steps, and the drain."""
    if departure.new_role:
        yield Disruption(
            "demote", departure.name, description="reset this control plane, and join it in its new role"
        )
    else:
        reset = ", and delete its keys and its cluster data" if departure.reached else ""
        yield Disruption("remove", departure.name, description=f"remove it from the cluster{reset}")
    if departure.reached and departure.role in NODE_ROLES:
        yield Disruption("drain", departure.name, description="drain the Node")


def drained(cluster: Cluster, departures: Iterable[Departure]) -> dict[str, str]:
    """Return the machines that wait for health checks, each with its Node, or "" if it has none."""
    nodes = {
        each.name: unknown.attempt(lambda: each.find_node(cluster).name) if each.role in NODE_ROLES else ""  # noqa: B023
        for each in departures
        if each.reached
    }
    return {name: node for name, node in nodes.items() if isinstance(node, str)}


def _leave(clients: Clients, departure: Departure) -> Iterator[StepFinished]:
    run, checked = clients.run, clients.release(departure, None)
    dead = [d.name for d in clients.departures if d.role == departure.role and not d.is_working]
    for task in leaving.leave_tasks(run, clients.cluster, departure, checked):
        steps = execute.preview_alone(_with_other_departures(task, clients)).steps
        for step in steps:
            if step.reason == "KB_ETCD_QUORUM" and dead and departure.is_working:
                summary = f"after the removal of {', '.join(dead)}"
                yield dataclasses.replace(step, state="later", summary=summary, reason=None, hint=None)
            elif step.step != "remove/endpoint":
                yield step


def _with_other_departures(task: Task, clients: Clients) -> Task:
    """Return the task with a drain that expects no pod to move to a Node that is removed too."""
    reached = (each.reached for each in clients.departures if each.reached)
    names = frozenset(node.name for each in reached if (node := clients.cluster.node_of(each.facts)))
    steps = (dataclasses.replace(s, leaving=names) if isinstance(s, Drain) else s for s in task.plan.steps)
    return dataclasses.replace(task, plan=dataclasses.replace(task.plan, steps=tuple(steps)))


def _afterwards(clients: Clients, departure: Departure) -> Iterator[StepFinished]:
    """Yield the move of the endpoint as the whole run makes it, and the reset as one step."""
    run, name = clients.run, departure.name
    change = functools.partial(StepFinished, host=name, state="drift", seconds=0.0, at=0.0, change="change")
    old, new = (spec.control_plane_endpoint or "" for spec in (clients.cluster.facts.spec, run.factory.spec))
    if old != new and addresses.host_of(old) in departure.addresses:
        title, summary = "Move the cluster's endpoint", f"controlPlaneEndpoint {old} → {new}"
        yield change(
            "remove/endpoint",
            title=title,
            summary=summary,
            impact=Impact.API_GAP.value,
            outage=endpoint_outage(old),
        )
    if departure.reached is not None:
        leaving.read_scope(departure.reached, run.runner.emit)
        summary = f"reset {name}: stop its containers, and delete its keys and its cluster data"
        outage = f"connections through {name} are closed" if departure.role == "load_balancer" else ""
        title = f"Reset {name}"
        yield change(
            "reset", title=title, summary=summary, change="remove", impact=Impact.DELETE.value, outage=outage
        )
