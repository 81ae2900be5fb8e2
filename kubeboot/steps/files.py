"""Steps for files and directories, and the undo of a path."""

from __future__ import annotations

import dataclasses
import difflib
import hashlib
import posixpath
from collections.abc import Iterable, Mapping, Sequence

from kubeboot.base.paths import KUBELET_DIR, KUBERNETES_DIR
from kubeboot.base.quoting import arg
from kubeboot.config import containerd
from kubeboot.engine import journal
from kubeboot.engine import undo as engine_undo
from kubeboot.engine.step import Blocked, Check, Drift, Ok, Semaphore, Step, Target, View
from kubeboot.engine.undo import (
    EmptyTree,
    RemoveDir,
    RemoveOthers,
    RemovePath,
    RemoveTree,
    RestoreFile,
    RestoreLink,
    RestoreMode,
    RestoreUnit,
    Undo,
)
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.host.model import DIRECTORY_MODE, Stat
from kubeboot.migrations import former_wording
from kubeboot.steps import hidden_values
from kubeboot.steps.units import FileReader


class FileStep(Step):
    """A step that changes only the file `path`, so that restoring that file undoes it."""

    path: str

    def undo(self, view: View) -> Sequence[Undo]:
        return undo_path(view, self.path)


class EnsureFile(Step):
    """A regular file with this content, mode and owner."""

    path: str
    data: bytes = dataclasses.field(repr=False)
    mode: int = 0o644
    owner: str = "root:root"
    secret: bool = False
    """Never show the content, not even as a diff."""
    reader: FileReader | None = None
    """The unit that reads the file when it starts."""
    unpatched: str | None = dataclasses.field(default=None, repr=False)
    """The YAML without the user's patches, if the file can have any. A diff hides their values."""

    def needed_semaphores(self) -> frozenset[Semaphore]:
        """The files of one reader are written in turn, because each write may also change the reader."""
        return self.semaphores | {Semaphore("host", repr(self.reader))} if self.reader else self.semaphores

    def exact_file(self) -> str | None:
        return self.path

    def check(self, view: View, values: Values) -> Check:
        stat = view.host.stat(self.path)
        if stat is None:
            return Drift(f"create {self.path}", "create", self._diff(b""))
        if stat.kind == "dir":
            return Blocked(
                f"{self.path} is a directory", f"rename it: mv {arg(self.path)} {arg(self.path)}.old"
            )
        if stat.kind != "file":
            return Drift(f"replace {self.path}, which is not a regular file", "change")
        old = view.host.read(self.path) or b""
        if not former_wording.is_same(old, self.data):
            return Drift(f"change {self.path}", "change", self._diff(old))
        modes = describe_mode_drift(stat, self.mode, self.owner)
        return Drift(f"{self.path}: {modes}", "change", no_impact=True) if modes else Ok()

    def _diff(self, old: bytes) -> str | None:
        if self.secret:
            return None
        if self.unpatched is None:
            return unified_diff(self.path, old, self.data)
        new = self.data.decode()
        is_secret = hidden_values.from_patches(self.unpatched, new, new)
        before, after = hidden_values.hide(old.decode(errors="replace"), new, is_secret)
        return unified_diff(self.path, before.encode(), after.encode())

    def undo(self, view: View) -> Sequence[Undo]:
        restart: Sequence[Undo] = ()
        if self.reader and self._matters(view.host.read(self.path)):
            restart = self.reader.undo_prepare_restart(view)
        return (*restart, *undo_path(view, self.path, hashlib.sha256(self.data).hexdigest()))

    def apply(self, target: Target, values: Values) -> None:
        if self.reader and self._matters(target.host.read(self.path)):
            self.reader.prepare_restart(target)
        target.host.write(self.path, self.data, self.mode, self.owner)

    def _matters(self, current: bytes | None) -> bool:
        """Return whether replacing the current content changes the behaviour of the unit that reads it."""
        return not former_wording.is_same(current, self.data)


def unified_diff(path: str, old: bytes, new: bytes) -> str | None:
    """Return a unified diff of two texts; None if one of them is binary."""
    try:
        before, after = (data.decode().splitlines(keepends=True) for data in (old, new))
    except UnicodeDecodeError:
        return None
    lines = difflib.unified_diff(before, after, path if old else "/dev/null", path)
    return "".join(line if line.endswith("\n") else line + "\n" for line in lines)


