"""A guard that lets etcd start only with its latest data, never with an empty directory or an old copy.

A symlink on the machine's own disk points to a marker file in the data directory, and the etcd pod mounts it.
While the data disk is missing, the kubelet cannot start the pod and retries until the disk is back.
Once etcd has run, the marker lies beside the write-ahead log, so that it disappears with it. Without a log,
the first member would found an empty cluster that has the IDs of the real one. The marker cannot be there any
earlier, because etcd replaces that directory when it creates the log. Afterwards it ignores other files.

Administrators may move the data to another disk without kubeboot. A script detects this and renames the
marker, so that etcd cannot start with the leftover copy, which is often hidden below the new mount point.
"""

from __future__ import annotations

import dataclasses
import functools
import posixpath
from collections.abc import Iterable, Sequence

from kubeboot.base import errors, templating
from kubeboot.base.paths import KUBERNETES_DIR
from kubeboot.base.quoting import arg
from kubeboot.components.etcd import local_member, stored_members
from kubeboot.components.etcd.local_member import SEPARATE_LOG
from kubeboot.config.node import NodeSettings
from kubeboot.engine.step import Check, Drift, Ok, Step, StepRef, Target, View
from kubeboot.engine.undo import RemovePath, Undo
from kubeboot.engine.values import Values
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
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
_TITLE = "Guard etcd against starting without its data"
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
    """Only the database is left."""
    lacks_database: bool = False
    """Only a log outside of the subdirectory `member` is left."""
    log_dir: str = ""

    reason = "KB_ETCD_DATA_MISSING"

    @property
    def is_replaceable(self) -> bool:
        """Whether a member that joins again may put new data there."""
        lacks_separate = self.lacks_log and self.log_dir != local_member.default_log_directory(self.path)
        return self.has_mount and not (self.has_other_data or self.lacks_database or lacks_separate)

    @property
    def message(self) -> str:
        """A description of what is missing."""
        if self.point:
            return f"etcd's data is missing: {self.source} is not mounted at {self.point}"
        if self.has_other_data:
            return f"the data in {self.path} is not the data that etcd used when it last ran"
        if self.lacks_log:
            return f"etcd's data is incomplete: {self.log_dir} has no write-ahead log"
        if self.lacks_database:
            return f"etcd's data is incomplete: {self.path} has no database for the log in {self.log_dir}"
        return f"etcd's data is missing: {self.path} is empty"

    @property
    def remedy(self) -> str:
        """How to get the data back."""
        if self.point and self.in_fstab:
            return f"run `sudo mount {arg(self.point)}`"
        if self.point:
            return "mount it there again, and add it to /etc/fstab"
        if self.has_other_data:
            return (
                "put the latest data there; if this data really is the latest: "
                f"`sudo touch {arg(self.marker)}`"
            )
        if self.lacks_log:
            move = f"sudo mv -T {arg(self.path)}/member {arg(self.path)}/incomplete"
            return f"put the log back, or set the rest of the data aside with `{move}`"
        if self.lacks_database:
            move = f"sudo mv -T {arg(self.log_dir)} {arg(self.log_dir)}.incomplete"
            return f"put the database back, or set the log aside with `{move}`"
        return "put the data back"

    @property
    def hint(self) -> str:
        """The remedy, and what to do if there is none."""
        if (self.has_other_data and not self.point) or self.lacks_log or self.lacks_database:
            return self.remedy
        return f"{self.remedy}; etcd then starts automatically within two minutes; {_RESTORE}"


def find_missing(host: HostView) -> MissingData | None:
    """Describe the missing data of this machine's etcd member, or return None if the data is present."""
    link = host.stat(LINK)
    if link is None or not link.target:
        return _missing_without_link(host)
    marker = link.target
    path, is_sealed = _marked_directory(host, marker)
    batch_reads.prefetch(
        host,
        lambda: host.stat(marker),
        lambda: host.stat(f"{path}/member"),
        lambda: local_member.list_raft_files(host, path, "wal"),
    )
    # An administrator may have moved the marker together with the log, and set `wal-dir` in the manifest.
    moved = f"{local_member.find_log_directory(host, path)}/{posixpath.basename(marker)}"
    if host.stat(marker) or (marker.startswith(f"{path}/member/wal/") and host.stat(moved)):
        return _find_incomplete(host, path, is_sealed=is_sealed)
    has_other_data = host.stat(f"{path}/member") is not None
    source, point = _recorded_mount(host)
    mounts = {(mount.source, mount.point) for mount in host.mounts()}
    if not point or (source.partition("[")[0], point) in mounts:
        incomplete = _find_incomplete(host, path, is_sealed=is_sealed)
        return incomplete or MissingData(path, link.target, has_other_data=has_other_data)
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
    return _marked_directory(host, link.target)[0] if link and link.target else ""


def _marked_directory(host: HostView, marker: str) -> tuple[str, bool]:
    """Return the marker's data directory, and whether the marker was put there after etcd had run."""
    directory = posixpath.dirname(marker)
    for suffix in ("/member/wal", "/member"):
        if directory.endswith(suffix):
            return directory.removesuffix(suffix), True
    data_dir, log_dir = local_member.read_separate_log(host)
    return (data_dir, True) if directory == log_dir else (directory, False)


