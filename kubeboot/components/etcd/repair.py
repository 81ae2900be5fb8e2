"""The steps of `etcd snapshot restore` and `etcd recover`. Each can be interrupted and repeated.

The manifests are moved aside and back: the pods at the end have the same manifests as before, byte for byte,
except for the address of a machine that has moved.
"""

from __future__ import annotations

import dataclasses
import functools
import posixpath
import signal
from collections.abc import Callable, Container, Sequence

from kubeboot.base import errors, unknown, waiting
from kubeboot.components.etcd import local_member, repair_stage, separate_log
from kubeboot.components.etcd.data import waiting_manifest
from kubeboot.components.etcd.local_member import (
    ETCD,
    FORCE_FLAG,
    PARKED_MANIFESTS,
    PODS,
    Note,
    manifest_path,
    parked_path,
    replace_address,
    with_force_flag,
)
from kubeboot.components.node import leave
from kubeboot.components.runtime.external_runtime.service import without_kubelet
from kubeboot.engine.step import Blocked, Check, Drift, Impact, Later, Ok, Step, Target, View
from kubeboot.engine.undo import RemoveTree, Undo
from kubeboot.engine.values import Values
from kubeboot.host.api import HostTarget, HostView
from kubeboot.host.model import EtcdRestore
from kubeboot.kube.etcd import etcd_api
from kubeboot.kube.etcd.etcd_api import Member
from kubeboot.steps import files, objects, pod_logs
from kubeboot.steps.restarts import API_SERVER, KUBELET_UNIT, PAUSED_API_SERVER

_MODE = 0o600


@dataclasses.dataclass(frozen=True)
class PodsEnded:
    """The kubelet has stopped the pods without a manifest."""

    deadline: float = 120.0
    sentence: str = "the control plane's pods to stop"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        running = sorted({c.name for c in view.host.containers() if c.pid and c.name in PODS})
        return f"still running: {', '.join(running)}" if running else None

    def explain(self, view: View) -> str:
        return view.host.journal_tail("kubelet.service", 8)


PATIENCE = 60.0
"""Seconds allowed for the kubelet to stop the pods of removed and changed manifests."""


def _running(host: HostView, names: Container[str]) -> frozenset[int]:
    return frozenset(c.pid for c in host.containers() if c.pid and c.name in names)


def _require_end(target: Target, pids: frozenset[int]) -> None:
    """Stop these containers if the kubelet does not. A new kubelet stops none until it reaches the API."""

    def ended() -> waiting.NotYet | None:
        return waiting.NotYet("they are still running") if pids & _running(target.host, PODS) else None

    expired = waiting.poll(ended, PodsEnded.sentence, PATIENCE, interval=0.5, report=waiting.silently)
    if expired is not None and (kept := pids & _running(target.host, PODS)):
        target.host.stop(KUBELET_UNIT)
        for pid in kept:
            target.host.kill(pid, signal.SIGTERM)
        target.host.start(KUBELET_UNIT)


def unmoved_path(name: str) -> str:
    """Return where a repair keeps a manifest with the machine's former address."""
    return f"{parked_path(name)}.unmoved"


class StopStaticPods(Step):
    """etcd and the control plane are stopped on this machine; their manifests are kept.

    `moved` holds the machine's former and current address. The manifests get the current one.
    """

    moved: tuple[str, str] | None = None
    impact: Impact = Impact.API_GAP

    def check(self, view: View, values: Values) -> Check:
        running = [name for name in PODS if view.host.stat(manifest_path(name))]
        return Drift(f"stop {', '.join(running)} on this machine", "remove") if running else Ok()

    def undo(self, view: View) -> Sequence[Undo]:
        manifests = (manifest_path(name) for name in PODS if view.host.stat(manifest_path(name)))
        return tuple(undo for path in manifests for undo in files.undo_path(view, path))

    def apply(self, target: Target, values: Values) -> None:
        """Move the manifests aside. An existing copy is the original and is never overwritten.

        A pending etcd manifest takes effect now; otherwise it would do so in the middle of the repair.
        An API server that an interrupted run has paused starts again with the others.
        """
        running, waiting = _running(target.host, PODS), waiting_manifest(target.host)
        for name in PODS:
            data = (name == ETCD and target.host.read(waiting)) or target.host.read(manifest_path(name))
            if data is None and manifest_path(name) == API_SERVER:
                data = target.host.read(PAUSED_API_SERVER)
            if data is not None and target.host.stat(parked_path(name)) is None:
                if self.moved:
                    target.host.write(unmoved_path(name), data, _MODE)
                target.host.write(parked_path(name), self._with_current_address(data), _MODE)
            target.host.remove(manifest_path(name))
        target.host.remove(waiting)
        _require_end(target, running)

    def _with_current_address(self, manifest: bytes) -> bytes:
        return manifest if self.moved is None else replace_address(manifest, *self.moved)


