"""Checks disks: free space, write speed, file systems."""

from __future__ import annotations

from collections.abc import Iterable

from kubeboot.components.effective.kubelet import read_next_value
from kubeboot.config import containerd
from kubeboot.host.commands import EVICTION_THRESHOLDS, is_low_on_bytes, is_low_on_inodes
from kubeboot.host.model import Mount
from kubeboot.preflight.model import Check, Finding, PreflightContext, on_member, read_each
from kubeboot.preflight.mounts import find_mount, path_to_name

GIB = 1 << 30
MIN_FREE = {
    "/var/lib": 5 * GIB,
    containerd.DATA_DIR: 3 * GIB,
    "/opt": GIB // 4,
    "/usr/local/bin": GIB // 2,
    "/var/log": GIB // 4,
    "/etc": GIB // 64,
    "/run": GIB // 64,
}
MIN_FREE_ETCD = GIB
WARN_SYNC_SECONDS, MAX_SYNC_SECONDS = 0.010, 0.100
_NETWORK_FILE_SYSTEMS = {"nfs", "nfs4", "cifs", "smb3", "9p", "glusterfs", "ceph"}
NO_OVERLAY = frozenset(
    {*_NETWORK_FILE_SYSTEMS, "overlay", "vfat", "exfat", "ntfs3", "ecryptfs", "fuseblk", "aufs"}
)
NO_ETCD = frozenset({*_NETWORK_FILE_SYSTEMS, "tmpfs", "ramfs"})
FUSE_PREFIX = "fuse."
"""As in fuse.glusterfs or fuse.sshfs."""


@on_member("skip")
def space(context: PreflightContext) -> Iterable[Finding]:
    required = MIN_FREE | ({context.spec.etcd.data_dir: MIN_FREE_ETCD} if context.runs_etcd else {})
    for path, disk in read_each(context.host.space, required).items():
        if disk.free < required[path]:
            yield Finding(
                f"DiskSpace-{path_to_name(path)}",
                f"{path} has {disk.free >> 20} MiB of free space, but needs {required[path] >> 20} MiB",
                f"free disk space: du -xh {path} | sort -h | tail",
            )


@on_member("same")
def pressure(context: PreflightContext) -> Iterable[Finding]:
    for path, disk in read_each(context.host.space, EVICTION_THRESHOLDS).items():
        threshold = EVICTION_THRESHOLDS[path]
        if is_low_on_bytes(disk, threshold) and not _has_own_thresholds(context):
            yield Finding(
                f"DiskPressure-{path_to_name(path)}",
                f"{path} is {disk.free / disk.size:.0%} free; the kubelet evicts pods below {threshold:.0%}",
                f"free disk space: du -xh {path} | sort -h | tail",
            )


def _has_own_thresholds(context: PreflightContext) -> bool:
    """Return whether a setting or flag replaces the kubelet's default eviction thresholds."""
    own = read_next_value(context.host, context.spec, "evictionHard", is_managed=context.is_managed)
    return own is not None


@on_member("same")
def inodes(context: PreflightContext) -> Iterable[Finding]:
    """Check for free inodes. Only the first path is reported, as they usually share a file system."""
    paths = ("/var/lib/kubelet", containerd.DATA_DIR, context.spec.etcd.data_dir, "/etc")
    for path, disk in read_each(context.host.space, paths).items():
        if is_low_on_inodes(disk):
            yield Finding(
                "Inodes",
                f"{path} has {disk.free_inodes} of {disk.inodes} inodes free, so the kubelet evicts pods",
                f"find the directory with the most files: du --inodes -xS {path} | sort -n | tail",
            )
            return


@on_member("skip")
def speed(context: PreflightContext) -> Iterable[Finding]:
    """Measure the disk of a new machine. On other machines, etcd's own writes would distort the result."""
    if not context.runs_etcd:
        return
    seconds = _sync_seconds(context)
    if seconds is not None and seconds > WARN_SYNC_SECONDS:
        yield Finding(
            "EtcdDisk",
            f"a synced write to {context.spec.etcd.data_dir} takes {seconds * 1000:.0f} ms; etcd needs at "
            f"most {WARN_SYNC_SECONDS * 1000:.0f} ms, and loses its leader at "
            f"{MAX_SYNC_SECONDS * 1000:.0f} ms",
            "use a dedicated SSD for etcd (etcd.dataDir)",
            "error" if seconds > MAX_SYNC_SECONDS else "warning",
        )


def _sync_seconds(context: PreflightContext) -> float | None:
    """Return the best of up to three measurements, because the disk may be busy for a moment."""
    best = context.host.sync_seconds(context.spec.etcd.data_dir)
    for _ in range(2):
        if best is None or best <= MAX_SYNC_SECONDS:
            break
        best = min(best, context.host.sync_seconds(context.spec.etcd.data_dir) or best)
    return best


@on_member("adapt")
def snapshots(context: PreflightContext) -> Iterable[Finding]:
    mount = find_mount(context.host.mounts(), containerd.DATA_DIR)
    if mount is not None and _has_type(mount, NO_OVERLAY) and not context.node.cri_socket:
        yield Finding(
            f"Filesystem-{path_to_name(containerd.DATA_DIR)}",
            f"{containerd.DATA_DIR} is on {mount.fstype}, which does not support overlayfs",
            f"mount ext4 or xfs (ftype=1) at {containerd.DATA_DIR}; in a container, use a volume",
        )


def _has_type(mount: Mount, types: frozenset[str]) -> bool:
    return mount.fstype in types or mount.fstype.startswith(FUSE_PREFIX)


@on_member("adapt")
def etcd(context: PreflightContext) -> Iterable[Finding]:
    path = context.spec.etcd.data_dir
    mount = find_mount(context.host.mounts(), path)
    if context.runs_etcd and mount is not None and _has_type(mount, NO_ETCD):
        yield Finding(
            f"Filesystem-{path_to_name(path)}",
            f"{path} is on {mount.fstype}, but etcd needs a local, persistent disk",
            f"mount a local ext4 or xfs at {path}",
        )


@on_member("same")
def etcd_snapshots(context: PreflightContext) -> Iterable[Finding]:
    """Check for the S3 credentials for snapshots, which the user provides on each machine that runs etcd."""
    settings = context.spec.etcd.snapshots
    if not context.runs_etcd or not settings.enabled or settings.s3 is None:
        return
    path = settings.s3.credentials_file
    if context.host.stat(path) is None:
        yield Finding(
            "SnapshotCredentials",
            f"{path}, the S3 credentials file for uploading etcd snapshots, does not exist",
            "create the file with the lines `aws_access_key_id = …` and `aws_secret_access_key = …`",
        )


CHECKS: tuple[Check, ...] = (
    space, pressure, inodes, speed, snapshots, etcd, etcd_snapshots,
)  # fmt: skip
