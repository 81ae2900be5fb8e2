"""Planning for many simulated machines over SSH: all are checked, few at a time, dead ones are reported."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeboot.base import timeouts
from kubeboot.config.loader import Sources, load
from kubeboot.engine.events import Event, StepFinished
from kubeboot.engine.step import CLUSTER
from kubeboot.fleet.access import connect
from kubeboot.fleet.options import FleetOptions
from kubeboot.fleet.runs.delivery import ArtifactSources
from kubeboot.host.ssh.sessions import Pool
from kubeboot.inventory import model
from kubeboot.operations.up import plan
from tests.fakes import ports, swarm
from tests.fakes.source import FakeSource

pytestmark = [pytest.mark.sim, pytest.mark.slow]

SIZE, ROOM = 20, 5
DEAD = frozenset({7, 13, 20})


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[swarm.Swarm]:
    """Dead machines refuse connections at once, so no timeout can mistake a busy machine for a dead one."""
    folder = tmp_path_factory.mktemp("swarm")
    with swarm.running(folder, latest=0.1, processes=1) as made, ports.kept() as nobody:
        yield dataclasses.replace(made, dead=nobody)


def wanted(path: Path) -> FleetOptions:
    spec = load(Sources(files=[str(path)])).spec
    # preflight would examine the computer that runs the tests, once for each machine
    return FleetOptions(spec, model.from_cluster_file(spec, str(path)), skip=frozenset({"preflight"}))


def test_all_reachable_machines_are_planned_with_a_limited_number_of_connections(
    machines: swarm.Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connect, "Pool", functools.partial(Pool, ROOM))
    monkeypatch.setattr(ArtifactSources, "source", lambda self, arch: FakeSource())
    events: list[Event] = []
    with timeouts.scaled_by(6):
        result = plan.plan(wanted(machines.cluster(SIZE, DEAD)), events.append)
    states = {host.host: host.state for host in result.hosts}
    wrong = [host for host in result.hosts if host.state == "unreachable" and int(host.host[2:]) not in DEAD]
    assert wrong == []
    assert states == {f"m-{n}": "unreachable" if n in DEAD else "drift" for n in range(1, SIZE + 1)}
    assert 1 < machines.count.most.value <= ROOM
    steps = [event for event in events if isinstance(event, StepFinished)]
    assert not [step for step in steps if step.state == "blocked"]
    assert {step.host for step in steps} - {CLUSTER} == states.keys() - {f"m-{n}" for n in DEAD}
