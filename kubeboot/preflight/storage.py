"""Checks disks: free space, write speed, file systems."""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from kubeboot.base.paths import KUBELET_DIR
from kubeboot.base.quoting import arg
from kubeboot.components.effective.kubelet import read_next_value
from kubeboot.components.runtime.containerd import runs_image
from kubeboot.config import containerd, derived, syntax
from kubeboot.host.commands import EVICTION_THRESHOLDS, is_low_on_bytes, is_low_on_inodes
from kubeboot.host.model import FileSystemSpace, Mount, find_mount
from kubeboot.preflight.model import Check, Finding, MissingPath, PreflightContext, on_member, read_each
from kubeboot.preflight.mounts import path_to_name

MIB = 1 << 20


class MinFree(NamedTuple):
    """MiB for a path: to set it up besides programs and images, to leave room, and to keep working."""

    new: int
    advised: int
    member: int


MIN_FREE = {
    "/var/lib": MinFree(16, 5120, 256),
    containerd.DATA_DIR: MinFree(32, 3072, 256),
    KUBELET_DIR: MinFree(16, 0, 16),
    "/opt": MinFree(1, 256, 1),
    "/usr/local/bin": MinFree(1, 512, 1),
    "/var/log": MinFree(16, 256, 16),
    "/var/log/pods": MinFree(0, 0, 16),
    "/etc": MinFree(4, 16, 1),
    "/run": MinFree(4, 16, 4),
}
MIN_FREE_ETCD = MinFree(256, 1024, 256)
"""etcd allocates its write-ahead log in files of 64 MB, and stops if it cannot."""
MIN_FREE_SNAPSHOTS, MIN_FREE_AUDIT = MinFree(0, 0, 64), MinFree(0, 0, 16)
TYPICAL_IMAGES = {"control_plane": 1000, "worker": 500, "etcd": 80, "load_balancer": 50}
TYPICAL_PROGRAMS = {"/usr/local/bin": 256, "/opt": 20}
"""The MiB that are assumed if the source is unknown or has no sizes."""
_EVICTION_SIGNALS = {KUBELET_DIR: "nodefs.available", containerd.DATA_DIR: "imagefs.available"}
WARN_SYNC_SECONDS, MAX_SYNC_SECONDS = 0.010, 0.100
_NETWORK_FILE_SYSTEMS = {"nfs", "nfs4", "cifs", "smb3", "9p", "glusterfs", "ceph"}
NO_OVERLAY = frozenset(
    {*_NETWORK_FILE_SYSTEMS, "overlay", "vfat", "exfat", "ntfs3", "ecryptfs", "fuseblk", "aufs"}
)
NO_ETCD = frozenset({*_NETWORK_FILE_SYSTEMS, "tmpfs", "ramfs"})
_FIND_FILES = "find the directory with the most files: du --inodes -xS {path} | sort -n | tail"
FUSE_PREFIX = "fuse."
"""As in fuse.glusterfs or fuse.sshfs."""


@on_member("report")
def space(context: PreflightContext) -> Iterable[Finding]:
    """Check every file system that the cluster writes to, with at most one finding for each."""
    limits, mounts = _limits(context), context.host.mounts()
    file_systems: dict[object, dict[str, FileSystemSpace]] = {}
    for path, disk in read_each(context.host.space, limits).items():
        mount = find_mount(mounts, path)
        device = mount.source if mount and mount.source.startswith("/dev/") else mount  # for bind mounts
        file_systems.setdefault((device, disk.size), {})[path] = disk  # A link may lead to another one.
    for disks in file_systems.values():
        if context.is_managed:
            lacks = (_lack_of_space(context, path, disk, limits[path].member) for path, disk in disks.items())
            yield from itertools.islice(filter(None, lacks), 1)
        else:
            yield from _check_fit(context, disks, limits)


def _limits(context: PreflightContext) -> dict[str, MinFree]:
    spec, limits = context.spec, dict(MIN_FREE)
    if context.runs_etcd:
        limits[spec.etcd.data_dir] = MIN_FREE_ETCD
    if context.runs_etcd and spec.etcd.snapshots.enabled:
        limits.setdefault(spec.etcd.snapshots.directory, MIN_FREE_SNAPSHOTS)
    if context.node.role == "control_plane" and (audit := derived.audit_directory(spec)):
        limits.setdefault(audit, MIN_FREE_AUDIT)
    return {path: limit for path, limit in limits.items() if context.is_managed or limit.new}


