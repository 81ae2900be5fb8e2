"""The contract of every step: check finds drift, apply converges, a second check is Ok, undo restores."""

from __future__ import annotations

from kubeboot.engine.journal import Journal
from kubeboot.engine.step import Drift, Ok, Step, Target
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import Api, NoApi
from kubeboot.steps import undo


def converges(step: Step, host: object, values: Values | None = None, api: Api | None = None) -> Drift:
    """Check, apply, undo and reapply a step on a fake machine. Return the Drift of the first check."""
    target = Target(host, api or NoApi())  # type: ignore[arg-type]
    values = values or Values()
    before = host.snapshot()  # type: ignore[attr-defined]
    found = step.check(target.view, values)
    assert isinstance(found, Drift), f"{step.id}: no drift on a machine that lacks it: {found}"
    changes = tuple(step.undo(target.view))
    journal = Journal(target.host)
    journal.begin("test")
    journal.record_undo(step.id, changes)
    step.apply(target, values)
    assert step.check(target.view, values) == Ok(), f"{step.id}: {step.check(target.view, values)}"
    _restores(target, changes, before)
    step.apply(target, values)
    return found


def _restores(target: Target, changes: tuple[Undo, ...], before: object) -> None:
    for change in reversed(changes):
        undo.undo_change(change, target)
    target.host.remove_tree("/var/lib/kubeboot")
    assert target.host.snapshot() == before  # type: ignore[attr-defined]
