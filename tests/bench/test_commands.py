"""The report of tests/bench/commands."""

from __future__ import annotations

from tests.bench import commands_cases
from tests.bench.commands_cases import KUBECTL, RELEASE, Sample


def test_a_row_is_compared_with_its_peer_or_else_with_the_release() -> None:
    found = {
        "kubeboot": {
            KUBECTL: [Sample(0.1, 0.1)],
            "status --kubeconfig": [Sample(0.5, 0.4)],
            "plan": [Sample(1, 3), Sample(9, 1), Sample(2, 2)],
            "plan --out": [Sample(3)],
        },
        RELEASE: {"status --kubeconfig": [Sample(1, 1)], "plan": [Sample(4, 3)]},
    }
    assert list(commands_cases.table(list(commands_cases.rows(found, RELEASE)), RELEASE))[3:] == [
        f"| status --kubeconfig | 1.00 (1.00) | 0.50 (0.40) | 5.00 to {KUBECTL} | 4, missed |",
        "| plan | 4.00 (3.00) | 2.00 (2.00) | 0.50 | 0.5 |",
        "| plan --out |  | 3.00 | 1.50 to plan |  |",
    ]
