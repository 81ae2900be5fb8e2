"""The mounts of pods. A volume that may hold unsent writes is unmounted by force only on request."""

from __future__ import annotations

from collections.abc import Sequence

from kubeboot.base import errors, unknown
from kubeboot.base.paths import KUBELET_DIR
from kubeboot.config import containerd
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import CommandFailed, HostView
from kubeboot.host.model import Mount

STEP, REASON = "sweep/mounts", "KB_UNMOUNT"
NETNS = "/run/netns/cni-"
ALL_ROOTS = (f"{KUBELET_DIR}/", f"{containerd.RUN_DIR}/", f"{containerd.DATA_DIR}/", NETNS)
POD_ROOTS = (
    f"{KUBELET_DIR}/",
    f"{containerd.RUN_DIR}/io.containerd.runtime.v2.task/{containerd.NAMESPACE}/",
    f"{containerd.RUN_DIR}/io.containerd.grpc.v1.cri/",
    NETNS,
)
_WITHOUT_STORAGE = frozenset((
    "bpf", "cgroup", "cgroup2", "devpts", "hugetlbfs", "mqueue", "nsfs", "overlay", "proc", "ramfs", "sysfs",
    "tmpfs",
))  # fmt: skip
"""devtmpfs is missing, because that is how a raw block volume is mounted."""
_ON_DISKS = frozenset(("btrfs", "ext2", "ext3", "ext4", "f2fs", "xfs", "zfs"))


class UnmountPods(Step):
    """Nothing is mounted below the kubelet's and containerd's directories, which may be mounts themselves."""

    roots: tuple[str, ...] = ALL_ROOTS
    force: bool = False
    """Whether writable network and block volumes are forced off too."""

    def check(self, view: View, values: Values) -> Check:
        mounts = [mount for mount in view.host.mounts() if mount.point.startswith(self.roots)]
        return Drift(f"unmount {len(mounts)} mounts", "remove") if mounts else Ok()

    def apply(self, target: Target, values: Values) -> None:
        host, table = target.host, target.host.mounts()
        protected = frozenset() if self.force else writable_volumes(table)
        mounts = (mount for mount in table if mount.point.startswith(self.roots))
        for mount in sorted(mounts, key=lambda m: m.point, reverse=True):
            if mount in protected:
                _unmount_volume(target, mount)
            else:
                host.unmount(mount.point)
            if mount.point.startswith(NETNS):
                host.remove(mount.point)


def _unmount_volume(target: Target, mount: Mount) -> None:
    result = unknown.attempt(lambda: target.host.unmount_cleanly(mount.point), errors.TimedOut, CommandFailed)
    if isinstance(result, unknown.Unknown):
        raise errors.KubebootError(
            f"could not unmount the volume {mount.source} ({mount.fstype}) at {mount.point}, which may hold "
            f"unsent writes: {result.why}",
            hint="restore the connection to its storage or stop what uses it, and run the same command "
            "again; or allow more time with --timeout-scale; or give up those writes with --force-unmount",
            reason=REASON,
        )


def has_writable_volumes(host: HostView) -> bool:
    """Return whether pods have writable network or block volumes on this machine."""
    return bool(writable_volumes(host.mounts()))


def writable_volumes(table: Sequence[Mount]) -> frozenset[Mount]:
    """Return all mounts of the pods' writable network and block volumes. An unknown type counts as one.

    A directory of a disk that the machine keeps mounted does not count. A read-only mount of a writable
    volume does, because forcing it off aborts the requests of all the volume's mounts.
    """
    own = {(m.source, m.fstype) for m in table if m.fstype in _ON_DISKS and not m.point.startswith(ALL_ROOTS)}
    written = {
        (m.source, m.fstype)
        for m in table
        if m.point.startswith(f"{KUBELET_DIR}/") and m.fstype not in _WITHOUT_STORAGE
        if "ro" not in m.options
    } - own
    return frozenset(m for m in table if (m.source, m.fstype) in written and m.point.startswith(ALL_ROOTS))
