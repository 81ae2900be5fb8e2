"""A guard that lets etcd start only with its latest data, never with an empty directory or an old copy.

A symlink on the machine's own disk points to a marker file in the data directory, and the etcd pod mounts it.
While the data disk is missing, the kubelet cannot start the pod and retries until the disk is back.

Administrators may move the data to another disk without kubeboot. A script detects this and renames the
marker, so that etcd cannot start with the leftover copy, which is often hidden below the new mount point.
"""

from __future__ import annotations

import dataclasses
import posixpath
from collections.abc import Iterable, Sequence

from kubeboot import render
from kubeboot.components.etcd import local_member
from kubeboot.config.node import NodeSettings
from kubeboot.engine.step import Check, Drift, Ok, Step, StepRef, Target, View
from kubeboot.engine.undo import RemovePath, Undo
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.steps import files, units
from kubeboot.steps.node_service import NodeService

DIRECTORY = "/etc/kubernetes/etcd-data"
LINK = f"{DIRECTORY}/marker"
"""The symlink to the marker file in the data directory."""
MARKER = "kubeboot-marker"
"""The prefix of the marker file's name."""
MOUNT = f"{DIRECTORY}/mount"
"""Records the source and mount point of the file system that holds the data."""
SCRIPT = "/usr/local/lib/kubeboot/etcd-data"
SERVICE = "kubeboot-etcd-data.service"
WATCH = "kubeboot-etcd-data.path"
MARKED, WATCHED = "etcd/data-marker", "etcd/data-watch"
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
    "if the data is lost, run `sudo kubeboot etcd snapshot restore latest` or, if other etcd members are "
    "running, run `sudo kubeboot reset --force` and join again"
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

    reason = "KB_ETCD_DATA_MISSING"

    @property
    def is_replaceable(self) -> bool:
        """Whether a member that joins again may put new data there."""
        return self.has_mount and not self.has_other_data

    @property
    def message(self) -> str:
        """A description of what is missing."""
        if self.point:
            return f"etcd's data is missing: {self.source} is not mounted at {self.point}"
        if self.has_other_data:
            return f"the data in {self.path} is not the data that etcd used when it last ran"
        return f"etcd's data is missing: {self.path} is empty"

    @property
    def hint(self) -> str:
        """How to get the data back."""
        if self.point:
            mount = (
                f"run `sudo mount {self.point}`"
                if self.in_fstab
                else "mount it there again, and add it to /etc/fstab"
            )
            return f"{mount}; etcd then starts automatically within two minutes; {_RESTORE}"
        if self.has_other_data:
            return f"put the latest data there; if this data really is the latest: `sudo touch {self.marker}`"
        return f"put the data back; etcd then starts automatically within two minutes; {_RESTORE}"


def find_missing(host: HostView) -> MissingData | None:
    """Describe the missing data of this machine's etcd member, or return None if the data is present."""
    link = host.stat(LINK)
    if link is None or not link.target:
        return _missing_without_link(host)
    if host.stat(link.target) is not None:
        return None
    path = posixpath.dirname(link.target)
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


@dataclasses.dataclass(frozen=True, kw_only=True)
class MarkData(Step):
    """Allows etcd to start with the contents of its data directory, by pointing the symlink there."""

    data_dir: str

    def check(self, view: View, values: Values) -> Check:
        link = view.host.stat(LINK)
        marker = link.target if link and link.target else ""
        if posixpath.dirname(marker) == self._directory and view.host.stat(marker) is not None:
            return Ok()
        return Drift(f"let etcd start only with the data in {self._directory}")

    def undo(self, view: View) -> Sequence[Undo]:
        return (
            *files.undo_new_parents(view, DIRECTORY),
            *files.undo_tree(view, DIRECTORY),
            *files.undo_path(view, LINK),
            RemovePath(self._marker),
        )

    def apply(self, target: Target, values: Values) -> None:
        target.host.write(self._marker, _TEXT, 0o600)
        target.host.symlink(LINK, self._marker)

    @property
    def _directory(self) -> str:
        return self.data_dir.rstrip("/")

    @property
    def _marker(self) -> str:
        return f"{self._directory}/{MARKER}"


@dataclasses.dataclass(frozen=True, kw_only=True)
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


def watch_steps(node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps for the script that detects moved data. The path unit also enables the service."""
    return _DATA_CHECK.triggered_steps(
        node.name, render.read("etcd/data.sh"), requires={MARKED}, kind=WatchData
    )