@dataclasses.dataclass(frozen=True)
class SingleMember:
    """etcd runs on this machine as the only member; unless `forced`, without --force-new-cluster.

    `member` is the member's name, because a restore changes its ID.
    """

    node: str
    member: str
    forced: bool = False
    deadline: float = 240.0
    sentence: str = "etcd to run on this machine as the only member"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        members = view.etcd.members()
        others = [member.label for member in members if member.name != self.member]
        if others:
            return f"etcd still has the members {', '.join(others)}"
        is_forced = any(FORCE_FLAG in process.cmdline for process in view.host.processes())
        return "etcd still runs with --force-new-cluster" if is_forced and not self.forced else None

    def explain(self, view: View) -> str:
        return pod_logs.last_log_lines(view.host, self.node, (ETCD,))


class ForceSingleMember(Step):
    """etcd has run once with --force-new-cluster, which makes this machine the only member.

    Only this machine can reach it then, so that the recovery can still be abandoned.
    """

    condition: SingleMember
    impact: Impact = Impact.API_GAP

    def check(self, view: View, values: Values) -> Check:
        drift = Drift("run etcd once with --force-new-cluster", "change")
        if view.host.stat(manifest_path(ETCD)) is None:
            return drift
        # An etcd without a quorum does not list its members.
        return Ok() if unknown.attempt(lambda: self.condition.unmet_reason(view, values)) is None else drift

    def undo(self, view: View) -> Sequence[Undo]:
        return files.undo_path(view, manifest_path(ETCD))

    def apply(self, target: Target, values: Values) -> None:
        data = target.host.read(parked_path(ETCD))
        member = local_member.find_member(target.host)
        if data is None or member is None:
            raise errors.KubebootError(
                f"the saved copy of etcd's manifest, {parked_path(ETCD)}, does not exist",
                hint="restore this machine's etcd manifest to that path, then run the same command again",
                reason="KB_ETCD_REPAIR",
            )
        forced = local_member.isolated(with_force_flag(data), member.address)
        target.host.write(manifest_path(ETCD), forced, _MODE)


class StartStaticPods(Step):
    """Moves the manifests back into place."""

    names: tuple[str, ...]

    def check(self, view: View, values: Values) -> Check:
        if view.host.stat(PARKED_MANIFESTS) is None:
            return Later("the control plane shutdown")
        stopped = [
            name for name, data in self._originals(view.host) if view.host.read(manifest_path(name)) != data
        ]
        return Drift(f"start {', '.join(stopped)}") if stopped else Ok()

    def undo(self, view: View) -> Sequence[Undo]:
        return tuple(undo for name in self.names for undo in files.undo_path(view, manifest_path(name)))

    def apply(self, target: Target, values: Values) -> None:
        originals = self._originals(target.host)
        changed = [
            name for name, data in originals if target.host.read(manifest_path(name)) not in (None, data)
        ]
        running = _running(target.host, changed)
        for name, data in originals:
            target.host.write(manifest_path(name), data, _MODE)
        _require_end(target, running)

    def _originals(self, view: HostView) -> list[tuple[str, bytes]]:
        manifests = ((name, view.read(parked_path(name))) for name in self.names)
        return [(name, data) for name, data in manifests if data is not None]


Guard = Callable[[HostView], None]
"""Raises if the repair must not pass its point of no return."""


class ServeNewData(StartStaticPods):
    """Starts etcd with the new data, which is the repair's point of no return."""

    note: Note
    guard: Guard | None = dataclasses.field(default=None, repr=False, compare=False)

    def apply(self, target: Target, values: Values) -> None:
        if self.guard:
            self.guard(target.host)
        super().apply(target, values)
        target.host.write(repair_stage.FINAL_FILE, self.note.encode(), _MODE)


class MoveEndpointHere(leave.MoveEndpoint):
    """The cluster's endpoint is this machine, once its API server is ready."""

    def check(self, view: View, values: Values) -> Check:
        return objects.check_api(view, functools.partial(super().check, view, values))


class RemoveOtherMembers(Step):
    """Removes the other etcd members before the data is replaced, so they cannot continue with the old data.

    If etcd had no leader, members cannot be removed.
    """

    member: str
    """The name of this machine's member."""
    had_leader: bool

    def check(self, view: View, values: Values) -> Check:
        names = [member.label for member in self._others(view.etcd.members())] if self.had_leader else []
        return Drift(f"remove {', '.join(names)} from etcd", "remove") if names else Ok()

    def apply(self, target: Target, values: Values) -> None:
        """Remove the members that are down first, because each removal needs a quorum of running members."""
        with target.etcd.exclusively():
            others = self._others(target.etcd.members())
            for other in sorted(others, key=lambda member: target.etcd.health_problem(member) is None):
                etcd_api.remove_member(target.etcd, other)

    def _others(self, members: Sequence[Member]) -> list[Member]:
        return [member for member in members if member.name != self.member]


# The data directory: a backup copy, or new data from a snapshot.

LOG_BYTES = 128 << 20
"""Bytes that etcd allocates for its log."""


