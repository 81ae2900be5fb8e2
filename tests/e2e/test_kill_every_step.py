"""Kill `init` and both kinds of `join` at every step, and compare the result of a rerun with a clean run.

The reset of that machine is then killed, repeated, and compared with the machine's original state.
docs/testing.md describes KUBEBOOT_SEED, KUBEBOOT_SLICE and KUBEBOOT_ONLY, which select the cases.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

import pytest

from tests.e2e.support import killing
from tests.e2e.support.harness import (
    Lab,
    Machine,
)
from tests.e2e.support.interruptions import control_plane, first_machine, worker
from tests.e2e.support.killing import Case, Trial

pytestmark = [pytest.mark.cluster, pytest.mark.chaos, pytest.mark.machines(control_planes=4, workers=2)]

Tally = Callable[[int, int], None]
Joining = Callable[[Machine, Machine], Trial]
RANDOM_KILLS = 30


@pytest.fixture(scope="module")
def inits(lab: Lab) -> list[Trial]:
    return killing.side_by_side([partial(first_machine, lab[name]) for name in ("cp-1", "cp-2")])


def everywhere(trials: Sequence[Trial], cases: Sequence[Case], tally: Tally) -> None:
    """Run every selected case, and assert that none fails."""
    mine = killing.mine(cases)
    wrong = killing.failures(trials, mine)
    tally(len(mine) - len(wrong), len(mine))
    assert wrong == []


def test_every_step_of_init(inits: list[Trial], seed: int, tally: Tally) -> None:
    everywhere(inits, killing.at_places(inits[0], seed), tally)


def test_kills_at_random_times(inits: list[Trial], seed: int, tally: Tally) -> None:
    everywhere(inits, killing.at_times(inits[0], seed, RANDOM_KILLS), tally)


@pytest.mark.parametrize(
    ("joining", "pairs"),
    [
        (worker, (("cp-1", "worker-1"), ("cp-2", "worker-2"))),
        (control_plane, (("cp-1", "cp-2"), ("cp-3", "cp-4"))),
    ],
)
def test_every_step_of_a_join(
    lab: Lab, seed: int, tally: Tally, joining: Joining, pairs: Sequence[tuple[str, str]]
) -> None:
    trials = killing.side_by_side([partial(joining, lab[cp], lab[joins]) for cp, joins in pairs])
    everywhere(trials, killing.at_places(trials[0], seed), tally)
    for cp, _ in pairs:
        lab[cp].run(*killing.RESET)
