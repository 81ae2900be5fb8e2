"""The steps of `reset`: each undoes one change from the journal."""

from __future__ import annotations

import hashlib
import re

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.engine import undo as engine_undo
from kubeboot.engine.journal import PATH, SAVED_FILES_DIR
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.undo import (
    DeleteObject,
    EmptyTree,
    RemoveDir,
    RemoveImage,
    RemoveOthers,
    RemovePath,
    RemoveTree,
    RestoreFile,
    RestoreLink,
    RestoreMode,
    RestoreSysctl,
    RestoreUnit,
    Undo,
    Unmount,
)
from kubeboot.engine.values import Values
from kubeboot.host.api import CommandFailed
from kubeboot.steps import files, units

_SYSTEMD_DIR = "/etc/systemd/"
_KERNEL_FILES = frozenset({"maps.debug", "progs.debug"})
"""Some kernels put these into every new BPF file system."""
_ONLY_AT_BOOT = "the kernel resets some values only when it starts: reboot, then run the same command again"
_UNIT_FILE = re.compile(rf"{units.UNIT_DIRECTORY}/([\w-]+\.(?:service|timer|path))")


class UndoChange(Step):
    """Undoes one change from the journal."""

    undoing: Undo

    def check(self, view: View, values: Values) -> Check:
        return Ok() if is_undone(self.undoing, view) else Drift(describe(self.undoing), "remove")

    def apply(self, target: Target, values: Values) -> None:
        undo_change(self.undoing, target)


def describe(undo: Undo) -> str:
    """Return a short description for the plan."""
    match undo:
        case RemovePath(path) | RemoveTree(path) | RemoveDir(path):
            return f"remove {path}"
        case EmptyTree(path):
            return f"empty {path}"
        case RemoveOthers(path, names):
            return f"empty {path}, except {', '.join(names)}"
        case RestoreFile(path) | RestoreLink(path) | RestoreMode(path):
            return f"restore {path}"
        case RestoreUnit(unit, active, enabled):
            return f"{unit}: {'running' if active else 'stopped'}, {'enabled' if enabled else 'disabled'}"
        case RestoreSysctl(key, value):
            return f"{key} = {value}"
        case Unmount(point):
            return f"unmount {point}"
        case RemoveImage(name):
            return f"remove image {name}"
        case DeleteObject():
            return f"delete {undo.kind} {undo.name}"


def is_undone(undo: Undo, view: View) -> bool:
    """Return whether the machine already has its earlier state."""
    match undo:
        case RemovePath(path) | RemoveTree(path):
            return view.host.stat(path) is None
        case EmptyTree(path):
            return not files.list_content(view.host, path)
        case RemoveOthers(path, names):
            return set(files.list_content(view.host, path)) <= set(names)
        case RemoveDir(path):
            return view.host.stat(path) is None or bool(view.host.listdir(path))
        case RestoreFile(path, sha256, mode, owner):
            stat = view.host.stat(path)
            has_permissions = stat is not None and not files.permission_changes(stat, mode, owner)
            return has_permissions and view.host.sha256(path) == sha256
        case RestoreLink(path, target):
            stat = view.host.stat(path)
            return stat is not None and stat.target == target
        case RestoreMode(path, mode, owner):
            stat = view.host.stat(path)  # chmod would change the target of a link.
            return stat is None or stat.kind == "link" or not files.permission_changes(stat, mode, owner)
        case RestoreUnit(unit, active, enabled):
            state = view.host.unit(unit)
            is_stopped = not state.pid and state.active != "deactivating"  # ExecStopPost has no main PID.
            return state.active == "active" if active else is_stopped and state.enabled <= enabled
        case RestoreSysctl(key, value):
            return view.host.sysctl(key) in (value, None)
        case Unmount(point):
            is_mounted = any(mount.point == point for mount in view.host.mounts())
            return not is_mounted or not set(view.host.listdir(point)) <= _KERNEL_FILES
        case RemoveImage() | DeleteObject():
            return True


def undo_change(undo: Undo, target: Target) -> None:
    """Undo one change; safe to repeat. KubebootError names what could not be removed."""
    match undo:
        case RemovePath(path) if unit := _UNIT_FILE.fullmatch(path):
            units.remove_unit_file(target.host, unit[1])
        case RemovePath(path):
            target.host.remove(path)
            _reload_systemd(path, target)
        case RestoreLink(path):
            target.host.symlink(path, undo.target)
        case RestoreMode(path, mode, owner):
            target.host.chmod(path, mode, owner)
        case RemoveTree(path):
            _remove_trees((path,), target)
        case EmptyTree(path):
            _remove_trees(_content_paths(target, path), target)
        case RemoveOthers(path, names):
            _remove_trees(_content_paths(target, path, names), target)
        case RemoveDir(path):
            if not is_undone(undo, target.view):
                target.host.remove_tree(path)
        case RestoreFile():
            _restore_file(undo, target)
        case RestoreUnit():
            (target.host.start if undo.active else target.host.stop)(undo.unit)
            (target.host.enable if undo.enabled else target.host.disable)(undo.unit)
        case RestoreSysctl(key, value):
            try:
                target.host.set_sysctl(key, value)
            except CommandFailed as error:
                error.hint = error.hint or _ONLY_AT_BOOT
                raise
        case Unmount(point):
            target.host.unmount(point)
        case RemoveImage(name):
            target.host.remove_image(name)
        case DeleteObject():
            target.api.delete(undo.api_version, undo.kind, undo.name, undo.namespace)


def _content_paths(target: Target, path: str, excluded: tuple[str, ...] = ()) -> tuple[str, ...]:
    return tuple(f"{path}/{name}" for name in files.list_content(target.host, path) if name not in excluded)


def _remove_trees(paths: tuple[str, ...], target: Target) -> None:
    remaining = tuple(left for path in paths for left in target.host.remove_tree(path))
    if remaining:
        raise errors.KubebootError(
            f"could not remove {', '.join(remaining[:5])}: it is mounted or in use; nothing below it was "
            "deleted",
            hint=f"find out what uses it with `fuser -vm {arg(remaining[0])}`, unmount it, then run "
            "`kubeboot reset` again",
            reason="KB_RESET_LEFT",
        )


def _restore_file(undo: RestoreFile, target: Target) -> None:
    old = target.host.read(f"{SAVED_FILES_DIR}/{undo.sha256}")
    if old is None or hashlib.sha256(old).hexdigest() != undo.sha256:
        problem = "missing" if old is None else "damaged"
        raise errors.KubebootError(
            f"the saved content of {undo.path} in {SAVED_FILES_DIR} is {problem}",
            hint=f"restore {undo.path} from a backup, or keep the current file: sed -i /{arg(undo.sha256)}/d "
            f"{PATH}; then run the same command again",
            reason="KB_JOURNAL",
        )
    target.host.write(undo.path, old, undo.mode, undo.owner)
    _reload_systemd(undo.path, target)


def _reload_systemd(path: str, target: Target) -> None:
    if path.startswith(_SYSTEMD_DIR):
        target.host.daemon_reload()


def undo_steps(host: str, undo_list: tuple[tuple[str, Undo], ...], after: frozenset[str]) -> tuple[Step, ...]:
    """One step for each undo, in the given order. Each runs whether the one before it succeeded or not."""
    steps: list[Step] = []
    for number, (step_id, undo) in enumerate(undo_list):
        steps.append(
            UndoChange(
                id=f"undo/{number:03d}-{step_id}",
                title=f"Undo {engine_undo.subject(undo)}",
                on=host,
                after=frozenset({steps[-1].id}) if steps else after,
                undoing=undo,
            )
        )
    return tuple(steps)
