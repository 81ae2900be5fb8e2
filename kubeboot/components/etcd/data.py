"""A guard that lets etcd start only with its latest data, never with an empty directory or an old copy.

A symlink on the machine's own disk points to a marker file in the data directory, and the etcd pod mounts it.
While the data disk is missing, the kubelet cannot start the pod and retries until the disk is back.
Once etcd has run, the marker lies in the subdirectory `member`, so that it disappears with the data. Without
its data, the first member would found an empty cluster that has the IDs of the real one.

Administrators may move the data to another disk without kubeboot. A script detects this and renames the
marker, so that etcd cannot start with the leftover copy, which is often hidden below the new mount point.
"""

from __future__ import annotations

import dataclasses
import posixpath
from collections.abc import Iterable, Sequence

from kubeboot import render
from kubeboot.components.etcd import local_member, stored_members
from kubeboot.config.node import NodeSettings
from kubeboot.engine.step import Check, Drift, Ok, Step, StepRef, Target, View
from kubeboot.engine.undo import RemovePath, Undo
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.paths import KUBERNETES_DIR
from kubeboot.steps import files, units
from kubeboot.steps.node_service import NodeService

DIRECTORY = f"{KUBERNETES_DIR}/etcd-data"
LINK = f"{DIRECTORY}/marker"
"""The symlink to the marker file in the data directory."""
MARKER = "kubeboot-marker"
"""The prefix of the marker file's name."""
MOUNT = f"{DIRECTORY}/mount"
"""Records the source and mount point of the file system that holds the data."""
SCRIPT = "/usr/local/lib/kubeboot/etcd-data"
SERVICE = "kubeboot-etcd-data.service"
WATCH = "kubeboot-etcd-data.path"
MARKED, SEALED, WATCHED = "etcd/data-marker", "etcd/data-sealed", "etcd/data-watch"
_DATA_CHECK = NodeService(
    purpose="checks the location of etcd's data",
    script=SCRIPT,
    service=SERVICE,
    trigger=WATCH,
    script_step="etcd/data-script",
    service_step="etcd/data-service",
    trigger_step="etcd/data-path",
    start_step=WATCHED,
)
_TEXT = b"kubeboot starts etcd only where this file lies beside its data.\n"
_RESTORE = (
    "if the data is lost, `kubeboot up` copies it from the other etcd members; if there are none, run "
    "`sudo kubeboot etcd snapshot restore latest`"
)


def waiting_manifest(host: HostView) -> str:
    """Return the path of the pending manifest that the script installs before etcd's next start.

    The file is named after the digest of the manifest that it replaces.
    """
    return f"{DIRECTORY}/{host.sha256(local_member.manifest_path(local_member.ETCD))}.yaml"


@dataclasses.dataclass(frozen=True)
class MissingData:
    """etcd's data is missing from its directory. `marker` is the marker file that should be there.

    `source` and `point` describe the lost mount that held the data. `has_mount`: something is mounted there.
    """

    path: str
    marker: str = ""
    source: str = ""
    point: str = ""
    has_mount: bool = True
    in_fstab: bool = False
    has_other_data: bool = False
    """The directory holds another member's data or an old copy."""
    lacks_log: bool = False
    """Only a part of the data is left."""

    reason = "KB_ETCD_DATA_MISSING"

    @property
    def is_replaceable(self) -> bool:
        """Whether a member that joins again may put new data there."""
        return self.has_mount and not (self.has_other_data or self.lacks_log)

    @property
    def message(self) -> str:
        """A description of what is missing."""
        if self.point:
            return f"etcd's data is missing: {self.source} is not mounted at {self.point}"
        if self.has_other_data:
            return f"the data in {self.path} is not the data that etcd used when it last ran"
        if self.lacks_log:
            return f"etcd's data is incomplete: {self.path}/member/wal has no write-ahead log"
        return f"etcd's data is missing: {self.path} is empty"

    @property
    def remedy(self) -> str:
        """How to get the data back."""
        if self.point and self.in_fstab:
            return f"run `sudo mount {self.point}`"
        if self.point:
            return "mount it there again, and add it to /etc/fstab"
        if self.has_other_data:
            return f"put the latest data there; if this data really is the latest: `sudo touch {self.marker}`"
        if self.lacks_log:
            move = f"sudo mv -T {self.path}/member {self.path}/incomplete"
            return f"put the log back, or set the rest of the data aside with `{move}`"
        return "put the data back"

    @property
    def hint(self) -> str:
        """The remedy, and what to do if there is none."""
        if (self.has_other_data and not self.point) or self.lacks_log:
            return self.remedy
        return f"{self.remedy}; etcd then starts automatically within two minutes; {_RESTORE}"


