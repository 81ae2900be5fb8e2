"""A step that removes a feature's units leaves none of them running, enabled or failed."""

from __future__ import annotations

import dataclasses
import itertools

import pytest

from kubeboot.components.etcd import moved_members
from kubeboot.components.network import firewall, metadata_block, restricted_ports, wireguard
from kubeboot.engine.step import Ok, Step
from kubeboot.engine.values import Values
from kubeboot.host.api import CommandFailed
from kubeboot.steps.units import UNIT_DIRECTORY
from tests.fakes.entries import File
from tests.fakes.host import FakeHost
from tests.fakes.step_views import check, target

pytestmark = pytest.mark.sim

UNITS: dict[type[Step], tuple[str, ...]] = {
    firewall.CloseFirewalls: (
        firewall.UNIT,
        firewall.REOPEN_SERVICE,
        firewall.ADDONS_SERVICE,
        firewall.ADDONS_TIMER,
    ),
    metadata_block.RemoveBlock: (metadata_block.UNIT,),
    moved_members.RemoveTranslation: (moved_members.UNIT,),
    restricted_ports.RemoveRestriction: (restricted_ports.UNIT,),
    wireguard.RemoveWireGuard: (wireguard.UNIT,),
}


def machine(units: tuple[str, ...], state: str) -> FakeHost:
    host = FakeHost("cp-1")
    host.files[firewall.SCRIPT] = File(b"")
    for unit in units:
        host.files[f"{UNIT_DIRECTORY}/{unit}"] = File(b"[Unit]\n")
        host.systemd.units[unit] = dataclasses.replace(host.unit(unit), active=state, enabled=True)
    return host


def converge(step: Step, host: FakeHost) -> bool:
    """Apply the step, and resume it if it was interrupted. Return whether it was."""
    try:
        step.apply(target(host), Values())
    except CommandFailed:
        host.faults.clear()
        if check(step, host) != Ok():
            step.apply(target(host), Values())
        return True
    return False


@pytest.mark.parametrize("kind", UNITS)
@pytest.mark.parametrize("state", ["active", "activating", "failed", "inactive"])
def test_no_unit_remains_after_an_interruption_at_any_point(kind: type[Step], state: str) -> None:
    step = kind(id="remove", title="Remove", on="cp-1")
    for point in itertools.count(1):
        host = machine(UNITS[kind], state)
        host.fail_at(point)
        was_interrupted = converge(step, host)
        assert check(step, host) == Ok()
        for unit in map(host.unit, UNITS[kind]):
            assert host.stat(f"{UNIT_DIRECTORY}/{unit.name}") is None
            assert (unit.active, unit.enabled) == ("inactive", False)
        if not was_interrupted:
            break
    assert point > 1
