"""Removes the files of settings that the configuration no longer has."""

from __future__ import annotations

import posixpath
from collections.abc import Sequence

from kubeboot.engine import journal
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.undo import RemoveDir, RemovePath, RestoreFile
from kubeboot.engine.values import Values
from kubeboot.steps import restarts
from kubeboot.steps.undo import is_undone, undo_change

_OPTIONAL_STEPS = (
    "runtime/registry-",
    "virtual-ip/",
    "control-plane/audit-policy",
    "control-plane/admission-config",
    "control-plane/authentication-config",
)
"""The id prefixes of the steps that write a file only while a setting requires it."""
_MACHINE_WORKS = ("node/ready", "load-balancer/serves", "etcd/ready")


class RemoveUnusedFiles(Step):
    """Undoes optional steps that are no longer `planned`. The journal records which files they wrote."""

    planned: frozenset[str]

    def check(self, view: View, values: Values) -> Check:
        paths = ", ".join(undo.path for undo in self._unused(view))
        return Drift(f"remove {paths}, which no setting needs any more", "remove") if paths else Ok()

    def apply(self, target: Target, values: Values) -> None:
        """Also remove empty directories: a registry's directory would hide containerd's `_default`."""
        recorded = [undo for _, undo in journal.read_intact_undos(target.host)]
        for undo in self._unused(target.view):
            undo_change(undo, target)
            if (directory := RemoveDir(posixpath.dirname(undo.path))) in recorded:
                undo_change(directory, target)

    def _unused(self, view: View) -> list[RemovePath | RestoreFile]:
        """The API server's manifest is recorded for a step that restarts it, but is not that step's file."""
        undos = [
            undo
            for step, undo in journal.read_intact_undos(view.host)
            if step.startswith(_OPTIONAL_STEPS) and step not in self.planned
            if isinstance(undo, RemovePath | RestoreFile) and undo.path != restarts.API_SERVER
        ]
        if not undos:
            return []
        # the rollback of an upgrade replaces the API server in a later stage
        written, api_server = journal.read_written(view.host), view.host.read(restarts.API_SERVER) or b""
        unused = (undo for undo in undos if undo.path.encode() not in api_server)
        return [undo for undo in unused if not _was_given_back(undo, written) and not is_undone(undo, view)]


def _was_given_back(undo: RemovePath | RestoreFile, written: journal.Written) -> bool:
    """Return whether an earlier run has undone the file, so that whatever is at its path is not ours."""
    original = [undo.sha256] if isinstance(undo, RestoreFile) else []
    return undo.path in written and [version.fingerprint for version in written[undo.path]] == original


def steps(others: Sequence[Step]) -> tuple[Step, ...]:
    """Return the step for a machine's plan. It runs once no rollback can need the files any more."""
    works = next((step for step in others if step.id in _MACHINE_WORKS), None)
    if works is None:
        return ()
    step = RemoveUnusedFiles(
        id="cleanup/unused-files",
        title="Remove the files of removed settings",
        on=works.on,
        requires=frozenset({works.id, *(step.id for step in others if step.rollback_on_failure)}),
        planned=frozenset(step.id for step in others if step.id.startswith(_OPTIONAL_STEPS)),
    )
    return (step,)