def _check_fit(
    context: PreflightContext, disks: Mapping[str, FileSystemSpace], limits: Mapping[str, MinFree]
) -> Iterable[Finding]:
    """Refuse a file system only if it cannot hold what is installed, or the kubelet would then evict pods."""
    (first, disk), installed = next(iter(disks.items())), _installed_sizes(context)
    size = sum(limits[path].new + installed.get(path, 0) for path in disks)
    reserve = max(_kubelet_reserve(context, path, disk) for path in disks)
    advised = max(2 * size + reserve, *(limits[path].advised for path in disks))
    free, name = disk.free // MIB, f"DiskSpace-{path_to_name(first)}"
    if free < size + reserve:
        parts = f": {size} MiB for the cluster, and {reserve} MiB that the kubelet keeps free" * bool(reserve)
        message = f"{first} has {free} MiB of free space, but needs {size + reserve} MiB{parts}"
        yield Finding(name, message, f"enlarge the disk, or {_free_space_hint(context, first, disk)}")
    elif free < advised and (context.node.is_node or free < 2 * size):
        message = (
            f"{first} has room for the cluster, but less than {advised} MiB for its growth and your pods"
        )
        hint = f"enlarge the disk, or {_free_space_hint(context, first, disk)}"
        yield Finding(name, message, hint, "warning")


