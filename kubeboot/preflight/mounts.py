"""Checks mount options, links, and paths that must be directories."""

from __future__ import annotations

import posixpath
from collections.abc import Iterable

from kubeboot.config import containerd
from kubeboot.host.model import Mount, find_mount
from kubeboot.paths import KUBELET_DIR, KUBERNETES_DIR, MANIFEST_DIR, PKI_DIR
from kubeboot.preflight.model import Check, Finding, Level, PreflightContext, on_member

EXEC_DIRS = ("/usr/local/bin", "/usr/local/lib", "/opt/cni/bin", containerd.DATA_DIR)
WRITE_DIRS = (
    "/etc", "/opt", "/usr/local/bin", "/var/lib", "/usr/libexec", "/var/log", "/run", KUBERNETES_DIR,
    "/etc/cni/net.d", containerd.CONFIG_DIR, "/etc/systemd/system", "/etc/sysctl.d", "/etc/modules-load.d",
    "/opt/cni/bin", "/usr/local/lib", KUBELET_DIR, containerd.DATA_DIR, "/var/lib/cni",
    "/var/lib/kubeboot",
)  # fmt: skip
DIRECTORIES = (
    KUBERNETES_DIR, MANIFEST_DIR, PKI_DIR, "/etc/cni", "/etc/cni/net.d",
    containerd.CONFIG_DIR, "/opt/cni", "/opt/cni/bin", "/usr/local/bin", "/usr/local/lib", KUBELET_DIR,
    containerd.DATA_DIR, "/var/lib/cni", "/var/lib/kubeboot", "/var/log/pods", "/var/log/containers",
)  # fmt: skip
"""Each of these paths must be a directory or not exist yet."""


@on_member("same")
def mount_options(context: PreflightContext) -> Iterable[Finding]:
    mounts = context.host.mounts()
    yield from _find_option(mounts, EXEC_DIRS, "noexec", "NoExec", "mount -o remount,exec {point}")
    writable = (*WRITE_DIRS, context.spec.etcd.data_dir)
    yield from _find_option(mounts, writable, "ro", "ReadOnly", "mount -o remount,rw {point}")
    yield from _find_option(
        mounts, (containerd.DATA_DIR,), "nosuid", "NoSuid", "mount -o remount,suid {point}", "warning"
    )


def _find_option(
    mounts: tuple[Mount, ...],
    paths: tuple[str, ...],
    option: str,
    name: str,
    fix: str,
    level: Level = "error",
) -> Iterable[Finding]:
    """Yield one finding for each mount with the option, named after the first path on that mount."""
    reported: set[str] = set()
    for path in paths:
        mount = find_mount(mounts, path)
        if mount is not None and option in mount.options and mount.point not in reported:
            reported.add(mount.point)
            yield Finding(
                f"{name}-{path_to_name(path)}",
                f"{path} is on {mount.point}, which is mounted {option}",
                fix.format(point=mount.point),
                level,
            )


@on_member("same")
def propagation(context: PreflightContext) -> Iterable[Finding]:
    rows = (line.split() for line in context.text("/proc/self/mountinfo").splitlines())
    root = [row for row in rows if len(row) > 6 and row[4] == "/"]
    if root and not any(word.startswith("shared:") for word in root[-1][6:]):
        yield Finding(
            "MountPropagation",
            "/ has private mount propagation: volumes that one container mounts are invisible to the others",
            "mount --make-rshared /",
        )


@on_member("skip")
def left_mounts(context: PreflightContext) -> Iterable[Finding]:
    points = sorted(
        mount.point for mount in context.host.mounts() if mount.point.startswith(f"{KUBELET_DIR}/")
    )
    if points:
        yield Finding(
            "Mounts-var-lib-kubelet",
            f"{len(points)} volumes of another cluster's pods are still mounted, such as {points[0]}",
            "if that cluster is no longer needed, unmount these volumes, which may still hold data: "
            "findmnt -rno TARGET | grep ^/var/lib/kubelet/ | sort -r | xargs umount",
        )


@on_member("adapt")
def links(context: PreflightContext) -> Iterable[Finding]:
    for path in (KUBELET_DIR, containerd.DATA_DIR):
        stat = context.host.stat(path)
        if stat is not None and stat.kind == "link":
            yield Finding(
                f"Symlink-{path_to_name(path)}",
                f"{path} is a symbolic link to {stat.target}, so mounts below it appear under another path",
                f"rm {path}; mkdir {path}; mount --bind {stat.target} {path} (also add it to /etc/fstab)",
                "warning",
                member_hint="drain the Node, stop the kubelet and containerd, replace the link with a bind "
                f"mount of {stat.target} in /etc/fstab, and start both",
            )


@on_member("adapt")
def folders(context: PreflightContext) -> Iterable[Finding]:
    etcd = (context.spec.etcd.data_dir,) if context.runs_etcd else ()
    for path, stat in context.stats((*DIRECTORIES, *etcd)).items():
        target = (stat.target or "") if stat is not None and stat.kind == "link" else ""
        is_dangling = target and context.host.stat(posixpath.join(posixpath.dirname(path), target)) is None
        if is_dangling or (stat is not None and stat.kind in ("file", "other")):
            yield Finding(
                f"NotADirectory-{path_to_name(path)}",
                f"{path} must be a directory, but it is {'a dangling link' if is_dangling else 'a file'}",
                f"mv {path} {path}.old",
                member_hint=f"mount or restore {target}, which holds this machine's data"
                if is_dangling
                else f"move the file away, and put the original directory back at {path}",
            )


def path_to_name(path: str) -> str:
    return path.strip("/").replace("/", "-")


CHECKS: tuple[Check, ...] = (
    mount_options, propagation, left_mounts, links, folders,
)  # fmt: skip