def find_missing(host: HostView) -> MissingData | None:
    """Describe the missing data of this machine's etcd member, or return None if the data is present."""
    link = host.stat(LINK)
    if link is None or not link.target:
        return _missing_without_link(host)
    path, is_sealed = _marked_directory(link.target)
    if host.stat(link.target) is not None:
        has_log = local_member.list_raft_files(host, path, "wal")
        lacks_log = not has_log and (is_sealed or stored_members.has_data(host, path))
        return MissingData(path, link.target, lacks_log=True) if lacks_log else None
    has_other_data = host.stat(f"{path}/member") is not None
    source, point = _recorded_mount(host)
    mounts = {(mount.source, mount.point) for mount in host.mounts()}
    if not point or (source.partition("[")[0], point) in mounts:
        return MissingData(path, link.target, has_other_data=has_other_data)
    fstab = (host.read("/etc/fstab") or b"").decode(errors="replace").splitlines()
    return MissingData(
        path,
        link.target,
        source,
        point,
        has_mount=any(found == point for _, found in mounts),
        in_fstab=any(line.split()[1:2] == [point] for line in fstab),
        has_other_data=has_other_data,
    )


def marked_directory(host: HostView) -> str:
    """Return the data directory that the symlink leads to, or "" without the symlink."""
    link = host.stat(LINK)
    return _marked_directory(link.target)[0] if link and link.target else ""


def _marked_directory(marker: str) -> tuple[str, bool]:
    """Return the marker's data directory, and whether the marker lies in its subdirectory `member`."""
    directory = posixpath.dirname(marker)
    return directory.removesuffix("/member"), directory.endswith("/member")


def _missing_without_link(host: HostView) -> MissingData | None:
    """Detect missing data when the symlink was removed: a pod that mounts it must have had data."""
    manifest = local_member.read_manifest(host, local_member.ETCD)
    if manifest is None or LINK.encode() not in manifest:
        return None
    path = local_member.manifest_flags(manifest)["data-dir"].rstrip("/")
    return None if host.stat(f"{path}/member") else MissingData(path)


def _recorded_mount(host: HostView) -> tuple[str, str]:
    """Return the recorded source and mount point. A directory in brackets indicates a bind mount."""
    words = (host.read(MOUNT) or b"").decode(errors="replace").split()
    return (words[0], words[1]) if len(words) > 1 else ("", "")


class MarkData(Step):
    """Allows etcd to start with the contents of its data directory, by pointing the symlink there."""

    data_dir: str

    def check(self, view: View, values: Values) -> Check:
        link = view.host.stat(LINK)
        marker = link.target if link and link.target else ""
        is_marked = posixpath.dirname(marker) == self._place(view.host) and view.host.stat(marker) is not None
        if is_marked and not self._former_markers(view.host):
            return Ok()
        return Drift(f"let etcd start only with the data in {self._directory}")

    def undo(self, view: View) -> Sequence[Undo]:
        return (
            *files.undo_new_parents(view, DIRECTORY),
            *files.undo_tree(view, DIRECTORY),
            *files.undo_path(view, LINK),
            RemovePath(f"{self._place(view.host)}/{MARKER}"),
        )

    def apply(self, target: Target, values: Values) -> None:
        host, place = target.host, self._place(target.host)
        host.write(f"{place}/{MARKER}", _TEXT, 0o600)
        host.symlink(LINK, f"{place}/{MARKER}")
        for path in self._former_markers(host):
            host.remove(path)

    def _former_markers(self, host: HostView) -> list[str]:
        names = host.listdir(self._directory) if self._place(host) != self._directory else ()
        return [f"{self._directory}/{name}" for name in names if name.startswith(MARKER)]

    @property
    def _directory(self) -> str:
        return self.data_dir.rstrip("/")

    def _place(self, host: HostView) -> str:
        has_run = local_member.list_raft_files(host, self._directory, "wal")
        return f"{self._directory}/member" if has_run else self._directory


class WatchData(units.EnsureActive):
    """The script runs when etcd's manifest is written and when the kubelet starts, and has run once."""

    def check(self, view: View, values: Values) -> Check:
        watch = super().check(view, values)
        is_due = isinstance(watch, Ok) and view.host.unit(SERVICE).never_ran
        return Drift(f"run {SERVICE}") if is_due else watch

    def apply(self, target: Target, values: Values) -> None:
        super().apply(target, values)
        target.host.start(SERVICE)


def mark_step(host: str, data_dir: str, requires: Iterable[StepRef], step_id: str = MARKED) -> Step:
    """Return the step that allows etcd to start with the contents of `data_dir`."""
    return MarkData(
        id=step_id,
        title="Guard etcd against starting without its data",
        on=host,
        requires=frozenset(requires),
        data_dir=data_dir,
    )


def seal_step(host: str, data_dir: str, started: StepRef) -> Step:
    """Return the step that moves the marker into the data, once the step `started` has seen etcd run."""
    step = mark_step(host, data_dir, {MARKED, started}, SEALED)
    return dataclasses.replace(step, title="Guard etcd against starting anew", after=frozenset({WATCHED}))


def watch_steps(node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps for the script that detects moved data. The path unit also enables the service."""
    return _DATA_CHECK.triggered_steps(
        node.name, render.read("etcd/data.sh"), requires={MARKED}, kind=WatchData
    )
