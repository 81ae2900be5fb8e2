"""`kubeboot down`: resets all machines of a cluster."""

from __future__ import annotations

import time

from kubeboot import errors
from kubeboot.actions.machine.run_plan import interruptible
from kubeboot.engine.events import Emit, HostFinished
from kubeboot.fleet.access import connect, locks, login
from kubeboot.fleet.access.connect import Connector
from kubeboot.fleet.discovery import discover, machine_state
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.options import FleetOptions, FleetResult
from kubeboot.fleet.runs.execute import TaskRunner
from kubeboot.fleet.runs.results import MachineResults, run_finished, run_started
from kubeboot.fleet.up import hooks, leaving, remove
from kubeboot.inventory.model import Inventory, Machine


def preview_down(options: FleetOptions, emit: Emit, opener: login.OpenHost = login.open_host) -> None:
    """Report what `down` would leave on each machine. Unreadable machines are reported by `down` itself."""
    machines = {machine.name: machine for machine in options.inventory.machines}
    with Connector(emit, opener) as connector:
        connect.map_parallel(machines, lambda machine: leaving.read_scope(connector.connect(machine), emit))


def down(options: FleetOptions, emit: Emit, opener: login.OpenHost = login.open_host) -> FleetResult:
    """Reset all machines in parallel. None leaves the cluster first, because the whole cluster is removed."""
    start = time.monotonic()
    machines = options.inventory.machines
    if options.limit:
        raise errors.UsageProblem(
            "`down` removes the whole cluster",
            hint="to remove some machines, take them out of the inventory",
        )
    playbooks = hooks.load(options.spec, options.inventory, emit, options.timeout_scale, (leaving.HOOK,))
    emit(run_started("down", options, machines))
    results = MachineResults(emit)
    kept: dict[str, tuple[str, ...]] = {}
    with Connector(emit, opener) as connector, interruptible(emit) as stop:
        _require_all_nodes(options.inventory, connector)
        runner = TaskRunner(emit, stop, options.timeout_scale)

        def reset(machine: Machine) -> HostFinished:
            reached = connector.connect(machine)
            with locks.locked(reached, "down"):
                scope = leaving.read_scope(reached, emit)
                if scope.kept:
                    kept[machine.name] = scope.kept
                return runner.run(leaving.reset_task(reached, playbooks, scope), "resetting")

        finished, failed = connect.map_parallel({machine.name: machine for machine in machines}, reset)
        results.fail(failed)
        for result in finished.values():
            results.add(result)
    total = FleetResult(
        results.in_order(machine.name for machine in machines), time.monotonic() - start, kept
    )
    emit(run_finished(total, interrupted=stop.is_set()))
    return total


def _require_all_nodes(inventory: Inventory, connector: Connector) -> None:
    """Raise ConfigInvalid if the inventory lacks Ready Nodes, which would be left without a cluster.

    A cluster that does not respond cannot be checked.
    """
    connected = connector.connect_all(inventory.with_role("control_plane"))
    machines = {machine.name: machine for machine in connected.machines}
    states, _ = connect.map_parallel(machines, machine_state.read_control_plane)
    try:
        discover.require_own(states.values())
        cluster = discover.first_ready_api(list(states.values()))
        missing = _missing_nodes(cluster, inventory, connector) if cluster else ()
    except errors.Unreachable:
        return
    if missing:
        raise errors.ConfigInvalid(
            f"the inventory lacks machines of this cluster: {', '.join(missing)}; nothing was changed",
            hint="add them to the inventory; to remove only some machines, take those out of the inventory "
            "and run `kubeboot up`",
            reason="KB_FLEET_PART",
        )


def _missing_nodes(cluster: Cluster, inventory: Inventory, connector: Connector) -> tuple[str, ...]:
    """Return the Ready Nodes that belong to none of the inventory's machines."""
    peers = {peer.name: peer for peer in cluster.surroundings.peers}
    nodes = (Machine(p.name, frozenset(), address=next(iter(p.addresses), None)) for p in peers.values())
    unknown = [peers[node.name] for node in remove.not_in_inventory(cluster, nodes, inventory)]
    if not unknown:
        return ()
    present = [
        cluster.node_of(machine.facts) for machine in connector.connect_all(inventory.machines).machines
    ]
    return tuple(peer.name for peer in unknown if peer not in present and remove.is_ready(cluster, peer))
