"""The administrator's API client through SSH to a control plane. The workstation needs no kubeconfig."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Sequence

from kubeboot.base import errors
from kubeboot.base.paths import ADMIN_CONF
from kubeboot.base.unknown import Unknown
from kubeboot.cluster.machine import affiliation
from kubeboot.cluster.setup import existing_settings
from kubeboot.components.cluster import drill_machine, identity
from kubeboot.fleet.access import connect
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.inventory.model import Inventory
from kubeboot.kube.clients import client, kubeconfig, readiness
from kubeboot.kube.clients.client import Client


@contextlib.contextmanager
def connected(
    inventory: Inventory, connector: connect.Connector, while_waiting: Callable[[], object] = lambda: None
) -> Iterator[tuple[ConnectedMachine, Client]]:
    """Yield a control plane of the inventory, and a client for its own API server."""
    planes = inventory.with_role("control_plane")
    connector.connect_early(planes)  # a failed login is then not repeated
    reached = connector.connect_all(planes)
    if reached.failures and not any(each.host.stat(ADMIN_CONF) for each in reached.machines):
        raise next(iter(reached.failures.values()))
    machine, api = choose(reached.machines, while_waiting)
    with machine.keep_connected(), contextlib.closing(api):
        yield machine, api


def choose(
    machines: Sequence[ConnectedMachine], while_waiting: Callable[[], object] = lambda: None
) -> tuple[ConnectedMachine, Client]:
    """Return the first control plane whose API server is ready, or else the first one."""
    for machine in machines:
        drill_machine.require_none(machine.host, machine.name)
    members = [machine for machine in machines if machine.host.stat(ADMIN_CONF)]
    if not members:
        raise errors.Unreachable(
            f"there is no {ADMIN_CONF} on {', '.join(machine.name for machine in machines)}",
            hint="specify one of the control planes; if all were lost, use `kubeboot restore FILE`",
            reason="KB_NO_CONTROL_PLANE",
        )
    require_one_cluster(members)
    apis: dict[Client, ConnectedMachine] = {}

    def connect_in_turn() -> Iterator[Client]:
        for machine in members:
            apis[api := _own_api(machine)] = machine
            yield api

    def is_in_vain() -> bool:
        while_waiting()
        return False

    ready = readiness.first_ready(connect_in_turn(), is_in_vain)
    if isinstance(ready, Unknown) and not apis:
        raise ready.error
    chosen = next(iter(apis)) if isinstance(ready, Unknown) else ready
    for other in apis.keys() - {chosen}:
        other.close()
    return apis[chosen], chosen


def find_outage(machines: Sequence[ConnectedMachine]) -> str:
    """Return why none of these control planes has a ready API server; empty if one has, or none can ask."""
    with contextlib.ExitStack() as stack:
        members = (machine for machine in machines if machine.host.stat(ADMIN_CONF))
        apis = [stack.enter_context(contextlib.closing(_own_api(machine))) for machine in members]
        ready = readiness.first_ready(apis)
    return ready.why if apis and isinstance(ready, Unknown) else ""


def require_one_cluster(machines: Sequence[ConnectedMachine]) -> None:
    """Raise Occupied if the machines have different cluster IDs."""
    by_cluster = {found: machine.name for machine in machines if (found := identity.read(machine.host))}
    if len(by_cluster) > 1:
        raise errors.Occupied(
            f"{' and '.join(by_cluster.values())} belong to different clusters; nothing was changed",
            hint="list only the machines of one cluster",
            reason=affiliation.OTHER_CLUSTER,
        )


def _own_api(machine: ConnectedMachine) -> Client:
    host = machine.host
    server = existing_settings.local_api_server(host)
    with kubeconfig.errors_with_path(f"{machine.name}: {ADMIN_CONF}"):
        return client.from_kubeconfig(host.read(ADMIN_CONF) or b"", host.dial, host.read, server)
