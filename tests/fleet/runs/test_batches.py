"""The order in which workers change."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from kubeboot.actions.options import WorkloadOptions
from kubeboot.actions.workloads.guard import WorkloadGuard
from kubeboot.fleet.options import UpgradeOptions
from kubeboot.fleet.runs.batches import worker_batches
from kubeboot.fleet.runs.disruptions import Disruptions
from kubeboot.fleet.runs.results import MachineResults
from tests.every import every
from tests.fakes.api import FakeApi


@every(("workers", "batches"), [("", []), ("a", ["a"]), ("abcd", ["a", "bcd"])])
def test_the_first_worker_changes_alone(workers: str, batches: list[str]) -> None:
    assert ["".join(batch) for batch in worker_batches(workers)] == batches


@every(("share", "at_once"), [("10%", 1), ("50%", 5), ("3", 3), ("1%", 1)])
def test_max_unavailable_sets_the_worker_batch_size(share: str, at_once: int) -> None:
    fleet: Any = None
    assert UpgradeOptions(fleet, max_unavailable=share).batch_size(10) == at_once


@every(("workers", "sizes"), [(0, []), (1, [1]), (21, [1, 3, 3, 3, 3, 3, 3, 2])])
def test_without_workloads_a_canary_is_followed_by_full_batches(workers: int, sizes: list[int]) -> None:
    tasks: Any = [SimpleNamespace(on=f"w-{number}") for number in range(workers)]
    guard = WorkloadGuard(FakeApi(), "adopt", WorkloadOptions(), lambda event: None)
    batches = Disruptions(guard, MachineResults(lambda event: None), "cp-1").batches(tasks, 3)
    assert [len(batch) for batch in batches] == sizes
