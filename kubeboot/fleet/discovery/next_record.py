"""The machines that a run stores. An inventory adds and updates entries, but only a removal deletes one."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, Sequence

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
    listed = [machine for machine in listed if not machine.is_discovered]
    stored, matched = {machine.name: machine for machine in found.stored}, found.match(listed, facts)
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
    return dataclasses.replace(machine, machine_id=facts.machine_id, member_name=name)


def _unchecked(machine: Machine, before: Machine | None, member: Member | None) -> Machine:
    """Return the entry of a machine that was not reached, perhaps because its listed address is outdated."""
    actual = member.addresses if member else ()
    if before and before.address in actual and machine.address not in (None, *actual):
        return before
    return _with_identity_of(before, machine)


def _with_identity_of(before: Machine | None, machine: Machine) -> Machine:
    if before is None:
        return machine
    return dataclasses.replace(machine, machine_id=before.machine_id, member_name=before.member_name)