class EnsureDir(Step):
    """A directory with this mode and owner."""

    path: str
    mode: int = 0o755
    owner: str = "root:root"
    owns_content: bool = False
    """`reset` also removes what others write into it later."""

    def check(self, view: View, values: Values) -> Check:
        stat = view.host.stat(resolve_links(view.host, self.path))
        if stat is None:
            return Drift(f"create {self.path}/", "create")
        if stat.kind != "dir":
            return Blocked(
                f"{self.path} is not a directory", f"rename it: mv {arg(self.path)} {arg(self.path)}.old"
            )
        modes = describe_mode_drift(stat, self.mode, self.owner)
        return Drift(f"{self.path}/: {modes}", "change", no_impact=True) if modes else Ok()

    def undo(self, view: View) -> Sequence[Undo]:
        path = resolve_links(view.host, self.path)
        stat = view.host.stat(path)
        content_undo = undo_tree(view, path) if self.owns_content else ()
        if stat is None:
            return undo_new_parents(view, self.path) + (content_undo or (RemoveDir(self.path),))
        return (RestoreMode(path, stat.mode, f"{stat.uid}:{stat.gid}"), *content_undo)

    def undo_without_change(self, view: View) -> Sequence[Undo]:
        return undo_tree(view, resolve_links(view.host, self.path)) if self.owns_content else ()

    def apply(self, target: Target, values: Values) -> None:
        path = resolve_links(target.host, self.path)
        target.host.mkdir(path, self.mode)
        target.host.chmod(path, self.mode, self.owner)


class EnsureUnitFile(EnsureFile):
    """The file of a systemd unit. `reset` starts and enables a unit of that name that existed before.

    The unit's other files must be written after this one, so that this undo is the last.
    """

    unit: str

    def undo(self, view: View) -> Sequence[Undo]:
        if self.unit.startswith("kubeboot-") and not view.host.stat(self.path):
            return super().undo(view)  # No package has such a unit in another directory.
        unit = view.host.unit(self.unit)
        is_active = unit.active == "active"
        restore = (RestoreUnit(self.unit, is_active, unit.enabled),) if is_active or unit.enabled else ()
        return (*restore, *super().undo(view))

    def _matters(self, current: bytes | None) -> bool:
        """Ignore whether a script is started directly or through its shell: it behaves the same."""
        return current is None or current.replace(_SHELL, b"=/") != self.data.replace(_SHELL, b"=/")


_SHELL = b"=/bin/sh /"
"""Units start scripts this way: with SELinux, systemd may not execute files below /usr/local/lib."""


# The undo of a path, from its current state.


def undo_path(view: View, path: str, sha256: str | None = None) -> tuple[Undo, ...]:
    """How to restore `path`; only its mode if the new content (`sha256`) is equal to the current one."""
    stat = view.host.stat(path)
    if stat is None:
        return (*undo_new_parents(view, path), RemovePath(path))
    if stat.kind == "link":
        return (RestoreLink(path, stat.target or ""),)
    owner = f"{stat.uid}:{stat.gid}"
    current = view.host.sha256(path) if stat.kind == "file" else sha256
    if current is None or current == sha256:
        return (RestoreMode(path, stat.mode, owner),)
    return (RestoreFile(path, current, stat.mode, owner),)


def list_content(host: HostView, path: str) -> tuple[str, ...]:
    """Return the names in a directory, without the lost+found of a file system that is mounted there."""
    return tuple(name for name in host.listdir(path) if name != "lost+found")


def undo_new_parents(view: View, path: str) -> tuple[RemoveDir, ...]:
    """Return how to remove the parent directories that do not exist yet, outermost first."""
    missing = []
    parent = posixpath.dirname(path)
    while parent != "/" and view.host.stat(parent) is None:
        missing.append(RemoveDir(parent))
        parent = posixpath.dirname(parent)
    return tuple(reversed(missing))


def resolve_links(host: HostView, path: str) -> str:
    """Return the path that symbolic links lead to: an administrator may have moved a directory."""
    for _ in range(16):
        stat = host.stat(path)
        if stat is None or stat.kind != "link":
            return path
        path = posixpath.join(posixpath.dirname(path), stat.target or "")
    return path


def permission_changes(stat: Stat, mode: int, owner: str) -> Mapping[str, tuple[str, str]]:
    """Return the current and the desired value of the mode and of the owner, where they differ.

    An owner other than root is compared only if it is numeric.
    """
    changes = {"mode": (f"{stat.mode:04o}", f"{mode:04o}")} if stat.mode != mode else {}
    desired_owner = {"root:root": "0:0"}.get(owner, owner)
    current_owner = f"{stat.uid}:{stat.gid}"
    if desired_owner.replace(":", "").isdigit() and desired_owner != current_owner:
        changes["owner"] = (current_owner, desired_owner)
    return changes


def describe_mode_drift(stat: Stat, mode: int, owner: str) -> str | None:
    """Describe how the mode and the owner differ, or return None if they do not."""
    changes = permission_changes(stat, mode, owner).items()
    return ", ".join(f"{field} {current} → {desired}" for field, (current, desired) in changes) or None


# Data directories of the cluster's processes. They are in the journal before they are filled, so that `reset`
# empties them.

