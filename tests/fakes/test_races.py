"""The race detector reports exactly the steps that could overlap, whichever order they ran in."""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable
from typing import Any, ClassVar

import pytest

from kubeboot.engine import scheduler
from kubeboot.engine.failpoints import API_WRITES
from kubeboot.engine.journal import Journal
from kubeboot.engine.step import CLUSTER, Check, Drift, Semaphore, Step, Target, View
from kubeboot.engine.values import Values
from tests.fakes import races
from tests.fakes.api import FakeApi
from tests.fakes.engine_steps import Put, plan
from tests.fakes.host import FakeHost

NODE = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n"}}
ACTIONS: dict[str, Callable[[Target], object]] = {
    "write": lambda target: target.host.write("/etc/d/f", b""),
    "write beside": lambda target: target.host.write("/etc/dd", b""),
    "read": lambda target: target.host.read("/etc/d/f"),
    "remove": lambda target: target.host.remove("/etc/d/f"),
    "remove tree": lambda target: target.host.remove_tree("/etc/d"),
    "mkdir": lambda target: target.host.mkdir("/etc/d"),
    "restart": lambda target: target.host.restart("kubelet"),
    "stop": lambda target: target.host.stop("kubelet.service"),
    "show": lambda target: target.host.unit("kubelet"),
    "apply": lambda target: target.api.apply(NODE),
    "patch": lambda target: target.api.patch_merge("v1", "Node", "n", {}),
    "get": lambda target: target.api.get("v1", "Node", "n"),
    "delete": lambda target: target.api.delete("v1", "Node", "n"),
}


class Does(Step):
    action: str
    converges: ClassVar[bool] = False

    def check(self, view: View, values: Values) -> Check:
        return Drift(self.action)

    def apply(self, target: Target, values: Values) -> None:
        ACTIONS[self.action](target)


def does(name: str, action: str, on: str = "cp-1", **fields: Any) -> Step:
    return Does(id=name, title="", on=on, action=action, **fields)


@pytest.fixture(autouse=True)
def _one_step_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scheduler, "MAX_RUNNING", 1)


def run(*steps: Step) -> None:
    api, hosts = FakeApi(NODE), {}
    for host in map(FakeHost, ("cp-1", "cp-2")):
        host.write("/etc/systemd/system/kubelet.service", b"")
        hosts[host.name] = scheduler.HostContext(Target(host, api), Journal(host))
    scheduler.run(plan(*steps), hosts | {CLUSTER: hosts["cp-1"]}, lambda event: None).raise_for_failure()


def resources_in_conflict(*steps: Step) -> set[str]:
    run(*steps)
    return {each.partition(":")[0] for each in races.take_conflicts()}


@pytest.mark.parametrize(
    ("one", "other", "resources"),
    [
        *(("write", other, {"/etc/d/f"}) for other in ("write", "read", "remove", "remove tree")),
        *(("stop", other, {"kubelet.service"}) for other in ("restart", "show")),
        *(("apply", other, {"Node n"}) for other in ("apply", "patch", "get", "delete")),
        *((same, same, set()) for same in ("read", "mkdir", "remove", "stop", "delete")),
        ("remove tree", "mkdir", {"/etc/d"}),
        ("remove tree", "write beside", set()),
    ],
)
def test_what_conflicts_in_either_order(one: str, other: str, resources: set[str]) -> None:
    assert resources_in_conflict(does("a", one), does("b", other)) == resources
    assert resources_in_conflict(does("a", other), does("b", one)) == resources


def test_a_step_that_finds_its_work_done_by_another_is_reported() -> None:
    assert resources_in_conflict(*(Put(id=name, title="", on="cp-1", path="/f") for name in "ab")) == {"/f"}


@pytest.mark.parametrize(
    ("action", "on", "semaphore", "conflicts"),
    [
        ("write", "cp-1", Semaphore("host", "s"), False),
        ("write", "cp-1", Semaphore("host", "s", capacity=2), True),
        ("write", "cp-2", Semaphore("host", "s"), False),
        ("write", CLUSTER, Semaphore("host", "s"), True),
        ("apply", "cp-2", Semaphore("host", "s"), True),
        ("apply", "cp-2", Semaphore("cluster", "s"), False),
    ],
)
def test_only_a_semaphore_that_excludes_the_other_step_counts(
    action: str, on: str, semaphore: Semaphore, conflicts: bool
) -> None:
    held = frozenset({semaphore})
    found = resources_in_conflict(does("a", action, semaphores=held), does("b", action, on, semaphores=held))
    assert bool(found) == conflicts


@pytest.mark.parametrize("seed", range(10))
def test_a_pair_is_reported_if_the_graph_allows_both_of_its_orders(seed: int) -> None:
    draw, names = random.Random(seed), "abcde"  # noqa: S311 - no secret
    edges = draw.sample(list(itertools.combinations(names, 2)), 5)
    steps = []
    for name in names:
        earlier = {draw.choice(("after", "requires")): frozenset(a for a, b in edges if b == name)}
        steps.append(does(name, "write", cost=draw.random(), **earlier))
    run(*steps)
    orders = (set(itertools.combinations(order, 2)) for order in itertools.permutations(names))
    swapped = {(a, b) for order in orders if order.issuperset(edges) for b, a in order if a < b}
    assert races.take_conflicts() == [
        f"/etc/d/f: cp-1:{a} changes it, and cp-1:{b} changes it" for a, b in sorted(swapped)
    ]


@pytest.mark.xfail(raises=pytest.fail.Exception, strict=True, reason="the detector must fail this test")
def test_a_conflict_fails_a_test_that_does_not_ask_for_it() -> None:
    run(does("a", "write"), does("b", "write"))


def test_every_write_to_the_api_is_recorded() -> None:
    assert races.API_USES.keys() >= API_WRITES
