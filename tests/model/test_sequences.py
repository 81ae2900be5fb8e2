"""Random sequences of commands agree with the model.

With --chaos, KUBEBOOT_SEQUENCES (500) consecutive seeds run, starting at KUBEBOOT_SEED (0).
"""

from __future__ import annotations

import collections
import os
import re
import traceback
from collections.abc import Callable

import pytest

from kubeboot.cli.effects import EFFECTS, Effect
from tests.model import sequence
from tests.model.operator import Operator
from tests.model.session import Outcome

pytestmark = pytest.mark.sim
SEQUENCES = 500
CHANGING = sorted(name for name, effect in EFFECTS.items() if effect is Effect.CLUSTER)


def test_every_changing_command_has_a_rule() -> None:
    assert sorted({name for rule in sequence.RULES for name in rule.commands}) == CHANGING


def test_a_few_sequences_agree_with_the_model() -> None:
    operators = [sequence.run(seed) for seed in (27, 83)]
    outcomes = {outcome for each in operators for _, outcome in each.counts}
    assert any(each.faults for each in operators)
    assert outcomes >= set(Outcome) - {Outcome.FAILED}


@pytest.mark.long
@pytest.mark.parametrize("seed", [37, 45, 65, 115, 290])
def test_a_sequence_with_cilium_agrees_with_the_model(seed: int) -> None:
    assert sequence.run(seed).estate.clusters[0].has_cilium


@pytest.mark.slow
def test_a_sequence_without_commands_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Operator, "apply", lambda *_: None)
    with pytest.raises(AssertionError, match="ran no command"):
        sequence.run(27)


@pytest.mark.long
def test_a_sequence_depends_only_on_its_seed() -> None:
    first, second = (
        re.findall(r"\S+ kubeboot \w+|\d+ after \d+", str(sequence.run(27).log)) for _ in range(2)
    )
    assert first and first == second


@pytest.mark.chaos
def test_many_sequences_agree_with_the_model(tally: Callable[[int, int], None]) -> None:
    first, count = (
        int(os.environ.get("KUBEBOOT_SEED", 0)),
        int(os.environ.get("KUBEBOOT_SEQUENCES", SEQUENCES)),
    )
    number, of = map(int, os.environ.get("KUBEBOOT_SLICE", "1/1").split("/"))
    seeds = range(first, first + count)[number - 1 :: of]
    counts: collections.Counter[tuple[str, Outcome]] = collections.Counter()
    failed = []
    for seed in seeds:
        try:
            counts += sequence.run(seed).counts
            print(f"seed {seed} passed", flush=True)
        except Exception as error:
            failed.append(seed)
            print(f"seed {seed} FAILED\n", *traceback.format_exception(error, limit=-3), flush=True)
    print(f"\n{'':22}", *(f"{outcome:>11}" for outcome in Outcome))
    for name in CHANGING:
        print(f"{name:22}", *(f"{counts[name, outcome]:11}" for outcome in Outcome))
    tally(len(seeds) - len(failed), len(seeds))
    assert seeds and not failed
    if len(seeds) >= SEQUENCES:
        assert [name for name in CHANGING if not counts[name, Outcome.SUCCEEDED]] == []
