"""Compares lists of machines without contacting them. Clusters often use the same machine names."""

from __future__ import annotations

from collections.abc import Collection

from kubeboot.inventory.model import Inventory, Machine


def lists(inventory: Inventory, hostname: str, addresses: Collection[str]) -> bool:
    """Return whether the inventory has the local machine. A name counts only without an address."""
    name = hostname.lower()
    return any(
        machine.access.local
        or (machine.address or machine.access.host) in addresses
        or (not machine.address and _login(machine)[0].partition(".")[0] == name.partition(".")[0])
        for machine in inventory.machines
    )


def differences(one: Inventory, other: Inventory) -> list[str]:
    """Return the names of the machines that only one of the inventories has."""
    names = []
    for own, compared in ((one, other), (other, one)):
        known = {key for machine in compared.machines for key in _keys(machine)}
        names += [machine.name for machine in own.machines if known.isdisjoint(_keys(machine))]
    return list(dict.fromkeys(names))


def share_control_plane(one: Inventory, other: Inventory) -> bool:
    """Return whether both reach a control plane in the same way, including any jump host."""
    first, second = (
        {(_login(machine), machine.access.options) for machine in each.with_role("control_plane")}
        for each in (one, other)
    )
    return not first.isdisjoint(second)


def control_plane_hosts(inventory: Inventory) -> frozenset[str]:
    """Return the address of each control plane, or else its SSH host."""
    return frozenset(each.address or _login(each)[0] for each in inventory.with_role("control_plane"))


def _login(machine: Machine) -> tuple[str, int]:
    return (machine.access.host or machine.name).lower(), machine.access.port or 22


def _keys(machine: Machine) -> set[tuple[str, int]]:
    return {_login(machine), *([(machine.address, 22)] if machine.address else ())}
