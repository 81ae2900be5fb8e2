"""Machines that are connected once the cluster is known: workers, load balancers, slow control planes.

Each is handled independently, so that a dead or slow one delays no other. New machines come first.
"""

from __future__ import annotations

import contextlib
import dataclasses
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import TypeVar

from kubeboot.cluster.machine import affiliation
from kubeboot.components.cluster import foreign_cluster
from kubeboot.config import endpoint
from kubeboot.engine.events import Emit, Event, StepStarted
from kubeboot.fleet.access import connect
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.access.locks import Locks
from kubeboot.fleet.discovery import discover
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.runs import machine_changes, machine_preflight
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.tasks import Task
from kubeboot.host.ssh.sessions import MAX_CONNECTIONS
from kubeboot.inventory.model import Machine
from kubeboot.kube.clients.cached import ClusterReadCache

T = TypeVar("T")


@dataclasses.dataclass(frozen=True)
class WorkerResults:
    """The work that remains once all machines have been connected."""

    changes: Mapping[str, Task]
    """Existing nodes that differ from the description."""
    new: Mapping[str, Task]
    """New machines that join after others."""
    any_new: bool
    """Whether a machine was new, even if it failed."""


def preparation_task(run: FleetRun, machine: ConnectedMachine) -> Task:
    """Return a machine's preparation while no API server responds. Raise if it is in another cluster.

    A worker of the lead's cluster learns the API server's new address once that server responds.
    """
    if machine.facts.joined:
        foreign_cluster.require_none(machine.view(), machine.name)
        known = affiliation.read_known(run.lead.view())
        if not known.authority:
            raise discover.existing_cluster_error((machine.name,))
        affiliation.require_connectable(machine.view(), machine.name, known)
    return run.factory.prepare(machine)


def prepare(run: FleetRun, locks: Locks) -> dict[str, ConnectedMachine]:
    """Prepare machines for a cluster that is being created, and return those that responded."""

    def prepare_one(machine: ConnectedMachine) -> ConnectedMachine:
        task = preparation_task(run, machine)
        machine_preflight.check_machine(run, task, None)
        with locks.turn(machine):
            machine_preflight.install_packages(run, task)
            run.run_task(task, "preparing", last=False)
        return machine

    return _map_machines(run, prepare_one, NewcomersFirst(()))


def join(
    run: FleetRun, cluster: Cluster, locks: Locks, answers: ClusterReadCache, turns: NewcomersFirst
) -> WorkerResults:
    """Join new machines as soon as they respond, and compare existing ones with the configuration."""
    workers_need_balancer = not endpoint.runs_haproxy(run.factory.spec, "worker")
    new: set[str] = set()

    def join_or_compare(machine: ConnectedMachine) -> Task | None:
        task = run.join_task(machine, cluster)
        if task.is_member:
            return machine_changes.find_change(run, task, answers, cluster)
        new.add(machine.name)
        machine_preflight.check_machine(run, task, cluster)
        if task.is_control_plane or (workers_need_balancer and machine.role == "worker"):
            return task
        with locks.turn(machine):
            machine_preflight.install_packages(run, task)
            runner = dataclasses.replace(run.runner, emit=turns.watch(machine.name, run.runner.emit))
            run.results.add(runner.run(task, "joining"))
        return None

    tasks = _map_machines(run, join_or_compare, turns)
    remaining = {name: task for name, task in tasks.items() if task is not None}
    return WorkerResults(
        {name: task for name, task in remaining.items() if task.is_member},
        {name: task for name, task in remaining.items() if not task.is_member},
        bool(new),
    )


def _map_machines(
    run: FleetRun, work: Callable[[ConnectedMachine], T], turns: NewcomersFirst
) -> dict[str, T]:
    """Connect to each machine when it is its turn, and work on it."""

    def connect_and_work(machine: Machine) -> T:
        with turns.turn(machine.name):
            reached = run.connector.connect(machine)
            turns.note_connected(machine.name)
            with reached.keep_connected():
                return work(reached)

    ordered = sorted(run.pending, key=lambda machine: not turns.is_first(machine.name))
    return run.results.on_each({m.name: m for m in ordered}, connect_and_work, MAX_CONNECTIONS)


# The order: new machines first, existing ones while new Nodes become Ready.

NODE_READY = "node/ready"
"""From this step on, a joining machine only waits, which leaves the CPUs to other machines."""
NEWEST = 2
"""Machines to connect before the cluster is known. More would delay its control planes."""
GRACE = 2.0
"""Seconds within which a new machine must respond, or the others start."""
MAX_WAIT = 30.0
"""Seconds after which the others start in any case: a longer step is a download, or hangs."""


def probably_new(machines: Sequence[Machine]) -> tuple[Machine, ...]:
    """Return the machines that are probably new, since users add them at the end of a list."""
    return tuple(machine for machine in machines if machine.role not in connect.DISCOVERY_ROLES)[-NEWEST:]


def new_machines(cluster: Cluster, machines: Iterable[Machine]) -> tuple[Machine, ...]:
    """Return the machines that have no Node with their name or address. This only decides the order.

    Load balancers never have a Node.
    """
    names = {peer.name for peer in cluster.surroundings.peers}
    addresses = {address for peer in cluster.surroundings.peers for address in peer.addresses}
    nodes = (machine for machine in machines if machine.role != "load_balancer")
    return tuple(m for m in nodes if m.name not in names and m.address not in addresses)


def first_to_connect(cluster: Cluster | None, machines: tuple[Machine, ...]) -> tuple[Machine, ...]:
    """Return the machines to connect to as early as possible: the new ones, or all if none is new."""
    return (new_machines(cluster, machines) if cluster else ()) or machines


class NewcomersFirst:
    """Lets new machines go first. Safe to use from several threads."""

    def __init__(self, first: Iterable[str]) -> None:
        self._first = frozenset(first)
        self._connecting, self._working = set(self._first), set[str]()
        self._changed = threading.Condition()

    def is_first(self, name: str) -> bool:
        """Return whether the machine is new."""
        return name in self._first

    @contextlib.contextmanager
    def turn(self, name: str) -> Iterator[None]:
        """Start at once for a new machine; for others when no new one keeps the workstation busy."""
        if not self.is_first(name):
            self.wait()
        try:
            yield
        finally:
            self._release(name)

    def note_connected(self, name: str) -> None:
        """Record that a machine has responded."""
        with self._changed:
            if name in self._connecting:
                self._connecting.discard(name)
                self._working.add(name)
                self._changed.notify_all()

    def watch(self, name: str, emit: Emit) -> Emit:
        """Forward the machine's events; the others start when it only waits for its Node."""

        def forward(event: Event) -> None:
            if isinstance(event, StepStarted) and event.step == NODE_READY:
                self._release(name)
            emit(event)

        return forward

    def wait(self) -> None:
        """Wait until existing machines may start."""
        with self._changed:
            self._changed.wait_for(lambda: not self._connecting, GRACE)
            self._changed.wait_for(lambda: not self._working, MAX_WAIT)

    def _release(self, name: str) -> None:
        with self._changed:
            self._connecting.discard(name)
            self._working.discard(name)
            self._changed.notify_all()