DATA_DIRS = (
    "/etc/cni/net.d",
    "/opt/cni",
    containerd.OPT_DIR,
    containerd.RUN_DIR,
    "/run/flannel",
    "/run/netns",
    "/run/nri",
    "/var/lib/cni",
    containerd.DATA_DIR,
    KUBELET_DIR,
    "/var/log/containers",
    "/var/log/pods",
    KUBERNETES_DIR,
    containerd.CONFIG_DIR,
    "/usr/libexec/kubernetes",
)
CONTAINERD_DIRS = (
    containerd.OPT_DIR,
    containerd.RUN_DIR,
    "/run/nri",
    containerd.DATA_DIR,
    containerd.CONFIG_DIR,
)
"""The directories that kubeboot does not manage on a machine with an external runtime."""

KUBELET_DIRS = frozenset({KUBELET_DIR, "/var/log/containers", "/var/log/pods"})
"""Only the kubelet writes here, so `reset` removes everything that did not exist before."""
STATES = frozenset({"cpu_manager_state", "memory_manager_state"})
"""These files always belong to kubeboot's kubelet: preflight refuses a machine that already has them."""


class EnsureDataDir(Step):
    """A directory that `reset` empties, whoever has filled it. Mode and owner are left to its writer.

    /run is empty after each boot. The programs that need a directory there recreate it.
    """

    path: str

    def check(self, view: View, values: Values) -> Check:
        if view.host.stat(self.path) is not None or self._is_gone_since_boot(view.host):
            return Ok()
        return Drift(f"create {self.path}")

    def _is_gone_since_boot(self, host: HostView) -> bool:
        if not self.path.startswith("/run/"):
            return False
        if host.unit(containerd.UNIT).active != "active" and not host.cri_socket():
            return False
        subjects = (engine_undo.subject(undo) for _, undo in journal.read_intact_undos(host))
        return any(subject.partition(":")[2] == self.path for subject in subjects)

    def undo(self, view: View) -> Sequence[Undo]:
        return (*undo_new_parents(view, self.path), *undo_tree(view, self.path))

    def undo_without_change(self, view: View) -> Sequence[Undo]:
        return undo_tree(view, self.path)

    def apply(self, target: Target, values: Values) -> None:
        target.host.mkdir(self.path)


class EnsureDirectoryModes(Step):
    """The parent directories that kubeboot has created have the right mode.

    haproxy does not run as root and reads in one of them; only root may write in them. Directories that
    existed before keep their mode.
    """

    def check(self, view: View, values: Values) -> Check:
        wrong = _wrong_modes(view.host)
        summary = ", ".join(
            f"{path}/: mode {stat.mode:04o} → {DIRECTORY_MODE:04o}" for path, stat in wrong.items()
        )
        return Drift(summary, "change", no_impact=True) if wrong else Ok()

    def apply(self, target: Target, values: Values) -> None:
        for path, stat in _wrong_modes(target.host).items():
            target.host.chmod(path, DIRECTORY_MODE, f"{stat.uid}:{stat.gid}")


def _wrong_modes(host: HostView) -> Mapping[str, Stat]:
    """Special bits are ignored: a directory may have inherited them from its parent."""
    created = sorted(undo.path for _, undo in journal.read_intact_undos(host) if isinstance(undo, RemoveDir))
    stats = host.stats(tuple(created)) if created else {}
    return {
        path: stat
        for path, stat in stats.items()
        if stat and stat.kind == "dir" and stat.mode & 0o777 != DIRECTORY_MODE
    }


def undo_tree(view: View, path: str) -> tuple[Undo, ...]:
    """Return how to restore a directory: remove it, empty it, or remove what was not in it before."""
    stat = view.host.stat(path)
    if stat is None:
        return (RemoveTree(path),)
    mode = RestoreMode(path, stat.mode, f"{stat.uid}:{stat.gid}")
    names = tuple(
        name for name in list_content(view.host, path) if path not in KUBELET_DIRS or name not in STATES
    )
    if not names:
        return (EmptyTree(path), mode)
    return (RemoveOthers(path, names), mode) if path in KUBELET_DIRS else (mode,)


def file_steps(host: str, table: Iterable[tuple[str, str, str, str, int]]) -> tuple[Step, ...]:
    """Return a step for each row: its id and title, and the path, text and mode of its file."""
    return tuple(
        EnsureFile(
            id=step_id, title=title, on=host, requires=frozenset({"trees/"}), path=path,
            data=text.encode(), mode=mode,
        )
        for step_id, title, path, text, mode in table
    )  # fmt: skip


def data_dir_steps(host: str, paths: Sequence[str] = DATA_DIRS) -> tuple[Step, ...]:
    """Return one step for each directory. All other steps on the machine require `trees/`."""
    modes = EnsureDirectoryModes(
        id="trees/modes", title="Check the modes of the directories that kubeboot has created", on=host
    )
    directories = (
        EnsureDataDir(id=f"trees{path}", title=f"Create the directory {path}", on=host, path=path)
        for path in paths
    )
    return (*directories, modes)


def digest(*parts: bytes | str) -> str:
    """Return the sha256 of several inputs, each with its length, so that they cannot be confused."""
    total = hashlib.sha256()
    for part in parts:
        data = former_wording.canonical(part)
        total.update(len(data).to_bytes(8, "big") + data)
    return total.hexdigest()
