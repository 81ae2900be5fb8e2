"""The cluster's state as findings, which `status` and `doctor` report."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator

from kubeboot import errors, printable
from kubeboot.actions.state import advice
from kubeboot.actions.state.verdict import State, Verdict
from kubeboot.preflight.model import Finding

_REPORTED = (State.STOPPED, State.NO_QUORUM, State.LOST, State.DISPUTED)


def of(verdict: Verdict | errors.Occupied) -> Iterator[Finding]:
    """Yield what only a comparison of the machines shows. An error stands for another run that is active."""
    if isinstance(verdict, errors.Occupied):
        hint = "wait until that run has finished, because it may have stopped the API on purpose"
        yield Finding("OtherRun", verdict.message, hint, "warning")
        return
    is_alone = verdict.state is State.STOPPED and len(verdict.voters) < 2
    if verdict.state in _REPORTED and not is_alone and (error := advice.outage(verdict)):
        message, hint = printable.continued(error.message.replace(advice.UNCHANGED, "")), error.hint or ""
        yield (
            Finding("EtcdDisputed", message, hint)
            if verdict.state is State.DISPUTED
            else Finding("EtcdQuorum", message, hint)
        )
    for name in sorted(verdict.dropped) if verdict.state is not State.LOST else ():
        error = advice.dropped_member(verdict, name)
        yield Finding("EtcdDropped", error.message, error.hint or "", host=name)


def with_safe_hints(found: Iterable[Finding], verdict: Verdict | errors.Occupied) -> Iterator[Finding]:
    """Replace the hints for machines that must not simply be started, because of what they hold."""
    hints: dict[str, str] = {}
    if isinstance(verdict, Verdict):
        hints = {
            each.node_name: advice.dropped_member(verdict, each.name).hint or ""
            for each in verdict.lineage.dropped
        }
        hints |= {
            name: hint for m, hint in advice.unread_outsiders(verdict) for name in (m.name, m.node_name)
        }
        if verdict.state in (State.LOST, State.DISPUTED) and (error := advice.refusal(verdict)):
            hints |= {each.node_name: error.hint or "" for each in verdict.holders if each.is_down}
    for each in found:
        hint = hints.get(each.about or each.host) if each.level == "error" else None
        yield dataclasses.replace(each, hint=hint) if hint else each
