"""The machines of a new cluster are compared before any change, to detect clones and clock skew."""

from __future__ import annotations

import dataclasses
from typing import Any

import pytest

from kubeboot.base import errors
from kubeboot.config.node import NodeSettings
from kubeboot.engine.events import Notice
from kubeboot.engine.plan import Plan
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.runs import new_machines, tasks
from kubeboot.fleet.runs.tasks import Task
from kubeboot.host.model import Facts
from kubeboot.inventory.model import Machine
from kubeboot.kube.clients.api import NoApi
from kubeboot.preflight.model import ClusterToJoin
from tests.fakes.fleet import World, done, noted
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim

NAMES = ("cp-1", "cp-2", "w-1", "w-2")


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> World:
    return noted(monkeypatch)


def task(name: str, address: str = "", machine_id: str = "", ahead: float = 0.0) -> Task:
    machine, host = Machine(name, frozenset({"worker"})), FakeHost(name)
    who = ConnectedMachine(machine, host, Facts(name, machine_id=machine_id or name), ahead)  # type: ignore[arg-type]
    return Task(who, name, Plan("join", "", ()), NoApi(), node=NodeSettings(name, address or name, "worker"))


@pytest.mark.parametrize("clone", ["cp-2", "w-1"])
def test_a_clone_of_a_control_plane_is_not_touched_and_the_others_become_a_cluster(
    world: World, clone: str
) -> None:
    world.clones = {clone: "cp-1"}
    result = world.up(*NAMES)
    assert world.states(result) == {name: "failed" if name == clone else "changed" for name in NAMES}
    assert clone not in done(world)
    failed = next(host for host in result.hosts if host.host == clone)
    assert failed.reason == "KB_PREFLIGHT" and "DuplicateMachineID" in (failed.hint or "")
    told = [event.message for event in world.told if isinstance(event, Notice) and event.host == clone]
    assert any(line.startswith("DuplicateMachineID: ") and "rm -f /etc/machine-id" in line for line in told)


def test_only_one_of_two_cloned_workers_becomes_a_node(world: World) -> None:
    world.clones = {"w-2": "w-1"}
    states = world.states(world.up(*NAMES))
    assert sorted((states["w-1"], states["w-2"])) == ["changed", "failed"]


@pytest.mark.parametrize("late", ["cp-2", "w-1"])
def test_clock_skew_against_the_first_machine_is_reported_before_any_change(world: World, late: str) -> None:
    world.clocks = {late: -3600.0}
    assert world.states(world.up(*NAMES)) == {n: "failed" if n == late else "changed" for n in NAMES}
    assert late not in done(world)


def test_a_workstation_clock_that_is_an_hour_behind_does_not_fail_the_machines(world: World) -> None:
    world.clocks = dict.fromkeys(NAMES, 3600.0)
    assert set(world.states(world.up(*NAMES)).values()) == {"changed"}


@pytest.mark.parametrize("ahead", [-3600.0, 2 * 86400.0])
def test_nothing_changes_if_the_workstation_clock_would_yield_invalid_certificates(
    world: World, ahead: float
) -> None:
    """The machines' clocks agree with each other."""
    world.clocks = dict.fromkeys(NAMES, ahead)
    with pytest.raises(errors.PreflightFailed, match=r"this computer's clock shows .* nothing was changed"):
        world.up(*NAMES)
    assert done(world) == []


def test_a_duplicate_address_is_reported_on_the_later_machine() -> None:
    first, second = task("w-1", "10.0.2.15"), task("w-2", "10.0.2.15")
    assert new_machines.check_new_machines(first, (), frozenset()) == ()
    (found,) = new_machines.check_new_machines(second, (first,), frozenset())
    assert (found.name, found.level, found.host) == ("DuplicateAddress", "error", "w-2")
    (ignored,) = new_machines.check_new_machines(second, (first,), frozenset({"DuplicateAddress"}))
    assert ignored.level == "warning"


def test_a_machine_is_compared_only_with_earlier_ones_even_if_added_twice() -> None:
    one, two = task("w-1"), task("w-2")
    known = new_machines.NewMachines()
    assert [known.add(each) for each in (one, two, one, two)] == [(), (one,), (), (one,)]


@dataclasses.dataclass(frozen=True)
class There:
    surroundings: ClusterToJoin


@pytest.mark.parametrize(("here", "ahead"), [(0.0, 0.0), (-100.0, 100.0), (252.0, -252.0)])
def test_clock_skew_against_the_cluster_uses_the_machines_clock_not_the_workstations(
    here: float, ahead: float
) -> None:
    """`here` is the workstation's offset from the cluster; `ahead` is the machine's from the workstation."""
    there: Any = There(ClusterToJoin(clock_skew=here))
    around = tasks._surroundings(task("w-1", ahead=ahead).machine, there)
    assert around is not None and around.clock_skew == 0.0
