"""Passes the user's consent to the steps that delete objects of an addon of plain manifests."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable

from kubeboot.components.optional_addons.removal import DeleteObjects, refusal
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Drift, View
from kubeboot.engine.values import Values

Confirm = Callable[[tuple[str, ...]], bool]


def require(plan: Plan, view: View, confirm: Confirm) -> frozenset[str]:
    """Return the names of the plan's deletions that need consent. Raise if the user does not give it."""
    checks = (step.check(view, Values()) for step in plan.steps if isinstance(step, DeleteObjects))
    names = {name for check in checks if isinstance(check, Drift) for name in check.needs_consent}
    if names and not confirm(tuple(sorted(names))):
        raise refusal(names, "nothing was changed", "run the same command again with --yes")
    return frozenset(names)


def add_to(plan: Plan, names: frozenset[str]) -> Plan:
    """Return a plan that may delete these objects."""
    steps = (
        dataclasses.replace(step, consented=names) if isinstance(step, DeleteObjects) else step
        for step in plan.steps
    )
    return dataclasses.replace(plan, steps=tuple(steps)) if names else plan
