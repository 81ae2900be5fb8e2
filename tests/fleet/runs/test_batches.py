"""The order in which workers change."""

from __future__ import annotations

from kubeboot.fleet.runs.batches import worker_batches
from tests.every import every


@every(
    ("workers", "size", "batches"),
    [("", None, []), ("a", None, ["a"]), ("abcd", None, ["a", "bcd"]), ("abcdef", 2, ["a", "bc", "de", "f"])],
)
def test_the_first_worker_changes_alone(workers: str, size: int | None, batches: list[str]) -> None:
    assert ["".join(batch) for batch in worker_batches(workers, size)] == batches
