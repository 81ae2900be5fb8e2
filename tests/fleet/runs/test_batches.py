"""The order in which workers change."""

from __future__ import annotations

from typing import Any

from kubeboot.fleet.adopt import kubelet_restarts
from kubeboot.fleet.options import UpgradeOptions
from kubeboot.fleet.runs.batches import worker_batches
from tests.every import every


@every(
    ("workers", "size", "batches"),
    [("", None, []), ("a", None, ["a"]), ("abcd", None, ["a", "bcd"]), ("abcdef", 2, ["a", "bc", "de", "f"])],
)
def test_the_first_worker_changes_alone(workers: str, size: int | None, batches: list[str]) -> None:
    assert ["".join(batch) for batch in worker_batches(workers, size)] == batches


@every(("share", "at_once"), [("10%", 1), ("50%", 5), ("3", 3), ("1%", 1)])
def test_max_unavailable_sets_the_worker_batch_size(share: str, at_once: int) -> None:
    fleet: Any = None
    assert UpgradeOptions(fleet, max_unavailable=share).batch_size(10) == at_once


@every(("workers", "sizes"), [(0, []), (1, [1]), (3, [1, 1, 1]), (21, [1, 3, 3, 3, 3, 3, 3, 2])])
def test_an_adoption_changes_one_worker_and_then_a_tenth_at_a_time(workers: int, sizes: list[int]) -> None:
    tasks: Any = range(workers)
    assert [len(batch) for batch in kubelet_restarts.in_batches(tasks)] == sizes
