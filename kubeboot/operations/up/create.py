"""The phases in which `up` creates a cluster; `operations/up/apply.py` has their order."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from types import TracebackType
from typing import Self

from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.access.locks import Locks
from kubeboot.fleet.discovery import discover, machine_state
from kubeboot.fleet.runs import etcd as fleet_etcd
from kubeboot.fleet.runs import hooks, machine_preflight, stored_inventory, workers
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.tasks import Task
from kubeboot.host import model


class FirstMachineFailed(Exception):
    """There is no cluster that other machines could join."""


class NewCluster:
    """A cluster that starts on one machine: the first control plane, or the first dedicated etcd machine.

    If that fails, the remaining machines are reported as skipped.
    """

    def __init__(self, run: FleetRun, locks: Locks) -> None:
        self._run, self._locks = run, locks
        self._control_plane = run.lead
        self._first = run.etcd.first if run.etcd else run.lead
        self._machines = {m.name: m for m in (self._first, self._control_plane, *run.selected.values())}
        self._stage = "starting the cluster" if run.lead.facts.joined else "creating the cluster"
        self._tasks: dict[str, Task] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        if not isinstance(error, FirstMachineFailed):
            return False
        self._run.results.skip((*self._machines, *(m.name for m in self._run.pending)), str(error))
        return True

    def run_preflight(self) -> None:
        """Check all connected machines before any of them is changed."""
        run, etcd = self._run, self._run.etcd
        if etcd is not None:
            run.factory = run.factory.with_etcd_members(
                etcd, run.factory.spec, () if etcd.invitation else self._etcd_addresses()
            )
        self._tasks = run.results.on_each(self._machines, self._first_task)
        machine_preflight.run_preflight(run, self._tasks, None)
        self._require_first_machines()

    def _require_first_machines(self) -> None:
        for machine in (self._first, self._control_plane):
            if not self._run.results.is_good(machine.name):
                raise FirstMachineFailed(f"the cluster cannot be created: {machine.name} failed")

    def lock_machines(self) -> None:
        """Lock the machines. Raise Occupied if another run has locked the first control plane."""
        self._run.results.fail(
            self._locks.lock_all(self._run.results.without_failed(self._machines).values())
        )

    def install_packages(self) -> None:
        """Install what preflight has found missing, and check those machines again."""
        if self._run.installs_packages:
            machine_preflight.install_all_packages(self._run, self._tasks)
            self._require_first_machines()

    @contextlib.contextmanager
    def preparing_workers(self) -> Iterator[None]:
        """While the block runs, connect to the other machines and install what needs no cluster."""
        with ThreadPoolExecutor(1) as background:
            prepared = background.submit(workers.prepare, self._run, self._locks)
            yield
            self._machines |= prepared.result()

    def create_first_machine(self) -> None:
        """Create the first control plane or etcd member; prepare all other connected machines."""
        first = self._first.name
        stage = "creating etcd" if self._run.etcd else self._stage
        tasks = self._run.results.without_failed(self._tasks)
        self._run.run_tasks(tasks, lambda task: stage if task.name == first else "preparing", last=(first,))

    def join_etcd_machines(self) -> None:
        """Join the other dedicated etcd machines."""
        run = self._run
        if run.etcd is None:
            return
        etcd = fleet_etcd.discover(run.options.inventory, run.discovered)
        if etcd is None or etcd.invitation is None:
            raise FirstMachineFailed(f"etcd does not respond on {self._first.name}")
        members = {name: machine for name, machine in run.selected.items() if machine.role == "etcd"}
        others = {
            name: m for name, m in run.results.without_failed(members).items() if name != etcd.first.name
        }
        run.run_tasks(
            run.results.on_each(others, lambda machine: run.factory.set_up_etcd(machine, etcd)),
            lambda task: "joining etcd",
        )
        run.etcd = fleet_etcd.discover(run.options.inventory, run.discovered) or etcd

    def create_control_plane(self) -> None:
        """Create the first control plane, if dedicated etcd machines had to be set up before it."""
        run, etcd = self._run, self._run.etcd
        if etcd is None:
            return
        run.factory = run.factory.with_etcd_members(etcd, run.factory.spec)
        first = {self._control_plane.name: self._control_plane}
        tasks = run.results.on_each(
            first, lambda machine: run.factory.create_cluster(machine, etcd.client_files)
        )
        run.run_tasks(tasks, lambda task: self._stage)

    def join_machines(self) -> None:
        """Join all other machines; a playbook that failed on the first control plane does not prevent it."""
        run, first = self._run, self._control_plane.name
        if run.results.failure_reason(first) in (None, hooks.HookFailed.reason):
            run.cluster = discover.first_ready_api([machine_state.read_control_plane(self._control_plane)])
        cluster = run.cluster
        if cluster is None:
            raise FirstMachineFailed(f"{first} did not become a control plane")
        if run.moved:
            cluster = run.cluster = cluster.with_moved(run.moved)
        machines = {n: m for n, m in self._machines.items() if n != first and m.role != "etcd"}
        run.join_all(run.join_tasks(machines, cluster))

    def save_inventory(self) -> None:
        """Store the inventory in the cluster, for later runs and other workstations."""
        if self._run.cluster is not None:
            stored_inventory.save_inventory(self._run, self._run.cluster)

    def _first_task(self, machine: ConnectedMachine) -> Task:
        """Return a machine's task before the cluster exists. A running etcd can already be joined."""
        factory, etcd = self._run.factory, self._run.etcd
        is_first = machine.name == self._first.name
        if etcd is None:
            return factory.create_cluster(machine) if is_first else factory.prepare(machine)
        if machine.role == "etcd" and (is_first or etcd.invitation):
            return factory.set_up_etcd(machine, etcd)
        can_reach_etcd = etcd.invitation is not None and machine.name == self._control_plane.name
        return dataclasses.replace(
            factory.prepare(machine), shared_files=etcd.client_files, etcd_is_later=not can_reach_etcd
        )

    def _etcd_addresses(self) -> list[str]:
        """Return the addresses where etcd will run, so preflight does not expect it on control planes."""
        return [
            m.entry.address or next(iter(model.machine_addresses(m.facts)), m.name)
            for m in self._run.discovered.machines
            if m.role == "etcd"
        ]
