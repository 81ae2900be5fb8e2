"""The cluster's state as findings, which `status` and `doctor` report."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterable, Iterator

from kubeboot.base import errors, printable
from kubeboot.cluster.state import advice, key_advice
from kubeboot.cluster.state.holding import Holding
from kubeboot.cluster.state.verdict import State, Verdict
from kubeboot.preflight.model import Finding

_REPORTED = (State.STOPPED, State.NO_QUORUM, State.LOST, State.DISPUTED)
_REMOVES = re.compile(r"kubeboot (reset|node remove|etcd (remove|recover|snapshot restore))")


def of(verdict: Verdict | errors.Occupied) -> Iterator[Finding]:
    """Yield what only a comparison of the machines shows. An error stands for another run that is active."""
    if isinstance(verdict, errors.Occupied):
        hint = "wait until that run has finished, because it may have stopped the API on purpose"
        yield Finding("OtherRun", verdict.message, hint, "warning")
        return
    is_alone = verdict.state is State.STOPPED and len(verdict.voters) < 2
    is_split = len(advice.serving_sides(verdict)) > 1
    if (is_split or (verdict.state in _REPORTED and not is_alone)) and (error := advice.outage(verdict)):
        message, hint = printable.continued(error.message.replace(advice.UNCHANGED, "")), error.hint or ""
        yield (
            Finding("EtcdDisputed", message, hint)
            if is_split or verdict.state is State.DISPUTED
            else Finding("EtcdQuorum", message, hint)
        )
    for name in sorted(verdict.dropped) if verdict.state is not State.LOST else ():
        error = advice.dropped_member(verdict, name)
        yield Finding("EtcdDropped", error.message, error.hint or "", host=name)
    for each in _damaged(verdict):
        error = advice.damaged_member(each)
        yield Finding("EtcdDamaged", error.message, error.hint or "", host=each.name)
    yield from key_advice.findings(verdict.keys)


def _damaged(verdict: Verdict) -> list[Holding]:
    return [each for each in verdict.emptied if each.damage and verdict.state is State.RUNNING]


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
        hints |= {each.node_name: advice.damaged_member(each).hint or "" for each in _damaged(verdict)}
        concerned = {
            State.DISPUTED: verdict.holders,
            State.LOST: [each for each in verdict.holders if each.is_down],
            State.NO_QUORUM: verdict.emptied,
        }.get(verdict.state)
        if concerned and (error := advice.refusal(verdict)):
            hints |= {each.node_name: error.hint or "" for each in concerned}
    choice = (
        advice.refusal(verdict) if isinstance(verdict, Verdict) and verdict.state is State.DISPUTED else None
    )
    for each in found:
        if choice and _REMOVES.search(each.hint):  # Each cluster takes the other's machines for lost.
            yield dataclasses.replace(each, hint=choice.hint or "")
            continue
        hint = hints.get(each.about or each.host) if each.level == "error" else None
        yield dataclasses.replace(each, hint=hint) if hint else each
