"""Finds and names the members that a command leaves out."""

from __future__ import annotations

import contextlib
from collections.abc import Container, Mapping, Sequence
from concurrent.futures import Future

from kubeboot.base import errors, unknown
from kubeboot.base.quoting import arg
from kubeboot.base.unknown import Unknown
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit, Notice
from kubeboot.fleet.access import admin_api
from kubeboot.fleet.access.connect import Connector, map_parallel
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import members
from kubeboot.fleet.discovery.members import Member, Members
from kubeboot.host.model import Facts
from kubeboot.inventory.model import Inventory, Machine
from kubeboot.kube.objects import cluster, member_names
from kubeboot.kube.objects.names import shortened


def read_doubtful(found: Members, machines: Sequence[Machine], connector: Connector) -> dict[str, Facts]:
    """Return the facts of the machines whose name and address do not show which member they are."""
    if not found.without(machines, {}):
        return {}
    doubtful = (machine for machine in machines if len(found.candidates(machine)) != 1)
    readings = {m.name: connector.connect_and_read(m, lambda reached: reached.facts) for m in doubtful}
    return map_parallel(readings, Future.result)[0]


def find(
    found: Members, machines: Sequence[Machine], facts: Mapping[str, Facts], given: ClusterSpec
) -> tuple[Member, ...]:
    """Return the members that are not among the machines. Whoever sets `etcd.external` manages that etcd."""
    is_external = given.etcd.external is not None
    missing = found.without(machines, facts)
    return tuple(each for each in missing if not (is_external and each.is_presumed and each.role == "etcd"))


def read(reached: Sequence[ConnectedMachine], inventory: Inventory, given: ClusterSpec) -> tuple[Member, ...]:
    """Return the members that the inventory lacks. Raise if no API server is ready."""
    plane, api = admin_api.choose([machine for machine in reached if machine.role == "control_plane"])
    with contextlib.closing(api):
        if problem := api.readiness_problem():
            raise errors.Unreachable(problem)
        found = members.read(api, cluster.cluster_spec(api), plane.view())
    return find(found, inventory.machines, {each.name: each.facts for each in reached}, given)


def find_unlisted(
    connector: Connector, inventory: Inventory, examined: Container[str], given: ClusterSpec
) -> tuple[Member, ...] | Unknown:
    """Return the members that the inventory lacks, as an `examined` control plane lists them."""
    reached = [connector.reuse(machine) for machine in inventory.machines if machine.name in examined]
    return unknown.attempt(lambda: read(reached, inventory, given))


def report(missing: Sequence[Member], inventory: Inventory, emit: Emit) -> None:
    """Name the members that the inventory lacks."""
    if not missing:
        return
    names = members.describe(missing)
    if all(machine.access.local for machine in inventory.machines):
        emit(Notice("info", f"this run works only on this machine, and leaves out {names}"))
    else:
        message = f"these members are not in the inventory, and are left out: {names}"
        emit(Notice("warning", f"{message}; {remedy(missing)}"))


def report_limit(inventory: Inventory, limit: Sequence[str], emit: Emit) -> None:
    """Name the machines that --limit excludes."""
    selected = {machine.name for machine in inventory.select(limit)}
    if others := [machine.name for machine in inventory.machines if machine.name not in selected]:
        names = shortened(others, members.SHOWN)
        emit(Notice("info", f"these machines are not selected, and are left out: {names}"))


def remedy(missing: Sequence[Member]) -> str:
    """Return how to include or remove these members."""
    commands = dict.fromkeys(_removal(each, is_named=len(missing) == 1) for each in missing)
    fronts = "".join(
        f"; if {each.name} only forwards to listed ones, run "
        f"`sudo kubeboot node remove {arg(_exact_name(each))} --force`"
        for each in missing
        if each.is_presumed and each.role == "load_balancer" and each.addresses
    )
    return f"list them in the inventory; if one no longer exists, run {' or '.join(commands)}{fronts}"


def _removal(member: Member, *, is_named: bool) -> str:
    """Return the command that removes the member, or one of its kind."""
    placeholder = Member("NAME", member.role, ("ADDRESS",))
    name = _exact_name(member if is_named else placeholder)
    if member.role == "etcd":
        return f"`sudo kubeboot etcd remove {arg(name)}` on another etcd machine"
    return f"`sudo kubeboot node remove {arg(name)}` on a control plane"


def _exact_name(member: Member) -> str:
    return member_names.of_member(member.role, member.name, next(iter(member.addresses), member.name))
