"""The steps that abandon an unfinished `etcd recover` or `etcd snapshot restore`.

The former data is moved back, not copied. Once its member has run again, no repeated run can therefore
replace it with an older copy, which would make the member forget entries that it has acknowledged.
"""

from __future__ import annotations

import posixpath

from kubeboot.components.etcd import data, local_member, recovery, repair, repair_stage
from kubeboot.components.etcd.local_member import PODS, LocalMember, Note
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostTarget, HostView


class PutDataBack(Step):
    """The member's directory holds what it held before the repair, and the repair's copies are gone."""

    member: LocalMember
    note: Note

    def check(self, view: View, values: Values) -> Check:
        if repair_stage.has_replaced_data(view.host, self.note, self.member):
            former = f"move {self.note.kept} back to" if self.note.had_data else "remove"
            return Drift(f"{former} {self._directory}", "change")
        left = [path for path in (*self._files, *self._trees) if view.host.stat(path)]
        return Drift(f"remove {', '.join(left)}", "remove") if left else Ok()

    def apply(self, target: Target, values: Values) -> None:
        host = target.host
        if repair_stage.has_replaced_data(host, self.note, self.member):
            if self.note.lacked_data and (link := host.stat(data.LINK)) and link.target:
                host.remove(link.target)
            if host.read(repair_stage.FINAL_FILE) == self.note.encode() and host.stat(self._directory):
                host.rename(self._directory, f"{self.note.kept}.abandoned")
            host.remove_tree(self._directory)
            if self.note.had_data:
                self._put_log_back(host)
                host.rename(self.note.kept, self._directory)
        for path in self._files:
            host.remove(path)
        for path in self._trees:
            host.remove_tree(path)

    def _put_log_back(self, host: HostTarget) -> None:
        """Files are copied one by one, because a separate log's directory may be a mount point."""
        log_dir = local_member.find_log_directory(host, self.member.data_dir)
        if log_dir == local_member.default_log_directory(self.member.data_dir):
            return
        saved = f"{self.note.kept}/wal" if self.note.verb == "recover" else f"{self.note.kept}-wal"
        if logs := local_member.list_files(host, saved):
            for path in local_member.list_files(host, log_dir):
                host.remove(path)
            for path in logs:
                host.copy_file(path, f"{log_dir}/{posixpath.basename(path)}", host.sha256(path) or "", 0o600)
            host.rename(saved, f"{self.note.kept}.copied-wal")

    @property
    def _directory(self) -> str:
        return f"{self.member.data_dir}/member"

    @property
    def _files(self) -> tuple[str, ...]:
        snapshot = recovery.snapshot_path(self.member.data_dir)
        return snapshot, f"{snapshot}.part"

    @property
    def _trees(self) -> tuple[str, ...]:
        kept, alone = self.note.kept, self.note.intermediate
        partial = (f"{path}.partial" for path in (kept, f"{kept}-wal", f"{alone}-wal"))
        staging = repair.staging_path(self.member.data_dir)
        return staging, alone, f"{alone}-wal", f"{kept}.copied-wal", *partial


class MarkFormerData(data.MarkData):
    """Lets etcd start with the former data, unless that has no log."""

    def check(self, view: View, values: Values) -> Check:
        return super().check(view, values) if self._has_log(view.host) else Ok()


class StartFormerPods(repair.StartStaticPods):
    """Moves the manifests back into place, as they were before the repair changed their address."""

    def check(self, view: View, values: Values) -> Check:
        return super().check(view, values) if self._originals(view.host) else Ok()

    def _originals(self, view: HostView) -> list[tuple[str, bytes]]:
        parked = super()._originals(view)
        return [(name, view.read(repair.unmoved_path(name)) or manifest) for name, manifest in parked]


def steps(host: str, member: LocalMember, note: Note, requires: str, *, stops: bool) -> tuple[Step, ...]:
    """Return the steps in their order. The pods are left running unless the plan `stops` them."""
    stop = repair.StopStaticPods(
        id="undo/stopped", title="Stop the local etcd member", on=host, requires=frozenset({requires}),
        settle=repair.PodsEnded(), cost=5.0,
    )  # fmt: skip
    back = PutDataBack(
        id="undo/data", title="Put the former etcd data back", on=host,
        requires=frozenset({stop.id if stops else requires}), member=member, note=note,
    )  # fmt: skip
    mark = MarkFormerData(
        id="undo/data-marker", title="Guard etcd against starting without its data", on=host,
        requires=frozenset({back.id}), data_dir=member.data_dir,
    )  # fmt: skip
    marks = () if note.lacked_data or not note.had_data else (mark,)
    start = StartFormerPods(
        id="undo/started", title="Put the static pod manifests back", on=host,
        requires=frozenset(step.id for step in (back, *marks)),
        names=tuple(reversed(PODS)),
    )  # fmt: skip
    return (*((stop,) if stops else ()), back, *marks, start)
