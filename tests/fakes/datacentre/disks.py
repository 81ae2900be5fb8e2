"""Copies of a machine's disk, as a hypervisor's snapshots."""

from __future__ import annotations

import copy
from typing import TYPE_CHECKING

from tests.fakes.datacentre.machine import Machine

if TYPE_CHECKING:
    from tests.fakes.datacentre.centre import DataCentre


def save(machine: Machine) -> Machine:
    """Reboot the machine, and return it as it was while it was off."""
    machine.power_off()
    saved = _copy(machine, machine.centre)
    machine.power_on()
    machine.centre.wait()
    return saved


def roll_back(centre: DataCentre, saved: Machine) -> None:
    """Boot a machine from its saved disk. It may have been saved before the data centre was forked."""
    centre[saved.name].power_off()
    centre.wait()
    centre.machines[saved.name] = _copy(saved, centre)
    centre[saved.name].power_on()
    centre.wait()


def _copy(machine: Machine, centre: DataCentre) -> Machine:
    return copy.deepcopy(machine, {id(machine.centre): centre})
