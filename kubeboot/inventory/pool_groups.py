"""The groups in which hooks see pools. A playbook may copy secrets, so a claim puts no machine into one."""

from __future__ import annotations

from collections.abc import Iterable

from kubeboot.config import pools
from kubeboot.inventory.kubespray_groups import Groups
from kubeboot.inventory.model import Inventory, Machine


def additions(inventory: Inventory, machines: Iterable[Machine]) -> Groups:
    """Return the hosts to add to Ansible's groups.

    A named pool joins the group with its name, as for --limit. Ansible prefers `_` to `-`, so it also gets
    that spelling. That one and the roles' pools never change a group that exists.
    """
    members: dict[str, dict[str, None]] = {}
    for machine in machines:
        for pool in (pools.names(machine.role, machine.placement)[1], *machine.placement.listed):
            members.setdefault(pool, {})[machine.name] = None
    taken = {*inventory.groups, *inventory.without_role, *(each.name for each in inventory.machines)}
    spelled = {name: hosts for pool, hosts in members.items() for name in (pool, pool.replace("-", "_"))}
    found = {name: hosts for name, hosts in spelled.items() if name not in taken}
    found |= {pool: hosts for pool, hosts in members.items() if pool not in pools.IMPLICIT}
    return {name: tuple(hosts) for name, hosts in found.items()}
