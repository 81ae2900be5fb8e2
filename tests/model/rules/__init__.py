"""The operator's tasks. Each module is a theme, and a sequence draws most of its rules from two themes."""

from __future__ import annotations

from collections.abc import Callable

from tests.model.operator import Operator, Rule
from tests.model.truth import Cluster


def rule(
    *commands: str,
    when: Callable[[Cluster], object] = lambda cluster: cluster.is_managed,
    weight: int = 1,
    anytime: bool = False,
) -> Callable[[Callable[[Operator, Cluster], object]], Rule]:
    """Declare a rule that runs these commands for a cluster that satisfies `when`."""
    return lambda run: Rule(run, commands, when, weight, anytime)
