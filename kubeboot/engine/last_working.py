"""The last working configuration and executables, which are restored if a component fails to start."""

from __future__ import annotations

import dataclasses
import threading
from collections.abc import Sequence

from kubeboot.engine import journal
from kubeboot.engine.step import RollbackGuard, Step, Target, View
from kubeboot.engine.undo import RemovePath, RestoreFile, RestoreLink, RestoreUnit, Undo

STAGED_DIR = f"{journal.STATE_DIR}/staged"
"""Staged executables, by sha256. An upgrade installs and restores executables from this directory."""
_MAX_FILE = 1 << 20
"""Larger files are restored from a staged copy, or not at all."""


def staged_path(sha256: str) -> str:
    """Return the path at which an executable is staged."""
    return f"{STAGED_DIR}/{sha256}"


@dataclasses.dataclass(frozen=True)
class _File:
    """The state of a path before the run. Without data, sha256 and link target, it did not exist."""

    path: str
    data: bytes | None = dataclasses.field(default=None, repr=False)
    mode: int = 0
    owner: str = ""
    link_target: str | None = None
    sha256: str = ""
    """Set if the content is staged."""
    guard: RollbackGuard | None = None

    def problem(self, view: View) -> str | None:
        """Return why the file must not be restored, or None."""
        return None if self.guard is None or self.data is None else self.guard.problem(view, self.data)

    def restore(self, target: Target) -> None:
        if self.sha256:
            target.host.copy_file(staged_path(self.sha256), self.path, self.sha256, self.mode)
        elif self.link_target is not None:
            target.host.symlink(self.path, self.link_target)
        elif self.data is None:
            target.host.remove(self.path)
        else:
            target.host.write(self.path, self.data, self.mode, self.owner)


@dataclasses.dataclass(frozen=True)
class Restored:
    """The result of a restore. `any`: whether anything was restored. `kept`: why some files were not."""

    any: bool
    kept: tuple[str, ...] = ()


class LastWorkingConfig:
    """The files of one machine as they were before the run changed them. Thread-safe.

    Files of a unit that was not running are not saved, because restoring them would undo a repair.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._was_active: dict[str, bool] = {}
        self._seen_active: set[str] = set()
        """The units that ran until a step changed them. It may stop one before its first file is saved."""
        self._files: dict[str, _File] = {}
        self._units_to_restart: dict[str, None] = {}
        self._changed: list[Step] = []

    def save(self, step: Step, view: View, changes: Sequence[Undo]) -> None:
        """Save the files that a step is about to change, if they configure a unit."""
        self._changed.append(step)
        self._seen_active.update(
            [each.unit for each in changes if isinstance(each, RestoreUnit) and each.active]
        )
        if step.configures is None:
            return
        unit = step.configures.unit
        with self._lock:
            if unit not in self._was_active:
                self._was_active[unit] = view.host.unit(unit).active == "active" or unit in self._seen_active
            if not self._was_active[unit]:
                return
            for file in (_read_file(view, change) for change in changes):
                if file is not None:
                    guarded = dataclasses.replace(file, guard=step.rollback_guard)
                    self._files.setdefault(file.path, guarded)
            if step.configures.needs_restart:
                self._units_to_restart[unit] = None

    def restore(self, target: Target) -> Restored:
        """Restore the saved files that their components can still use, and start the units that ran before.

        Nothing is restored if none of the files existed before the run.
        """
        problems = {path: file.problem(target.view) for path, file in self._files.items()}
        kept = tuple(filter(None, problems.values()))
        files = [file for path, file in self._files.items() if problems[path] is None]
        if not any(file.data is not None or file.sha256 for file in files):
            return Restored(any=False, kept=kept)
        for step in self._changed:
            step.before_restore(target)
        for file in reversed(files):
            file.restore(target)
        for unit in self._units_to_restart:
            target.host.daemon_reload()
            target.host.restart(unit)
        for unit in (unit for unit, was_active in self._was_active.items() if was_active):
            target.host.start(unit)
        return Restored(any=True, kept=kept)


def _read_file(view: View, change: Undo) -> _File | None:
    match change:
        case RemovePath(path):
            return _File(path)
        case RestoreFile(path, sha256, mode, owner):
            stat = view.host.stat(path)
            if stat is None or stat.size <= _MAX_FILE:
                return _File(path, view.host.read(path), mode, owner)
            is_staged = view.host.stat(staged_path(sha256)) is not None
            return _File(path, mode=mode, owner=owner, sha256=sha256) if is_staged else None
        case RestoreLink(path, target):
            return _File(path, link_target=target)
        case _:
            return None
