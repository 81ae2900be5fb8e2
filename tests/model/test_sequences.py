"""Random sequences of commands on two clusters keep the invariants of `invariants.py` and `session.py`.

A sequence depends only on its seed. With --chaos, 500 consecutive seeds run, starting at KUBEBOOT_SEED.
"""

from __future__ import annotations

import collections
import os
import random
import re
from collections.abc import Callable

import hypothesis
import pytest
from hypothesis.stateful import get_state_machine_test

from kubeboot.cli.effects import EFFECTS, Effect
from tests.model.rules import COVERED, Operator
from tests.model.session import OUTCOMES

pytestmark = pytest.mark.sim
SEQUENCES = 500
RULES = 5
"""The length of a sequence. A rule runs up to four commands."""


def run_sequence(seed: int, counts: collections.Counter[tuple[str, str]]) -> list[str]:
    """Run the state machine once, with all its choices taken from the seed, and return what it did.

    Hypothesis's own search begins with trivial examples, and shrinking would take many minutes.
    """
    log: list[str] = []
    settings = hypothesis.settings(
        stateful_step_count=RULES + 1, database=None, verbosity=hypothesis.Verbosity.quiet
    )
    test = get_state_machine_test(lambda: Operator(log, counts), settings=settings, _min_steps=RULES + 1)
    try:
        test.hypothesis.fuzz_one_input(random.Random(seed).randbytes(4096))  # noqa: S311
    except Exception as error:
        repeat = f"KUBEBOOT_SEED={seed} KUBEBOOT_SLICE=1/{SEQUENCES} pytest --chaos -m chaos tests/model"
        error.__notes__ = [*log, f"to repeat it: {repeat}"]
        raise
    return log


def test_every_changing_command_has_a_rule() -> None:
    assert {name for name, effect in EFFECTS.items() if effect is Effect.CLUSTER} == COVERED


def test_a_few_sequences_keep_the_invariants() -> None:
    counts: collections.Counter[tuple[str, str]] = collections.Counter()
    for seed in (169, 180, 248):
        run_sequence(seed, counts)
    assert {outcome for _, outcome in counts} >= {"succeeded", "refused", "interrupted"}


@pytest.mark.long
def test_a_sequence_depends_only_on_its_seed() -> None:
    first, second = (
        re.findall(r"\S+ kubeboot \w+|\w+ after \d+", str(run_sequence(180, collections.Counter())))
        for _ in range(2)
    )
    assert first and first == second


@pytest.mark.chaos
def test_many_sequences_keep_the_invariants(tally: Callable[[int, int], None]) -> None:
    first = int(os.environ.get("KUBEBOOT_SEED", "0"))
    number, of = map(int, os.environ.get("KUBEBOOT_SLICE", "1/1").split("/"))
    seeds = range(first, first + SEQUENCES)[number - 1 :: of]
    counts: collections.Counter[tuple[str, str]] = collections.Counter()
    failures = []
    for seed in seeds:
        try:
            run_sequence(seed, counts)
        except Exception as error:
            failures.append(error)
    print(f"\n{'':22}", *(f"{outcome:>11}" for outcome in OUTCOMES))
    for name in sorted(COVERED):
        print(f"{name:22}", *(f"{counts[name, outcome]:11}" for outcome in OUTCOMES))
    tally(len(seeds) - len(failures), len(seeds))
    if failures:
        raise ExceptionGroup(f"{len(failures)} of {len(seeds)} sequences failed", failures)
    if of == 1:
        assert [name for name in COVERED if not counts[name, "succeeded"]] == []