def _find_incomplete(host: HostView, path: str, *, is_sealed: bool) -> MissingData | None:
    """Return None if there are both a log and a database, or if etcd has never run."""
    log_dir, has_member = local_member.find_log_directory(host, path), host.stat(f"{path}/member") is not None
    if local_member.list_files(host, log_dir):
        return None if has_member else MissingData(path, lacks_database=True, log_dir=log_dir)
    if is_sealed or (has_member and stored_members.has_data(host, path)):
        return MissingData(path, lacks_log=has_member, log_dir=log_dir)
    return None


def _missing_without_link(host: HostView) -> MissingData | None:
    """Detect missing data if there is no symlink: a pod that mounts it must have had data."""
    manifest = local_member.read_manifest(host, local_member.ETCD) or b""
    path = local_member.manifest_flags(manifest).get("data-dir", "").rstrip("/")
    if not path:
        return None
    is_empty = LINK.encode() in manifest and host.stat(f"{path}/member") is None
    return _find_incomplete(host, path, is_sealed=False) or (MissingData(path) if is_empty else None)


def _recorded_mount(host: HostView) -> tuple[str, str]:
    """Return the recorded source and mount point. A directory in brackets indicates a bind mount."""
    words = (host.read(MOUNT) or b"").decode(errors="replace").split()
    return (words[0], words[1]) if len(words) > 1 else ("", "")


class MarkData(Step):
    """Allows etcd to start with the contents of its data directory, by pointing the symlink there."""

    data_dir: str

    def check(self, view: View, values: Values) -> Check:
        host = view.host
        batch_reads.prefetch(
            host, lambda: host.stat(LINK), lambda: self._place(host), lambda: self._former_markers(host)
        )
        link, place = host.stat(LINK), self._place(host)
        marker = link.target if link and link.target else ""
        is_marked = posixpath.dirname(marker) == place and host.stat(marker) is not None
        is_recorded = not self._is_separate(place) or host.read(SEPARATE_LOG) == self._record(place)
        if is_marked and is_recorded and (place == self._directory or not self._former_markers(host)):
            return Ok()
        return Drift(f"let etcd start only with the data in {self._directory}")

    def undo(self, view: View) -> Sequence[Undo]:
        place = self._place(view.host)
        return (
            *files.undo_new_parents(view, DIRECTORY),
            *files.undo_tree(view, DIRECTORY),
            *files.undo_path(view, LINK),
            *(files.undo_path(view, SEPARATE_LOG) if self._is_separate(place) else ()),
            RemovePath(f"{place}/{MARKER}"),
        )

    def apply(self, target: Target, values: Values) -> None:
        host, place = target.host, self._place(target.host)
        if self._is_separate(place):
            host.write(SEPARATE_LOG, self._record(place), 0o600)
        host.write(f"{place}/{MARKER}", _TEXT, 0o600)
        host.symlink(LINK, f"{place}/{MARKER}")
        for path in self._former_markers(host) if place != self._directory else ():
            host.remove(path)

    def _former_markers(self, host: HostView) -> list[str]:
        """Return the markers that do not lie beside the log."""
        places = (self._directory, f"{self._directory}/member")
        listings = batch_reads.read_together(functools.partial(host.listdir, place) for place in places)
        found = ((place, name) for place, names in zip(places, listings, strict=True) for name in names)
        return [f"{place}/{name}" for place, name in found if name.startswith(MARKER)]

    @property
    def _directory(self) -> str:
        return self.data_dir.rstrip("/")

    def _place(self, host: HostView) -> str:
        has_log = self._has_log(host)
        return local_member.find_log_directory(host, self._directory) if has_log else self._directory

    def _has_log(self, host: HostView) -> bool:
        return bool(local_member.list_raft_files(host, self._directory, "wal"))

    def _is_separate(self, place: str) -> bool:
        return place not in (self._directory, local_member.default_log_directory(self._directory))

    def _record(self, log_dir: str) -> bytes:
        return local_member.encode_separate_log(self._directory, log_dir)


class MarkRepairedData(MarkData):
    """Lets etcd start with the data of a repair, but not without its log. `way_out` abandons the repair."""

    way_out: str

    def apply(self, target: Target, values: Values) -> None:
        if not self._has_log(target.host):
            raise errors.KubebootError(
                f"the etcd data in {self._directory} has no write-ahead log, so etcd would start empty",
                hint=f"run `sudo kubeboot {self.way_out}` on {target.host.name}",
                reason=MissingData.reason,
            )
        super().apply(target, values)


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
        title=_TITLE,
        on=host,
        requires=frozenset(requires),
        data_dir=data_dir,
    )


def repair_step(host: str, data_dir: str, requires: StepRef, step_id: str, way_out: str) -> Step:
    """Like `mark_step`, for a recovery or restore."""
    return MarkRepairedData(
        id=step_id, title=_TITLE, on=host, requires=frozenset({requires}), data_dir=data_dir, way_out=way_out
    )


def seal_step(host: str, data_dir: str, started: StepRef) -> Step:
    """Return the step that moves the marker beside the log, once the step `started` has seen etcd run."""
    step = mark_step(host, data_dir, {MARKED, started}, SEALED)
    after = frozenset({WATCHED, "etcd/manifest"})  # The manifest says where the log is.
    return dataclasses.replace(step, title="Guard etcd against starting anew", after=after)


def watch_steps(node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps for the script that detects moved data. The path unit also enables the service."""
    return _DATA_CHECK.triggered_steps(
        node.name, templating.read("etcd/data.sh"), requires={MARKED}, kind=WatchData
    )
