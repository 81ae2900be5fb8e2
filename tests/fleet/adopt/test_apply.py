"""The order in which an adoption changes machines, what stops it, and its rollback."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import Any

import pytest

from kubeboot import errors
from kubeboot.config import existing_cluster
from kubeboot.config.spec import Argument, ClusterSpec, Component, LoadBalancer
from kubeboot.engine.plan import Plan
from kubeboot.fleet.adopt import apply, begin, checks, kubelet_restarts, rollback, stages
from kubeboot.fleet.adopt.rollback import MachineJournal
from kubeboot.fleet.discovery import discover
from kubeboot.fleet.options import FleetOptions, FleetResult
from kubeboot.fleet.runs import health
from kubeboot.fleet.up import apply as up_apply
from kubeboot.kube.records.adoption_record import Adoption
from kubeboot.kube.records.upgrade_record import Upgrade
from tests.fakes.fleet import PLANES, World

pytestmark = pytest.mark.sim

NAMES = (*PLANES, "w-1", "w-2", "w-3")
BEGUN = Adoption("alice@ws1", "2026-12-22T00:00:00+00:00")


class _Plans:
    """Returns an empty plan for every part, so only the stage name shows which part runs."""

    PHASE = "adopt"

    def __getattr__(self, name: str) -> Callable[..., Any]:
        return lambda *_, **__: Plan("adopt", name, ())


@pytest.fixture
def fleet(world: World, monkeypatch: pytest.MonkeyPatch) -> World:
    """Return a kubeadm cluster in which no machine has been adopted yet."""
    world.members |= {*NAMES}
    for module in (stages, rollback, kubelet_restarts):
        monkeypatch.setattr(module, "plans", _Plans())
    monkeypatch.setattr(stages, "AdoptedMachine", lambda *_: _Plans())
    monkeypatch.setattr(stages.ClusterAdoption, "_first_steps", lambda *_: ())
    monkeypatch.setattr(kubelet_restarts.KubeletRestarts, "_find_stopped", lambda run: [])
    monkeypatch.setattr(stages.local_member, "find_member", lambda view: None)
    monkeypatch.setattr(stages.kubelet_verification, "decide", lambda spec, *_: spec)
    monkeypatch.setattr(discover, "refresh", lambda cluster: cluster)
    monkeypatch.setattr(begin, "_keep_differences", lambda run, found: found)
    monkeypatch.setattr(begin, "_read_owners", lambda machine: (True, False))
    monkeypatch.setattr(begin.kubelets, "read", lambda *_: begin.KubeletChange())
    monkeypatch.setattr(begin.kubelets, "read_runtime_endpoint", lambda *_: "")
    monkeypatch.setattr(begin.settings, "read_shared_kubelet", lambda *_: {})
    monkeypatch.setattr(begin.kept_settings, "keep_common_flags", lambda run: None)
    monkeypatch.setattr(checks.report, "compare", lambda *_: checks.report.Comparison())
    monkeypatch.setattr(checks, "find_problems", lambda *_: ())
    monkeypatch.setattr(health, "_read_api_server", lambda machine, *, adopting: _Running(machine))
    monkeypatch.setattr(rollback, "_read_journal", lambda task: MachineJournal(exists=True))
    return world


@dataclasses.dataclass(frozen=True)
class _Running:
    machine: Any
    is_stopped: bool = False
    exists: bool = True


def be(
    monkeypatch: pytest.MonkeyPatch,
    world: World,
    adoption: Adoption | None,
    upgrade: Upgrade | None = None,
    **facts: Any,
) -> None:
    """Make the cluster report this adoption record."""
    seen = world.answering

    def answering(states: Any, *_: object) -> Any:
        cluster = seen(states)
        changed = dataclasses.replace(
            cluster.facts, changes=tuple(filter(None, (adoption, upgrade))), **facts
        )
        return dataclasses.replace(cluster, facts=changed)

    monkeypatch.setattr("kubeboot.fleet.discovery.discover.first_ready_api", answering)


def run(world: World, command: Callable[..., FleetResult], **fields: Any) -> FleetResult:
    asked: FleetOptions = world.options(NAMES, ())
    asked = dataclasses.replace(asked, spec=existing_cluster.merge(asked.spec, ClusterSpec(**fields)))
    return command(asked, world.told.append, world._open)


def test_workers_come_first_and_static_pods_last(fleet: World, monkeypatch: pytest.MonkeyPatch) -> None:
    be(monkeypatch, fleet, Adoption())
    result = run(fleet, apply.adopt)
    assert list(dict.fromkeys(stage for _, stage in fleet.worked)) == [
        "preparing", "recording", "granting permissions", "approving certificates", "replacing the kubelet",
        "updating the cluster's objects", "replacing the API server", "replacing etcd", "finishing",
    ]  # fmt: skip
    kubelets = [name for name, stage in fleet.worked if stage == "replacing the kubelet"]
    assert kubelets == ["w-1", "w-2", "w-3", *PLANES]
    assert [name for name, stage in fleet.worked if stage == "replacing etcd"] == ["cp-1", "cp-2", "cp-3"]
    assert set(fleet.states(result).values()) == {"changed"}


def test_a_failure_stops_the_adoption_before_the_next_machine(
    fleet: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    be(monkeypatch, fleet, Adoption())
    work = fleet.work

    def fail(shift: Any, task: Any, stage: str) -> Any:
        fleet.failing = {"w-1"} if stage == "replacing the kubelet" else set()
        return work(shift, task, stage)

    monkeypatch.setattr("kubeboot.fleet.runs.execute.TaskRunner.run", fail)
    states = fleet.states(run(fleet, apply.adopt))
    assert states.pop("w-1") == "failed" and set(states.values()) == {"skipped"}
    assert [name for name, stage in fleet.worked if stage == "replacing the kubelet"] == ["w-1"]


def test_the_haproxy_port_is_fixed_once_the_adoption_has_started(
    fleet: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    other = LoadBalancer(port=9443)
    be(monkeypatch, fleet, Adoption())
    assert set(fleet.states(run(fleet, apply.adopt, load_balancer=other)).values()) == {"changed"}
    be(monkeypatch, fleet, BEGUN)
    with pytest.raises(errors.ConfigInvalid, match=r"loadBalancer\.port of an existing cluster"):
        run(fleet, apply.adopt, load_balancer=other)


def test_an_adopted_cluster_is_not_adopted_again(fleet: World, monkeypatch: pytest.MonkeyPatch) -> None:
    be(monkeypatch, fleet, dataclasses.replace(BEGUN, finished=True))
    monkeypatch.setattr(begin, "_read_owners", lambda machine: (False, False))
    assert set(fleet.states(run(fleet, apply.adopt)).values()) == {"ok"}
    assert fleet.worked == []


def test_a_machine_that_kubeadm_joins_later_is_checked_and_adopted(
    fleet: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    be(monkeypatch, fleet, dataclasses.replace(BEGUN, finished=True))
    monkeypatch.setattr(begin, "_read_owners", lambda machine: (machine.name == "w-3", False))
    checked: list[frozenset[str]] = []
    monkeypatch.setattr(checks, "find_problems", lambda run, found, _: checked.append(found.foreign) or ())
    run(fleet, apply.adopt)
    assert checked == [{"w-3"}] and ("w-3", "replacing the kubelet") in fleet.worked


def test_a_resumed_adoption_uses_the_recorded_flags(fleet: World, monkeypatch: pytest.MonkeyPatch) -> None:
    decided, found = Argument(name="v", value="2"), Argument(name="profiling", value="false")
    recorded = ClusterSpec(scheduler=Component(extra_args=(decided, found)))
    be(monkeypatch, fleet, BEGUN, spec=recorded)
    used: list[ClusterSpec] = []
    monkeypatch.setattr(stages, "AdoptedMachine", lambda plan, node, spec, *_: used.append(spec) or _Plans())
    run(fleet, apply.adopt, scheduler=Component(extra_args=(decided,)))
    assert {spec.scheduler.extra_args for spec in used} == {(decided, found)}


@pytest.mark.parametrize(
    ("workers", "sizes"), [(0, []), (1, [1]), (3, [1, 1, 1]), (21, [1, 3, 3, 3, 3, 3, 3, 2])]
)
def test_one_worker_is_changed_first_and_then_a_tenth_at_a_time(workers: int, sizes: list[int]) -> None:
    tasks: Any = range(workers)
    assert [len(batch) for batch in kubelet_restarts.in_batches(tasks)] == sizes


def test_a_cluster_created_by_kubeboot_is_not_adopted(fleet: World, monkeypatch: pytest.MonkeyPatch) -> None:
    be(monkeypatch, fleet, None)
    with pytest.raises(errors.ConfigInvalid, match="created by kubeboot") as told:
        run(fleet, apply.adopt)
    assert (told.value.reason, fleet.worked) == ("KB_ADOPTION", [])


def test_up_names_the_command_that_resumes_the_adoption(
    fleet: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    be(monkeypatch, fleet, BEGUN)
    with pytest.raises(errors.Occupied, match=r"alice@ws1 started .* is still in progress") as told:
        run(fleet, up_apply.up)
    assert "`kubeboot adopt`" in str(told.value.hint) and fleet.worked == []


def test_the_machine_with_the_record_is_rolled_back_last(
    fleet: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    be(monkeypatch, fleet, dataclasses.replace(BEGUN, finished=True))
    run(fleet, rollback.undo)
    returned = [name for name, stage in fleet.worked if stage == "rolling back to kubeadm"]
    assert returned == ["w-1", "w-2", "w-3", "cp-3", "cp-2", "cp-1"]


@pytest.mark.parametrize(
    ("adoption", "upgrade", "why"),
    [
        (Adoption(), None, "has not been adopted"),
        (None, None, "created by kubeboot"),
        (
            dataclasses.replace(BEGUN, finished=True),
            Upgrade("v1.36.8", "v1.37.3"),
            "no longer possible after",
        ),
    ],
)
def test_an_impossible_rollback_is_refused_without_changes(
    fleet: World,
    monkeypatch: pytest.MonkeyPatch,
    adoption: Adoption | None,
    upgrade: Upgrade | None,
    why: str,
) -> None:
    monkeypatch.setattr(rollback, "_read_journal", lambda task: MachineJournal())
    be(monkeypatch, fleet, adoption, upgrade=upgrade and dataclasses.replace(upgrade, finished=True))
    with pytest.raises(errors.ConfigInvalid, match=why):
        run(fleet, rollback.undo)
    assert fleet.worked == []


def test_machines_that_were_only_prepared_are_rolled_back(
    fleet: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    be(monkeypatch, fleet, Adoption())
    monkeypatch.setattr(rollback, "_read_journal", lambda task: MachineJournal(exists=task.name == "w-2"))
    run(fleet, rollback.undo)
    assert [name for name, stage in fleet.worked if stage.startswith(("rolling", "recording"))] == ["w-2"]


def test_a_machine_joined_by_kubeboot_prevents_the_rollback(
    fleet: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    be(monkeypatch, fleet, dataclasses.replace(BEGUN, finished=True))
    monkeypatch.setattr(rollback, "_read_journal", lambda task: MachineJournal(True, (), task.name != "w-2"))
    with pytest.raises(errors.ConfigInvalid, match="cannot be rolled back to kubeadm: w-2"):
        run(fleet, rollback.undo)
    assert fleet.worked == []


@pytest.mark.parametrize(
    ("command", "stage"),
    [(apply.adopt, "replacing the kubelet"), (rollback.undo, "rolling back to kubeadm")],
)
def test_a_kubelet_that_was_left_stopped_is_handled_before_any_health_check(
    fleet: World, monkeypatch: pytest.MonkeyPatch, command: Callable[..., FleetResult], stage: str
) -> None:
    be(monkeypatch, fleet, BEGUN)
    monkeypatch.setattr(kubelet_restarts.KubeletRestarts, "_find_stopped", lambda run: [run._tasks["cp-2"]])
    monkeypatch.setattr(
        health, "wait_until_healthy", lambda *_: None if ("cp-2", stage) in fleet.worked else "not Ready"
    )
    assert "skipped" not in fleet.states(run(fleet, command)).values()
