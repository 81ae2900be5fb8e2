"""Maintenance obeys the one rule while applications roll out, scale and fail.

With --chaos, KUBEBOOT_SEQUENCES (1000) consecutive seeds run, starting at KUBEBOOT_SEED (0).
"""

from __future__ import annotations

import collections
import os
import traceback
from collections.abc import Sequence

import pytest

from tests.model import maintenance
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]
QUICK = (0, 4)
"""A removal and a reboot, which begin with the same cluster of four workers."""
MANY = [seed for seed in range(105) if seed not in QUICK]
_PART = 26
FORMER_FAULTS = (113, 137, 159, 167, 183, 467, 540, 555, 597, 610, 625, 967)


@pytest.mark.parametrize(
    "seeds",
    [QUICK, long(FORMER_FAULTS), *(long(MANY[n : n + _PART]) for n in range(0, len(MANY), _PART))],
    ids=lambda seeds: f"{seeds[0]}-{seeds[-1]}",
)
def test_generated_runs_obey_the_rule(seeds: Sequence[int]) -> None:
    counts = sum((maintenance.run(seed).counts for seed in seeds), collections.Counter[str]())
    assert counts["disruption"] > 3 * len(seeds) and counts["succeeded"] > len(seeds) / 2


@pytest.mark.long
def test_another_command_obeys_the_rule_for_what_a_stopped_one_has_taken() -> None:
    runs = [maintenance.run(seed, maintenance.Maintenance.switch_commands) for seed in range(12)]
    assert sum(each.counts["switched"] for each in runs) > 3


@pytest.mark.chaos
def test_many_generated_runs_obey_the_rule() -> None:
    first, count = int(os.environ.get("KUBEBOOT_SEED", 0)), int(os.environ.get("KUBEBOOT_SEQUENCES", 1000))
    counts, failed = collections.Counter[str](), []
    for seed in range(first, first + count):
        try:
            counts += maintenance.run(seed).counts
        except Exception as error:
            failed.append(seed)
            print(f"seed {seed} FAILED\n", *traceback.format_exception(error, limit=-3), flush=True)
    print(dict(counts))
    assert not failed
