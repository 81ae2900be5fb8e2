"""Gives back the files and sysctls that a machine's pools no longer list.

The journal has their earlier state, under the id of the step that changed it. It forgets them only after they
are restored, so the next run finishes whatever an interruption has left. The restarts of the files' services
follow in `declared_files`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import PurePosixPath

from kubeboot.engine import journal
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.undo import (
    RemoveDir,
    RemovePath,
    RestoreFile,
    RestoreLink,
    RestoreMode,
    RestoreSysctl,
    Undo,
    subject,
)
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.steps import files
from kubeboot.steps.undo import is_undone, undo_change

STEP = "pool/undo/unlisted"
MODULE, SYSCTL, FILE = "pool/module/", "pool/sysctl/", "pool/file/"
"""The groups of the steps that are undone. The module's name, the key or the path follows."""
SYSCTL_FILE = "/etc/sysctl.d/zz-kubeboot-pools.conf"
"""Read after kubeboot's own files and the distribution's, but before the administrator's `zz-local.conf`."""
MARKER = f"{journal.STATE_DIR}/changed-by-pools"
"""Exists from before the first change that pools make. A machine without it needs no undo."""

_Content = RemovePath | RestoreFile | RestoreLink
_OfFile = _Content | RestoreMode


class UndoUnlisted(Step):
    """The journal has changes of no other pool steps than those that are `listed`."""

    listed: frozenset[str]

    def _unlisted(self, host: HostView) -> list[tuple[str, _OfFile | RestoreSysctl]]:
        """Return the undos, newest first. A mode that is newer than the file's content was the pool's own."""
        found: list[tuple[str, _OfFile | RestoreSysctl]] = []
        for step, undo in journal.read_intact_undos(host, "before"):
            if not step.startswith((MODULE, SYSCTL, FILE)) or step in self.listed:
                continue
            if isinstance(undo, _Content):
                found = [each for each in found if subject(each[1]) != f"mode:{undo.path}"]
            if isinstance(undo, _OfFile | RestoreSysctl):
                found.append((step, undo))
        return found

    def _directories(self, host: HostView, undos: Iterable[Undo]) -> list[RemoveDir]:
        """Return the directories above these files that were created for a pool's file, innermost first."""
        above = {
            str(up) for each in undos if isinstance(each, _OfFile) for up in PurePosixPath(each.path).parents
        }
        created = {undo for step, undo in journal.read_intact_undos(host) if step.startswith("pool/")}
        return [RemoveDir(path) for path in sorted(above, reverse=True) if RemoveDir(path) in created]

    def check(self, view: View, values: Values) -> Check:
        if not (unlisted := self._unlisted(view.host)):
            return Ok()
        return Drift(", ".join(dict.fromkeys(_describe(step, undo) for step, undo in unlisted)), "remove")

    def undo(self, view: View) -> Sequence[Undo]:
        """The journal already has these paths. They tell a dry run where to look for manual edits."""
        undos = (undo for _, undo in self._unlisted(view.host))
        paths = [undo.path for undo in undos if isinstance(undo, _Content) and view.host.stat(undo.path)]
        return [undo for path in paths for undo in files.undo_path(view, path)]

    def apply(self, target: Target, values: Values) -> None:
        """Sysctls come after the file that sets them at boot, or a reboot could bring them back."""
        host = target.host
        unlisted = self._unlisted(host)
        of_files = [undo for _, undo in unlisted if isinstance(undo, _OfFile)]
        _undo_all((*of_files, *self._directories(host, of_files)), target)
        steps, lines = (
            {step for step, _ in unlisted},
            (host.read(SYSCTL_FILE) or b"").splitlines(keepends=True),
        )
        kept = [line for line in lines if SYSCTL + line.decode(errors="replace").split(" ")[0] not in steps]
        if kept != lines:
            host.write(SYSCTL_FILE, b"".join(kept))
        _undo_all((undo for _, undo in unlisted if isinstance(undo, RestoreSysctl)), target)

    def given_back(self, view: View) -> Sequence[str]:
        undos = [undo for _, undo in self._unlisted(view.host)]
        removed = (each for each in self._directories(view.host, undos) if not view.host.stat(each.path))
        paths = [undo.path for undo in undos if isinstance(undo, _OfFile)]
        both = (f"{kind}:{path}" for path in paths for kind in ("path", "mode"))
        return sorted({*map(subject, (*undos, *removed)), *both})


def _describe(step: str, undo: _OfFile | RestoreSysctl) -> str:
    if isinstance(undo, RestoreSysctl):
        return f"restore {step.removeprefix(SYSCTL)}"
    return f"{'remove' if isinstance(undo, RemovePath) else 'restore'} {undo.path}"


def _undo_all(undos: Iterable[Undo], target: Target) -> None:
    for undo in undos:
        if not is_undone(undo, target.view):
            undo_change(undo, target)
