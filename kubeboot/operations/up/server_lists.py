"""The servers that each machine of a fleet connects to: API servers, load balancers and etcd members."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Iterable, Mapping

from kubeboot.base import errors
from kubeboot.cluster.setup import existing_settings
from kubeboot.components.etcd import external_etcd, local_member
from kubeboot.components.kubelet import kubeconfig as kubelet_kubeconfig
from kubeboot.components.load_balancer import haproxy
from kubeboot.config import endpoint
from kubeboot.config.node import Role
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Event, HostStage, Notice
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Ok, View
from kubeboot.engine.values import Values
from kubeboot.fleet.access import connect
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.access.locks import Locks
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.tasks import Task
from kubeboot.inventory.model import Machine
from kubeboot.kube.clients.api import NoApi
from kubeboot.pki import kubeconfig

CLIENT_ROLES: Mapping[Role, tuple[Role, ...]] = {
    "control_plane": ("worker", "load_balancer"),
    "load_balancer": ("worker",),
    "etcd": ("control_plane",),
}
"""The roles that depend on each role that serves other machines."""


def read_clients(run: FleetRun, machines: Iterable[Machine]) -> dict[str, tuple[str, ...]]:
    """Return the hosts that each machine depends on. Machines that cannot be read are left out."""
    reachable = {m.name: m for m in machines if not run.results.is_unreachable(m.name)}
    return connect.map_parallel(reachable, lambda m: _read_used(run.connector.reuse(m), run.factory.spec))[0]


def _read_used(machine: ConnectedMachine, spec: ClusterSpec) -> tuple[str, ...]:
    host = machine.host
    if machine.role == "control_plane":
        etcd = external_etcd.read_manifest(host)
        return tuple(map(local_member.host_of, etcd.endpoints if etcd else ()))
    if endpoint.runs_haproxy(spec, machine.role):
        return tuple(address for address, _ in haproxy.read_api_servers(host))
    data = host.read(kubelet_kubeconfig.PATH)
    try:
        return (local_member.host_of(kubeconfig.decode(data).server),) if data else ()
    except ValueError as error:
        raise errors.ConfigInvalid(f"{kubelet_kubeconfig.PATH}: {error}", reason="KB_KUBECONFIG") from None


def changeable(run: FleetRun) -> tuple[Machine, ...]:
    """Return the machines that the run may change: those that are selected and have not failed."""
    selected = run.options.inventory.select(run.options.limit)
    return tuple(m for m in selected if run.results.failure_reason(m.name) in (None, "drift"))


def update_all(run: FleetRun, locks: Locks, removed: frozenset[str] = frozenset()) -> None:
    """Give every haproxy the control planes that have joined, and drop the `removed` addresses."""
    planes = {m.name: m for m in changeable(run) if m.role == "control_plane"}
    servers = run.results.on_each(planes, lambda machine: _own_server(run.connector.reuse(machine)))
    if removed or len(run.options.inventory.with_role("control_plane")) > 1:
        update(run, locks, changeable(run), tuple(filter(None, servers.values())), removed)


def finish_reloads(run: FleetRun, locks: Locks, names: Collection[str]) -> None:
    """Make haproxy on these machines use the servers in its file, which an interrupted run has written."""
    update(run, locks, (machine for machine in changeable(run) if machine.name in names), servers=())


def update(
    run: FleetRun,
    locks: Locks,
    members: Iterable[Machine],
    servers: tuple[str, ...],
    removed: frozenset[str] = frozenset(),
) -> None:
    """Change haproxy's servers on these members of the cluster, in parallel because nothing restarts."""

    def emit(event: Event) -> None:
        if not isinstance(event, HostStage):  # the machine may have been reported as finished
            run.runner.emit(event)

    def change(machine: Machine) -> None:
        reached, name = run.connector.reuse(machine), machine.name
        step = haproxy.UpdateServers(
            id=haproxy.SERVERS,
            title="Update haproxy's list of API servers",
            on=name,
            servers=servers,
            removed=removed,
            own=_own_server(reached) if machine.role == "control_plane" else None,
        )
        plan = Plan("up", step.title, (step,), {name: machine.role}).without(run.factory.skip)
        if plan.steps and step.check(View(reached.host, NoApi()), Values()) != Ok():
            with locks.turn(reached):
                runner = dataclasses.replace(run.runner, emit=emit)
                run.results.add(runner.run(Task(reached, name, plan, NoApi()), plan.title), last=False)

    machines = {m.name: m for m in members if endpoint.runs_haproxy(run.factory.spec, m.role)}
    _, failed = connect.map_parallel(machines, change)
    run.results.fail(failed)
    for name, error in failed.items():
        emit(Notice("warning", f"haproxy's list of API servers was not updated: {error.message}", name))


def _own_server(machine: ConnectedMachine) -> str | None:
    url = existing_settings.local_api_server(machine.view())
    return url and url.removeprefix("https://")
