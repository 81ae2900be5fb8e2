"""Repairs a journal that was overwritten in part or as a whole."""

from __future__ import annotations

import dataclasses

from kubeboot.engine import journal
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView


class RepairJournal(Step):
    """Every line of the journal is an entry."""

    def check(self, view: View, values: Values) -> Check:
        if not journal.find_damaged_line(view.host):
            return Ok()
        summary = f"drop the damaged lines of {journal.PATH}, and keep a copy in {journal.DAMAGED_COPY}"
        return Drift(summary, "change")

    def apply(self, target: Target, values: Values) -> None:
        journal.drop_damaged_lines(target.host)


def add_to(plan: Plan, host: HostView, name: str) -> Plan:
    """Add the repair if it is needed. It runs last, so that no other step appends meanwhile."""
    if not batch_reads.fetch_and_read(host, lambda: journal.find_damaged_line(host)):
        return plan
    others = frozenset(step.id for step in plan.steps)
    step = RepairJournal(id="journal/repair", title="Repair the journal", on=name, after=others)
    return dataclasses.replace(plan, steps=(*plan.steps, step))
