"""How `etcd recover` continues with one member, at a revision above all that clients have seen.

A survivor may have lagged, and a kubelet that has seen a higher revision would miss changes. Only a restore
can raise the revision, but it reads nothing but a database, which lacks the entries that are only in the
write-ahead log. So etcd first runs with --force-new-cluster and applies them, and its snapshot is restored.

A repeated run begins again with whatever data is in place, once it has finished an interrupted exchange.
"""

from __future__ import annotations

import dataclasses
import time
from collections.abc import Sequence

from kubeboot.components.etcd import data, repair, upgrade_snapshot
from kubeboot.components.etcd.local_member import LocalMember, Note
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.undo import RemovePath, Undo
from kubeboot.engine.values import Values
from kubeboot.host.model import EtcdRestore
from kubeboot.host.open_file import open_file
from kubeboot.kube.etcd import etcd_snapshot

DONE = "recover/leftovers"
_UNDO = "etcd recover --undo"


def snapshot_path(data_dir: str) -> str:
    """Return the path of the snapshot from which a recovery creates the new data."""
    return f"{data_dir}/recovering.db"


class PrepareRaisedData(repair.DataStep):
    """Creates the new data from a snapshot of the running member, which is saved anew for each attempt."""

    member: LocalMember

    def check(self, view: View, values: Values) -> Check:
        if self._is_restored(view.host) or view.host.stat(self._prepared):
            return Ok()
        needed = upgrade_snapshot.needed_bytes(view.host, self.member) + repair.LOG_BYTES
        return repair.check_space(view.host, self.data_dir, needed) or Drift(
            f"create {self._staging} with a higher revision, so that all clients list their objects again"
        )

    def undo(self, view: View) -> Sequence[Undo]:
        return (*super().undo(view), RemovePath(self.note.source), RemovePath(f"{self.note.source}.part"))

    def apply(self, target: Target, values: Values) -> None:
        host, member, path = target.host, self.member, self.note.source
        upgrade_snapshot.save(host, member, path, "the recovery is not finished")
        snapshot = open_file(host, path)
        saved = etcd_snapshot.revision_in(snapshot, path) if snapshot else 0
        bump = repair.revision_bump(saved, 0, time.time())
        token = f"kubeboot-{saved}-{bump}"  # etcd derives the new IDs from it.
        self._prepare(host, EtcdRestore(member.image, member.name, member.peer_url, token, bump))


class ExchangeData(repair.RestoreData):
    """Moves the prepared data into place. With `only_resumes`, it does so only if that has begun."""

    only_resumes: bool = False

    def check(self, view: View, values: Values) -> Check:
        if self.only_resumes and view.host.stat(self.note.kept) is None:
            return Ok()
        result = super().check(view, values)
        return Drift(f"continue with {self._staging}", "change") if isinstance(result, Drift) else result


class RemoveLeftovers(repair.DataStep):
    """Removes the snapshot and the data that it was taken from. The copy from before the recovery stays."""

    def check(self, view: View, values: Values) -> Check:
        left = [path for path in self._paths if view.host.stat(path)]
        return Drift(f"remove {', '.join(left)}", "remove") if left else Ok()

    def apply(self, target: Target, values: Values) -> None:
        snapshot, *trees = self._paths
        target.host.remove(snapshot)
        for path in trees:
            target.host.remove_tree(path)

    @property
    def _paths(self) -> tuple[str, ...]:
        return self.note.source, f"{self.note.kept}-wal", self.note.kept


def steps(host: str, member: LocalMember, note: Note) -> tuple[Step, ...]:
    """Return the steps between the stop of the static pods and their start."""
    data_dir, forced = member.data_dir, repair.SingleMember(host, member.name, forced=True)
    own = dataclasses.replace(note, source=snapshot_path(data_dir), kept=note.intermediate)
    return (
        repair.BackUpData(
            id="recover/copy", title="Back up etcd data", on=host, requires=frozenset({"recover/stopped"}),
            data_dir=data_dir, kept=note.kept,
        ),
        ExchangeData(
            id="recover/resumed", title="Finish an interrupted exchange of the etcd data", on=host,
            requires=frozenset({"recover/copy"}), data_dir=data_dir, note=own, only_resumes=True,
        ),
        data.repair_step(host, data_dir, "recover/resumed", "recover/data-marker", _UNDO),
        repair.ForceSingleMember(
            id="recover/alone", title="Make this machine the only etcd member", on=host,
            requires=frozenset({"recover/data-marker", "recover/kubelet"}),
            condition=forced, settle=forced, cost=5.0,
        ),
        PrepareRaisedData(
            id="recover/prepared", title="Raise the revision of the etcd data", on=host,
            requires=frozenset({"recover/alone"}), data_dir=data_dir, note=own, member=member, cost=3.0,
        ),
        repair.StopStaticPods(
            id="recover/stopped-again", title="Stop the local etcd member", on=host,
            requires=frozenset({"recover/prepared"}), settle=repair.PodsEnded(), cost=5.0,
        ),
        ExchangeData(
            id="recover/data", title="Exchange the etcd data", on=host,
            requires=frozenset({"recover/stopped-again"}), data_dir=data_dir, note=own,
        ),
        data.repair_step(host, data_dir, "recover/data", "recover/new-marker", _UNDO),
        RemoveLeftovers(
            id=DONE, title="Remove the intermediate copies of the etcd data", on=host,
            requires=frozenset({"recover/new-marker"}), data_dir=data_dir, note=own,
        ),
    )  # fmt: skip
