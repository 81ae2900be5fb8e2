"""Where an upgrade saves the etcd snapshot before it changes the first member."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable

from kubeboot.components.etcd import (
    etcd_version,
    local_member,
    own_snapshots,
    saved_snapshots,
    stacked_etcd,
    upgrade_snapshot,
)
from kubeboot.components.etcd.local_member import LocalMember
from kubeboot.config.spec import Snapshots
from kubeboot.engine.plan import Plan
from kubeboot.fleet.runs.tasks import Task
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.host.model import find_mount
from kubeboot.kube.etcd.etcd_api import EtcdView
from kubeboot.plans import upgrade as plans
from kubeboot.preflight.model import Finding


@dataclasses.dataclass(frozen=True)
class SnapshotPlace:
    """The machine and the directory in which the etcd snapshot is saved and kept."""

    task: Task
    member: LocalMember
    directory: str
    existing: own_snapshots.UpgradeSnapshots

    def path(self, version: str) -> str:
        """Return the path of the snapshot taken before the upgrade to a Kubernetes version."""
        return self.existing.path(version)

    def describe(self, version: str) -> str:
        """Return that path, and the snapshots of earlier upgrades that are deleted."""
        return self.existing.describe(version)

    def plan(self, version: str, goal: str = "") -> Plan:
        """Return the plan that saves the snapshot. `goal` is the last version of a multi-minor upgrade."""
        plan = plans.plan_snapshot(self.task.on, self.member, self.directory, version)
        steps = (
            dataclasses.replace(step, goal=goal) if isinstance(step, upgrade_snapshot.SaveData) else step
            for step in plan.steps
        )
        return dataclasses.replace(plan, steps=tuple(steps))

    def find_lack(self, view: HostView, others: int) -> Finding | None:
        """Return a finding if space is short. `others` is what else the upgrade needs in /var/lib."""
        free, needed = view.free_bytes(self.directory), upgrade_snapshot.needed_bytes(view, self.member)
        mounts = view.mounts()
        if find_mount(mounts, self.directory) == find_mount(mounts, "/var/lib"):
            needed += others
        if free >= needed:
            return None
        message = upgrade_snapshot.describe_lack(self.directory, free, needed)
        return Finding("DiskSpace", message, "free some space, or use a larger disk")


def find_place(
    tasks: Iterable[Task], lead: str, members: EtcdView | None, version: str
) -> SnapshotPlace | None:
    """Return the place on the first dedicated etcd machine, or else on the lead.

    Return None if kubeboot does not manage etcd, or if a member already has this etcd version.
    """
    holders = [task for task in tasks if any(step.id == stacked_etcd.MANIFEST for step in task.plan.steps)]
    task = next((task for task in holders if task.machine.role == "etcd" or task.name == lead), None)
    if task is None or members is None or version in etcd_version.running_versions(members):
        return None
    view = task.machine.view()

    def read() -> SnapshotPlace | None:
        member, spec = local_member.find_member(view), saved_snapshots.find_spec(view)
        directory = (spec.etcd.snapshots if spec else Snapshots()).directory
        return SnapshotPlace(task, member, directory, own_snapshots.read(view, directory)) if member else None

    return batch_reads.fetch_and_read(view, read)