class BackUpData(Step):
    """A copy of the data from before a recovery, in the same directory."""

    data_dir: str
    kept: str

    def check(self, view: View, values: Values) -> Check:
        if view.host.stat(self.kept):
            return Ok()
        needed = data_size(view.host, self.data_dir)
        return check_space(view.host, self.data_dir, needed) or Drift(f"copy to {self.kept}")

    def undo(self, view: View) -> Sequence[Undo]:
        return (RemoveTree(self.kept), RemoveTree(f"{self.kept}.partial"))

    def apply(self, target: Target, values: Values) -> None:
        partial = f"{self.kept}.partial"
        if target.host.stat(self.kept):
            return
        target.host.remove_tree(partial)
        target.host.copy_tree(f"{self.data_dir}/member", partial)
        log_dir = local_member.find_log_directory(target.host, self.data_dir)
        if log_dir != local_member.default_log_directory(self.data_dir):
            target.host.remove_tree(f"{partial}/wal")
            target.host.copy_tree(log_dir, f"{partial}/wal")
        target.host.rename(partial, self.kept)


UNSEEN_REVISIONS = 10**9
"""More revisions than a cluster writes after a snapshot."""


def revision_bump(saved: int, last: int, now: float) -> int:
    """Return how much a restore must raise the snapshot's revision `saved` to exceed all that clients saw.

    A kubelet that has seen a higher revision waits for it, and receives no pod updates until then. A fixed
    bump is not enough for a second restore, and the data of the first may be gone. The cluster therefore
    resumes at the time `now` in microseconds, which grows faster than any revision. If the clock is behind,
    it resumes above the `last` revision on this machine.
    """
    known, by_clock = max(saved, last), int(now * 1_000_000)
    return (by_clock if by_clock > known else known + UNSEEN_REVISIONS) - saved


def staging_path(data_dir: str) -> str:
    """Return the directory in which a repair prepares the new data."""
    return f"{data_dir}/restoring"


class DataStep(Step):
    """A step that works on the new data of the restore in `note`."""

    data_dir: str
    note: Note

    def undo(self, view: View) -> Sequence[Undo]:
        return (RemoveTree(self._staging),)

    def _is_restored(self, view: HostView) -> bool:
        moved = view.stat(self.note.kept) is not None or not self.note.had_data
        return moved and view.stat(f"{self.data_dir}/member") is not None

    def _prepare(self, host: HostTarget, tool: EtcdRestore) -> None:
        host.remove_tree(self._staging)
        with without_kubelet(host):
            host.restore_snapshot(self.note.source, self._staging, tool)
        host.rename(f"{self._staging}/member", self._prepared)

    @property
    def _staging(self) -> str:
        return staging_path(self.data_dir)

    @property
    def _prepared(self) -> str:
        """The complete new data. The name has this restore's timestamp, so no other restore uses it."""
        return f"{self._staging}/replaces-{posixpath.basename(self.note.kept)}"


class PrepareData(DataStep):
    """Creates the new data from the snapshot while etcd still runs, so that a failure causes no outage."""

    tool: EtcdRestore

    def check(self, view: View, values: Values) -> Check:
        if self._is_restored(view.host) or view.host.stat(self._prepared):
            return Ok()
        snapshot = self.note.source
        stat = view.host.stat(snapshot)
        if stat is None:
            return Blocked(f"{snapshot} does not exist", "specify an existing snapshot", "KB_SNAPSHOT")
        return check_space(view.host, self.data_dir, stat.size + LOG_BYTES) or Drift(
            f"create {self._staging} from {snapshot}"
        )

    def apply(self, target: Target, values: Values) -> None:
        self._prepare(target.host, self.tool)


class RestoreData(DataStep):
    """Moves the old data aside, and the prepared data into its place."""

    def check(self, view: View, values: Values) -> Check:
        if self._is_restored(view.host):
            return Drift(f"remove {self._staging}", "remove") if view.host.stat(self._staging) else Ok()
        backup = f", keep the old data in {self.note.kept}" if self.note.had_data else ""
        return Drift(f"create {self.data_dir} from {self.note.source}{backup}", "change")

    def apply(self, target: Target, values: Values) -> None:
        if not self._is_restored(target.host):
            if target.host.stat(self.note.kept) is None and self.note.had_data:
                target.host.rename(f"{self.data_dir}/member", self.note.kept)
            log_dir = local_member.find_log_directory(target.host, self.data_dir)
            separate_log.install(target.host, self._prepared, self.data_dir, log_dir, f"{self.note.kept}-wal")
            target.host.rename(self._prepared, f"{self.data_dir}/member")
        target.host.remove_tree(self._staging)


def data_size(view: HostView, data_dir: str) -> int:
    """Return the size of a member's database and write-ahead log, in bytes."""
    folders = (f"{data_dir}/member/snap", local_member.find_log_directory(view, data_dir))
    stats = (view.stat(f"{folder}/{name}") for folder in folders for name in view.listdir(folder))
    return sum(stat.size for stat in stats if stat is not None)


def check_space(view: HostView, path: str, needed: int) -> Blocked | None:
    """Return Blocked if the disk of etcd's data has fewer free bytes than `needed`."""
    free = view.free_bytes(path)
    if free >= needed:
        return None
    return Blocked(
        f"{path} has {free >> 20} MiB free, but {needed >> 20} MiB are needed",
        f"free up disk space there; {path}/before-* are old copies of etcd's data",
        "KB_DISK",
    )
