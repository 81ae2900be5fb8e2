"""New machines are handled before the existing ones."""

from __future__ import annotations

import dataclasses
import threading

import pytest

from kubeboot.engine.events import Event, StepStarted
from kubeboot.fleet.runs import workers
from kubeboot.inventory.model import Machine, Role
from kubeboot.kube.objects import cluster
from kubeboot.preflight.model import ClusterToJoin

PEERS = (
    cluster.NodeInfo("cp-1", addresses=("10.0.0.1",)),
    cluster.NodeInfo("other-name", addresses=("10.0.0.2",)),
    cluster.NodeInfo("w-3"),
)


@dataclasses.dataclass(frozen=True)
class Cluster:
    surroundings: ClusterToJoin


CLUSTER = Cluster(ClusterToJoin(PEERS))


def machine(name: str, address: str | None = None, role: Role = "worker") -> Machine:
    return Machine(name, frozenset({role}), address=address)


def names(machines: tuple[Machine, ...]) -> list[str]:
    return [each.name for each in machines]


def test_a_machine_is_new_if_no_node_matches_it_and_it_is_not_a_load_balancer() -> None:
    machines = (
        machine("w-2", "10.0.0.2"),
        machine("w-3"),
        machine("lb-1", role="load_balancer"),
        machine("w-4"),
    )
    assert names(workers.new_machines(CLUSTER, machines)) == ["w-4"]  # type: ignore[arg-type]
    assert names(workers.first_to_connect(CLUSTER, machines)) == ["w-4"]  # type: ignore[arg-type]
    assert workers.first_to_connect(CLUSTER, machines[:3]) == machines[:3]  # type: ignore[arg-type]
    assert workers.first_to_connect(None, machines) == machines


def test_the_last_machines_that_are_not_control_planes_are_assumed_to_be_new() -> None:
    machines = (*map(machine, ("w-1", "w-2", "w-3")), machine("cp-1", role="control_plane"))
    assert names(workers.probably_new(machines)) == ["w-2", "w-3"]
    assert names(workers.probably_new(machines[3:])) == []


def test_existing_machines_wait_only_for_new_ones_that_are_connected_and_working(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(workers, "GRACE", 0.01)
    whose = workers.NewcomersFirst(["w-4", "dead"])
    told: list[Event] = []
    looked = threading.Event()

    def look() -> None:
        with whose.turn("w-1"):
            looked.set()

    with whose.turn("w-4"):
        whose.note_connected("w-4")
        thread = threading.Thread(target=look)
        thread.start()
        hear = whose.watch("w-4", told.append)
        hear(StepStarted("node/registered", "w-4", ""))
        assert not looked.wait(0.05)
        hear(StepStarted(workers.NODE_READY, "w-4", ""))
        assert looked.wait(60)
    thread.join()
    assert len(told) == 2
