"""The machines that a run stores. An inventory adds and updates entries, but only a removal deletes one."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, Sequence

from kubeboot.fleet.access.discovered import OnProbation
from kubeboot.fleet.discovery import members
from kubeboot.fleet.discovery.members import Member, Members
from kubeboot.host.model import Facts
from kubeboot.inventory.model import Machine


def machines(
    found: Members, listed: Sequence[Machine], facts: Mapping[str, Facts], removals: Mapping[str, bool]
) -> tuple[Machine, ...]:
    """Return the listed machines with their machine IDs, followed by the stored ones that must stay.

    `facts` has the connected machines, and `removals` says whether each removal of this run has succeeded.
    A machine that --from has discovered is not stored, or else the next `up` with a file would remove it.
    """
    stored = {machine.name: machine for machine in found.stored}
    listed = [m for m in listed if not m.is_discovered and (m.name in stored or _is_trusted(m))]
    matched = found.match(listed, facts)
    entries = [
        _identified(found, m, stored.get(m.name), matched.get(m.name), facts[m.name])
        if m.name in facts
        else _unchecked(m, stored.get(m.name), found.of_stored.get(m.name))
        for m in listed
    ]
    names, renamed = {machine.name for machine in listed}, set(matched.values())
    taken = {address for machine in listed for address in members.listed_addresses(machine)}

    def stays(machine: Machine) -> bool:
        if machine.name in removals:
            return not removals[machine.name]
        if member := found.of_stored.get(machine.name):
            return member not in renamed
        return machine.name not in found.removed and taken.isdisjoint(members.listed_addresses(machine))

    return (*entries, *(m for m in found.stored if m.name not in names and stays(m)))


def _is_trusted(machine: Machine) -> bool:
    """Later runs trust a stored machine, so a discovered one is stored only once it has proven its role."""
    return not isinstance(machine, OnProbation) or machine.role in machine.proven.values()


def _identified(
    found: Members, machine: Machine, before: Machine | None, member: Member | None, facts: Facts
) -> Machine:
    """Record the member that the machine is, unless that has merely inherited the entry's address."""
    if member is None or (member.node and member.machine_id != facts.machine_id):
        return _with_identity_of(before, machine)
    was_another = machine.name in found.removed or found.of_stored.get(machine.name, member) != member
    if before and was_another and before.machine_id != facts.machine_id:
        is_unchanged = (before.address, before.access.host) == (machine.address, machine.access.host)
        if is_unchanged and member.name not in (before.member_name, members.node_name(machine)):
            return _with_identity_of(before, machine)
    name = members.node_name(machine) if member.name in member.addresses and not member.node else member.name
    uid = member.node.uid if member.node else ""
    return dataclasses.replace(machine, machine_id=facts.machine_id, member_name=name, node_uid=uid)


def _unchecked(machine: Machine, before: Machine | None, member: Member | None) -> Machine:
    """Return the entry of a machine that was not reached, perhaps because its listed address is outdated."""
    actual = member.addresses if member else ()
    if before and before.address in actual and machine.address not in (None, *actual):
        return before
    return _with_identity_of(before, machine)


def _with_identity_of(before: Machine | None, machine: Machine) -> Machine:
    if before is None:
        return machine
    return dataclasses.replace(
        machine, machine_id=before.machine_id, member_name=before.member_name, node_uid=before.node_uid
    )
