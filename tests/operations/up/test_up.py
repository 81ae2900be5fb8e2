"""The order in which `up` processes a fleet, on fake machines that only record their work."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import Any

import pytest

from kubeboot.base import errors
from kubeboot.config.spec import Artifacts, ClusterSpec
from kubeboot.engine.events import StepFinished
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import departed, discover, machine_state
from kubeboot.fleet.options import FleetResult
from kubeboot.fleet.runs import moves
from kubeboot.fleet.runs.tasks import Task, TaskFactory
from kubeboot.inventory.model import Machine
from kubeboot.kube.clients.api import ApiAccessDenied
from kubeboot.operations.up import apply, plan
from tests.fakes.api import FakeApi
from tests.fakes.fleet import PLANES, VOTERS, WORKERS, World, done

pytestmark = pytest.mark.sim

Verb = Callable[..., FleetResult]


@pytest.mark.parametrize("verb", [apply.up, plan.plan])
def test_a_missing_bundle_is_reported_before_any_connection(world: World, verb: Verb) -> None:
    wanted = world.options(("cp-1", "w-1"), ())
    lacking = ClusterSpec(artifacts=Artifacts(bundle="/nonexistent/k.bundle"))
    with pytest.raises(errors.ConfigInvalid, match=r"bundle /nonexistent/k\.bundle does not exist"):
        verb(dataclasses.replace(wanted, spec=lacking), world.told.append, _nobody)
    assert not world.told


def _nobody(machine: Machine) -> Any:
    raise AssertionError(f"{machine.name} was reached")


def test_other_machines_are_prepared_during_cluster_creation_and_join_afterwards(world: World) -> None:
    world.members.clear()
    result = world.up("cp-1", "cp-2", "w-1")
    stages = {name: [s for n, s in world.worked if n == name] for name in ("cp-1", "cp-2", "w-1")}
    assert stages == {"cp-1": ["creating the cluster"], "cp-2": ["preparing", "joining"],
                      "w-1": ["preparing", "joining"]}  # fmt: skip
    assert world.states(result) == dict.fromkeys(("cp-1", "cp-2", "w-1"), "changed")
    assert world.worked[-1] == ("kept", "finishing")


def test_no_machine_joins_if_cluster_creation_fails(world: World) -> None:
    world.members.clear()
    world.failing.add("cp-1")
    result = world.up("cp-1", "cp-2", "w-1")
    assert world.states(result) == {"cp-1": "failed", "cp-2": "skipped", "w-1": "skipped"}
    assert not any(stage == "joining" for _, stage in world.worked)


def test_the_api_server_is_not_queried_if_init_has_not_finished(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.members.clear()
    world.failing.add("cp-1")
    world.reasons["cp-1"] = "KB_TIMEOUT"
    monkeypatch.setattr(
        machine_state,
        "read_control_plane",
        lambda *_: pytest.fail("it may say that an administrator has no rights"),
    )
    result = world.up("cp-1", "w-1")
    assert world.states(result) == {"cp-1": "failed", "w-1": "skipped"}


@pytest.mark.parametrize("status", [401, 403])
def test_only_a_missing_configuration_counts_as_an_unfinished_creation(status: int) -> None:
    api = FakeApi()
    assert discover._read_facts(api, b"") is None
    api.get = lambda *_: _raise(ApiAccessDenied("no", status=status))  # type: ignore[method-assign]
    with pytest.raises(ApiAccessDenied):
        discover._read_facts(api, b"")


def _raise(error: Exception) -> Any:
    raise error


def test_new_machines_have_joined_before_any_other_is_changed(world: World) -> None:
    world.members |= {*PLANES, "w-1"}
    world.dirty |= {"cp-1", "w-1"}
    world.up(*PLANES, "w-1", "w-2")
    assert done(world) == ["w-2", "cp-1", "w-1"]


def test_workers_that_need_a_new_balancer_join_after_it(world: World) -> None:
    world.members |= {"cp-1"}
    world.up("cp-1", "w-1", "lb-1")
    assert done(world) == ["lb-1", "w-1"]


def test_another_runs_lock_on_the_primary_control_plane_blocks_the_whole_run(world: World) -> None:
    world.members |= {"cp-1"}
    world.occupied.add("cp-1")
    with pytest.raises(errors.Occupied):
        world.up("cp-1", "w-1")
    assert world.worked == []


@pytest.mark.parametrize("limit", [(), ("cp-1",)])
@pytest.mark.parametrize(
    ("serving", "reason", "hint"),
    [
        ({"w-1"}, "KB_MEMBER", "list w-1 among the control planes again"),
        (set(), "KB_NO_CONTROL_PLANE", "list that cluster's control planes with their role"),
    ],
)
def test_no_second_cluster_is_created_if_the_control_plane_is_misgrouped_or_missing(
    world: World, limit: tuple[str, ...], serving: set[str], reason: str, hint: str
) -> None:
    world.members.clear()
    world.elsewhere.add("w-1")
    world.serving = serving
    with pytest.raises(errors.KubebootError) as raised:
        world.up("cp-1", "w-1", "w-2", limit=limit)
    assert (raised.value.reason, world.worked, world.locked) == (reason, [], [])
    assert hint in (raised.value.hint or "")
    with pytest.raises(errors.KubebootError, match="w-1"):
        world.plan("cp-1", "w-1", "w-2")


def test_a_run_with_nothing_to_do_locks_and_changes_nothing(world: World) -> None:
    world.members |= {*PLANES, *WORKERS}
    result = world.up(*PLANES, *WORKERS)
    assert result.clean and world.worked == [] and world.locked == []


def test_new_machines_join_and_no_other_is_touched(world: World) -> None:
    world.members |= {*PLANES, "w-1"}
    world.up(*PLANES, "w-1", "w-2")
    assert done(world) == ["w-2"] and world.locked == ["cp-1", "w-2"]


def test_a_rollout_changes_the_primary_then_control_planes_then_one_worker_then_the_rest(
    world: World,
) -> None:
    world.members |= {*PLANES, *WORKERS}
    world.dirty |= {*PLANES, *WORKERS}
    world.lead = "cp-2"
    world.up(*PLANES, *WORKERS)
    assert done(world)[:4] == ["cp-2", "cp-1", "cp-3", "w-1"] and set(done(world)[4:]) == {"w-2", "w-3"}


def test_all_machines_have_new_images_before_the_primary_applies_the_daemon_sets(world: World) -> None:
    for machines in (world.members, world.dirty, world.without_images):
        machines |= {*PLANES, *WORKERS}
    world.up(*PLANES, *WORKERS)
    before = world.worked[: world.worked.index(("cp-1", "changing"))]
    assert before[:2] == [("cp-2", "preparing"), ("cp-3", "preparing")]
    assert sorted(before[2:]) == [(name, "preparing") for name in WORKERS]


def test_no_machine_changes_if_one_cannot_import_the_new_images(world: World) -> None:
    for machines in (world.members, world.dirty, world.without_images):
        machines |= {"cp-1", "w-1", "w-2"}
    world.failing.add("w-2")
    assert world.states(world.up("cp-1", "w-1", "w-2"))["cp-1"] == "skipped"
    assert {stage for name, stage in world.worked if name != "kept"} == {"preparing"}


def test_a_failure_stops_the_rollout(world: World) -> None:
    world.members |= {*PLANES, *WORKERS}
    world.dirty |= {*PLANES, *WORKERS}
    world.failing.add("cp-2")
    result = world.up(*PLANES, *WORKERS)
    assert done(world) == ["cp-1", "cp-2"]
    skipped = dict.fromkeys(("cp-3", *WORKERS), "skipped")
    assert world.states(result) == {"cp-1": "changed", "cp-2": "failed", **skipped}


def test_a_failed_worker_does_not_hide_the_results_of_the_others_in_its_batch(world: World) -> None:
    world.members |= {"cp-1", *WORKERS}
    world.dirty |= {*WORKERS}
    world.failing.add("w-3")
    states = world.states(world.up("cp-1", *WORKERS))
    assert states == {"cp-1": "ok", "w-1": "changed", "w-2": "changed", "w-3": "failed"}


def test_no_control_plane_is_changed_while_the_cluster_is_unhealthy(world: World) -> None:
    world.members |= {*PLANES}
    world.dirty |= {*PLANES}
    world.unhealthy = "Node cp-3 is not Ready"
    result = world.up(*PLANES)
    assert done(world) == [] and set(world.states(result).values()) == {"skipped"}
    assert "Node cp-3 is not Ready" in result.hosts[0].message


def test_a_machine_locked_by_another_run_fails_and_the_others_continue(world: World) -> None:
    world.members |= {"cp-1"}
    world.occupied.add("w-1")
    result = world.up("cp-1", "w-1", "w-2")
    assert world.states(result) == {"cp-1": "ok", "w-1": "failed", "w-2": "changed"}


def test_a_limit_leaves_the_others_alone(world: World) -> None:
    world.members |= {"cp-1"}
    result = world.up("cp-1", "w-1", "w-2", limit=("w-2",))
    assert done(world) == ["w-2"] and "w-1" not in world.states(result)


def test_plan_reports_drift_and_changes_nothing(world: World) -> None:
    world.members |= {*PLANES, "w-1"}
    world.dirty.add("cp-2")
    world.dead.add("cp-3")
    result = world.plan(*PLANES, "w-1")
    wanted = {"cp-1": "ok", "cp-2": "drift", "cp-3": "unreachable", "w-1": "ok"}
    assert world.states(result) == wanted and world.worked == [] and not result.clean


def test_the_plan_for_a_new_cluster_covers_machines_of_all_roles(world: World) -> None:
    world.members.clear()
    world.dirty |= {"cp-1", "e-1"}
    result = world.plan("cp-1", *VOTERS, "lb-1", "w-1")
    assert set(world.states(result).values()) == {"drift"} and world.worked == []
    joins = {e.host: e.title for e in world.told if isinstance(e, StepFinished) and e.step == "join"}
    assert joins == {"e-2": "Join as an etcd member", "e-3": "Join as an etcd member",
                     "lb-1": "Join as a load balancer", "w-1": "Join as a worker"}  # fmt: skip


def test_a_failed_hook_on_the_first_control_plane_fails_only_that_machine(world: World) -> None:
    world.members.clear()
    world.failing.add("cp-1")
    world.reasons["cp-1"] = "KB_HOOK"
    result = world.up("cp-1", "w-1")
    assert world.states(result) == {"cp-1": "failed", "w-1": "changed"}


def test_plan_refuses_an_address_that_an_existing_node_has(world: World) -> None:
    world.members |= {"cp-1"}
    taken = f"10.0.0.{sum(b'w-9') % 250}"
    world.addresses, world.living = {"cp-1": "192.0.2.11", "w-1": taken}, ("192.0.2.11",)
    result = world.plan("cp-1", "w-1", "w-9")
    (failed,) = result.failed
    assert (failed.host, failed.reason) == ("w-9", "KB_PREFLIGHT")
    assert "DuplicateAddress" in (failed.hint or "")


@pytest.mark.parametrize("verb", ["plan", "up"])
def test_a_clone_of_a_machine_is_refused_by_plan_and_by_up(
    world: World, verb: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(task: Task, *_: object) -> None:
        raise errors.Occupied(f"{task.name} is a copy", hint="reset it", reason="KB_NODE_NAME_TAKEN")

    def join(factory: TaskFactory, who: ConnectedMachine, cluster: object) -> Task:
        return dataclasses.replace(
            world.task(who), former_addresses=("192.0.2.21",) if who.name == "w-1" else ()
        )

    world.members |= {"cp-1", "w-1"}
    monkeypatch.setattr(TaskFactory, "join", join)
    monkeypatch.setattr(moves, "require_original", refuse)
    (failed,) = getattr(world, verb)("cp-1", "w-1").failed
    assert (failed.host, failed.message, failed.reason) == ("w-1", "w-1 is a copy", "KB_NODE_NAME_TAKEN")


def test_plan_allows_reusing_the_address_of_a_machine_that_is_being_removed(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.members |= {"cp-1"}
    taken = f"10.0.0.{sum(b'w-9') % 250}"
    world.addresses, world.living = {"cp-1": "192.0.2.11", "w-1": taken}, ("192.0.2.11",)
    left = Machine("w-1", frozenset({"worker"}), address=taken)
    monkeypatch.setattr(departed, "find_removed", lambda *_: (left,))
    assert world.states(world.plan("cp-1", "w-9"))["w-9"] != "failed"


@pytest.mark.parametrize("command", [apply.up, plan.plan])
def test_a_new_cluster_cannot_use_a_version_that_is_supported_only_for_adoption(
    world: World, command: Callable[..., FleetResult]
) -> None:
    asked = world.options(PLANES, ())
    spec = asked.spec.model_copy(update={"kubernetes_version": "v1.33.13"})
    with pytest.raises(errors.ConfigInvalid, match="cannot create a new cluster with") as raised:
        command(dataclasses.replace(asked, spec=spec), world.told.append, world._open)
    assert (raised.value.reason, world.worked) == ("KB_VERSION", [])
