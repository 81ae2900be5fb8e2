"""The request of a fleet command, as far as it can be checked without a connection."""

from __future__ import annotations

import dataclasses

from kubeboot.artifacts import sources
from kubeboot.engine.events import Emit, Notice
from kubeboot.fleet.access import connect
from kubeboot.fleet.discovery import (
    owners_etcd,
    topology,
)
from kubeboot.fleet.options import FleetOptions
from kubeboot.fleet.runs import contradictions, hooks
from kubeboot.fleet.runs.hooks import Hooks
from kubeboot.inventory.model import Machine, raise_for_problems


@dataclasses.dataclass(frozen=True)
class Request:
    """The user's request, validated before the first connection.

    `given`: the options as they were given. `options`: the same, completed by the roles in the inventory.
    `machines`: those selected by --limit, and all control planes and etcd machines.
    """

    given: FleetOptions
    options: FleetOptions
    machines: tuple[Machine, ...]
    hooks: Hooks


def check_request(given: FleetOptions, emit: Emit) -> Request:
    """Return the request. Raise ConfigInvalid if the inventory, a bundle or a playbook cannot be used."""
    sources.require_paths(given.spec.artifacts)
    spec, inventory = topology.with_inventory_roles(given.spec, given.inventory), given.inventory
    selected = {machine.name for machine in inventory.select(given.limit)}
    machines = tuple(m for m in inventory.machines if m.name in selected or m.role in connect.DISCOVERY_ROLES)
    problems = (dataclasses.replace(each, path=()) for each in contradictions.find(spec, inventory))
    raise_for_problems(inventory.source, tuple(map(str, problems)))
    playbooks = hooks.load(spec, inventory, emit, skip=given.skip)
    return Request(given, dataclasses.replace(given, spec=spec), machines, playbooks)


def without_user_managed_etcd(request: Request, emit: Emit) -> Request:
    """Leave the inventory's etcd group out of the request, and say so."""
    inventory = request.given.inventory
    names = ", ".join(machine.name for machine in inventory.with_role("etcd"))
    emit(Notice("info", f"etcd on {names} is not managed by kubeboot and is left unchanged"))
    given = dataclasses.replace(request.given, inventory=owners_etcd.without_members(inventory))
    return check_request(given, emit)
