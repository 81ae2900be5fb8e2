"""The order in which workers change."""

from __future__ import annotations

import random
from types import SimpleNamespace
from typing import Any

from kubeboot.cluster.options import WorkloadOptions
from kubeboot.cluster.workloads.guard import WorkloadGuard
from kubeboot.config.spec import Placement, Pool
from kubeboot.fleet.options import UpgradeOptions
from kubeboot.fleet.runs import pool_limits
from kubeboot.fleet.runs.batches import split_canaries
from kubeboot.fleet.runs.disruptions import Disruptions
from kubeboot.fleet.runs.results import MachineResults
from kubeboot.inventory.model import Machine
from tests.every import every
from tests.fakes.api import FakeApi


@every(
    ("workers", "canaries"),
    [([], []), (["", "", ""], [""]), (["a", "a", "", "b", "ab"], ["a", "", "b"]), (["ab", "a", "b"], ["ab"])],
)
def test_the_first_worker_of_each_pool_is_a_canary(workers: list[str], canaries: list[str]) -> None:
    assert split_canaries(workers, lambda pools: ("all", "worker", *pools))[0] == canaries


@every(("share", "at_once"), [("10%", 1), ("50%", 5), ("3", 3), ("1%", 1)])
def test_max_unavailable_sets_the_worker_batch_size(share: str, at_once: int) -> None:
    fleet: Any = None
    assert UpgradeOptions(fleet, max_unavailable=share).batch_size(10) == at_once


@every(("workers", "sizes"), [(0, []), (1, [1]), (21, [1, 3, 3, 3, 3, 3, 3, 2])])
def test_without_workloads_a_canary_is_followed_by_full_batches(workers: int, sizes: list[int]) -> None:
    tasks: Any = [SimpleNamespace(on=f"w-{number}", name=f"w-{number}") for number in range(workers)]
    guard = WorkloadGuard(FakeApi(), "adopt", WorkloadOptions(), lambda event: None)
    batches = Disruptions(guard, MachineResults(lambda event: None), "cp-1").batches(tasks, 3)
    assert [len(batch) for batch in batches] == sizes


def batches_of(
    members: dict[str, str], limits: dict[str, int], size: int, *, is_flag: bool
) -> list[list[str]]:
    tasks: Any = [SimpleNamespace(on=name, name=name) for name in members]
    guard = WorkloadGuard(FakeApi(), "os", WorkloadOptions(waits=False), lambda event: None)
    pools = pool_limits.PoolLimits(limits, lambda name: [*members[name]], replaces_default=not is_flag)
    found = Disruptions(guard, MachineResults(lambda event: None), "cp-1", pools).batches(tasks, size)
    return [[task.name for task in batch] for batch in found]


@every("seed", range(200))
def test_no_batch_exceeds_a_pool_or_the_command(seed: int) -> None:
    dice = random.Random(seed)  # noqa: S311
    members = {f"w-{n}": "".join(dice.sample("abcd", dice.randint(0, 3))) for n in range(dice.randint(1, 30))}
    limits, size, is_flag = {pool: dice.randint(1, 6) for pool in "abc"}, dice.randint(1, 8), seed % 2 == 0
    found = batches_of(members, limits, size, is_flag=is_flag)
    assert sorted(name for batch in found for name in batch) == sorted(members)
    tried: set[str] = set()
    for batch in found:
        assert all(sum(pool in members[name] for name in batch) <= limits[pool] for pool in limits)
        have_limits = all(set(members[name]) & limits.keys() for name in batch)
        assert len(batch) <= size or (have_limits and not is_flag)
        assert len(batch) == 1 or tried == set("".join(members.values()))
        tried.update(*(members[name] for name in batch))


@every(("is_flag", "sizes"), [(False, [1, 4, 2]), (True, [1, 2, 2, 2])])
def test_a_larger_limit_replaces_the_default_but_not_the_flag(is_flag: bool, sizes: list[int]) -> None:
    found = batches_of({f"w-{number}": "a" for number in range(7)}, {"a": 4}, 2, is_flag=is_flag)
    assert [len(batch) for batch in found] == sizes


@every(("listed", "claiming", "limit"), [(1, 0, 1), (5, 0, 2), (2, 6, 1), (0, 6, 3)])
def test_claims_do_not_raise_the_limit_of_listed_machines(listed: int, claiming: int, limit: int) -> None:
    placements = (
        listed * [Placement(True, ("a",))] + claiming * [Placement(claimed=("a",))] + 4 * [Placement()]
    )
    machines = [Machine("w", frozenset({"worker"}), placement=each) for each in placements]
    assert pool_limits.count({"a": Pool(max_unavailable="50%")}, machines) == {"a": limit}