def _installed_sizes(context: PreflightContext) -> Mapping[str, int]:
    """Return the MiB of programs and images by path. containerd keeps each image packed and unpacked."""
    role, catalog = context.node.role, context.catalog
    images = (
        [each.size for each in catalog.images if runs_image(context.spec, role, each.component)]
        if catalog
        else []
    )
    has_sizes = images and all(images)
    sizes = {containerd.DATA_DIR: 2 * sum(images) // MIB if has_sizes else TYPICAL_IMAGES[role]}
    for path, typical in TYPICAL_PROGRAMS.items():
        programs = [each.size for each in catalog.binaries if each.path.startswith(path)] if catalog else []
        sizes[path] = sum(programs) // MIB if programs and all(programs) else typical
    return sizes


def _kubelet_reserve(context: PreflightContext, path: str, disk: FileSystemSpace) -> int:
    """Return the MiB below which the kubelet evicts pods, unless `pressure` reports the disk anyway."""
    if not context.node.is_node or path not in EVICTION_THRESHOLDS:
        return 0
    own, share = _own_thresholds(context), EVICTION_THRESHOLDS[path]
    if own is None:
        return 0 if is_low_on_bytes(disk, share) else int(share * disk.size) // MIB
    value = str(own.get(_EVICTION_SIGNALS[path], "")) if isinstance(own, Mapping) else ""
    if percent := re.fullmatch(r"(\d{1,2}(?:\.\d+)?)%", value):  # 100% disables the threshold.
        return int(float(percent[1]) / 100 * disk.size) // MIB
    return int(syntax.parse_quantity(value) or 0) // MIB


def _lack_of_space(
    context: PreflightContext, path: str, disk: FileSystemSpace, required: int
) -> Finding | None:
    if disk.free < required * MIB:
        problem = f"has {disk.free // MIB} MiB of free space, but needs {required} MiB"
        hint = _free_space_hint(context, path, disk)
    elif disk.inodes and not disk.free_inodes:
        problem, hint = (
            "has no free inodes, so no file can be created there",
            _FIND_FILES.format(path=arg(path)),
        )
    else:
        return None
    for_etcd = f"enlarge the disk or free space on it, but keep all of {path}/member, which is etcd's data"
    member_hint = for_etcd if path == context.spec.etcd.data_dir else ""
    return Finding(f"DiskSpace-{path_to_name(path)}", f"{path} {problem}", hint, member_hint=member_hint)


def _free_space_hint(context: PreflightContext, path: str, disk: FileSystemSpace) -> str:
    """Search the whole file system. Its mount point is unknown if a link leads there."""
    mount = find_mount(context.host.mounts(), path)
    top = mount.point if mount and context.host.space(mount.point).size == disk.size else f"{path}/"
    return f"free disk space: du -xh {arg(top)} | sort -h | tail"


@on_member("same")
def pressure(context: PreflightContext) -> Iterable[Finding]:
    if not context.node.is_node:
        return
    for path, disk in read_each(context.host.space, EVICTION_THRESHOLDS).items():
        threshold = EVICTION_THRESHOLDS[path]
        if is_low_on_bytes(disk, threshold) and _own_thresholds(context) is None:
            yield Finding(
                f"DiskPressure-{path_to_name(path)}",
                f"{path} is {disk.free / disk.size:.0%} free; the kubelet evicts pods below {threshold:.0%}",
                _free_space_hint(context, path, disk),
            )


def _own_thresholds(context: PreflightContext) -> object:
    """Return the setting or flag that replaces the kubelet's default eviction thresholds, or None."""
    host, spec = context.host, context.spec
    return read_next_value(host, spec, context.node, "evictionHard", is_managed=context.is_managed)


@on_member("same")
def inodes(context: PreflightContext) -> Iterable[Finding]:
    """Check for free inodes. Only the first path is reported, as they usually share a file system."""
    paths = (KUBELET_DIR, containerd.DATA_DIR, context.spec.etcd.data_dir, "/etc")
    effect = ", so the kubelet evicts pods" if context.node.is_node else ""
    for path, disk in read_each(context.host.space, paths).items():
        if is_low_on_inodes(disk):
            yield Finding(
                "Inodes",
                f"{path} has {disk.free_inodes} of {disk.inodes} inodes free{effect}",
                _FIND_FILES.format(path=arg(path)),
            )
            return


@on_member("adapt")
def speed(context: PreflightContext) -> Iterable[Finding]:
    """Measure the disk of etcd. A member's own writes distort the result, so its limit is higher."""
    if not context.runs_etcd or (context.is_managed and not context.is_diagnosis):
        return
    seconds = _sync_seconds(context)
    if seconds is not None and seconds > (MAX_SYNC_SECONDS if context.is_managed else WARN_SYNC_SECONDS):
        yield Finding(
            "EtcdDisk",
            f"a synced write to {context.spec.etcd.data_dir} takes {seconds * 1000:.0f} ms; etcd needs at "
            f"most {WARN_SYNC_SECONDS * 1000:.0f} ms, and loses its leader at "
            f"{MAX_SYNC_SECONDS * 1000:.0f} ms",
            f"mount a dedicated SSD at {context.spec.etcd.data_dir}; once etcd runs on this machine, "
            f"{_move_etcd(context, 'the SSD')}",
            "error" if seconds > MAX_SYNC_SECONDS and not context.is_managed else "warning",
            member_hint=f"stop other heavy writers to this disk, or {_move_etcd(context, 'a dedicated SSD')}",
        )


def _move_etcd(context: PreflightContext, disk: str) -> str:
    return (
        f"take an etcd snapshot, stop the kubelet and etcd, copy the content of {context.spec.etcd.data_dir} "
        f"to {disk}, mount it at that path, and start the kubelet"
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
            member_hint="drain the Node, stop the kubelet and containerd, copy the content of "
            f"{containerd.DATA_DIR} to an ext4 or xfs (ftype=1) disk, mount it at that path, and start both",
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
            member_hint=_move_etcd(context, "a local ext4 or xfs disk"),
        )


@on_member("same")
def etcd_snapshots(context: PreflightContext) -> Iterable[Finding]:
    """Check for the S3 credentials for snapshots, which the user provides on each machine that runs etcd."""
    settings = context.spec.etcd.snapshots
    if not context.runs_etcd or not settings.enabled or settings.s3 is None:
        return
    path = settings.s3.credentials_file
    if path not in context.coming_files and context.host.stat(path) is None:
        yield MissingPath(
            "SnapshotCredentials",
            f"{path}, the S3 credentials file for uploading etcd snapshots, does not exist",
            "create the file with the lines `aws_access_key_id = …` and `aws_secret_access_key = …`",
        )


CHECKS: tuple[Check, ...] = (
    space, pressure, inodes, speed, snapshots, etcd, etcd_snapshots,
)  # fmt: skip
