"""Checks mount options, links, and paths that must be directories."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Sequence

from kubeboot.base.paths import KUBELET_DIR, KUBERNETES_DIR, MANIFEST_DIR, PKI_DIR
from kubeboot.base.quoting import arg
from kubeboot.config import containerd
from kubeboot.host.model import Mount, find_mount
from kubeboot.preflight.model import Check, Finding, PreflightContext, on_member

FSTAB = "/etc/fstab"
_PLAIN_PATH = re.compile(r"[\w/.-]+")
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
    mounts, at_boot = context.host.mounts(), _read_fstab(context)
    for path, mount in _by_mount(mounts, _program_directories(context)):
        name, options = f"NoExec-{path_to_name(path)}", at_boot.get(mount.point, ())
        fix = _remount(mount.point, "noexec", "exec", options)
        if "noexec" in mount.options:
            yield Finding(name, f"{path} is on {mount.point}, which is mounted noexec", fix)
        elif _is_set(options, "noexec", "exec"):
            message = f"{path} is on {mount.point}, which {FSTAB} mounts noexec at the next boot"
            yield Finding(name, message, fix, "warning")
    for path, mount in _by_mount(mounts, (*WRITE_DIRS, context.spec.etcd.data_dir)):
        if "ro" in mount.options:
            fix = _remount(mount.point, "ro", "rw", at_boot.get(mount.point, ()))
            message = f"{path} is on {mount.point}, which is mounted ro"
            yield Finding(f"ReadOnly-{path_to_name(path)}", message, fix)


def _program_directories(context: PreflightContext) -> Iterable[str]:
    """Yield the directories from which the machine itself executes files.

    A container's root is an overlay with its own options, and runc gives volumes their own too, so the data
    of containerd and the kubelet can be noexec and nosuid. Only Docker's unit runs a script without a shell.
    """
    yield "/usr/local/bin"
    if context.node.is_node:
        yield from ("/usr/local/lib",) if context.node.has_docker else ()
        yield "/opt/cni/bin"


def _by_mount(mounts: tuple[Mount, ...], paths: Iterable[str]) -> Iterable[tuple[str, Mount]]:
    """Return each mount of these paths once, with the first path on it."""
    found: dict[str, tuple[str, Mount]] = {}
    for path in paths:
        if mount := find_mount(mounts, path):
            found.setdefault(mount.point, (path, mount))
    return found.values()


def _read_fstab(context: PreflightContext) -> dict[str, tuple[str, ...]]:
    """Return the options of each mount point."""
    rows = (row for row in map(str.split, context.text(FSTAB).splitlines()) if len(row) > 3)
    return {row[1].rstrip("/") or "/": tuple(row[3].split(",")) for row in rows if row[0][0] != "#"}


def _is_set(options: Sequence[str], option: str, opposite: str) -> bool:
    """The last option counts, and `user` and `users` imply noexec."""
    names = (option, opposite, *(("user", "users") if option == "noexec" else ()))
    return next((each for each in reversed(options) if each in names), opposite) != opposite


def _remount(point: str, option: str, opposite: str, at_boot: Sequence[str]) -> str:
    """Return the command that replaces a mount option, now and at each boot."""
    now = f"mount -o remount,{arg(opposite, point)}"
    if not (_is_set(at_boot, option, opposite) and _PLAIN_PATH.fullmatch(point)):
        damage = ", and look for disk errors in dmesg" if option == "ro" else ""
        return f"{now} (also remove {option} from {FSTAB} or the unit that mounts it at boot{damage})"
    row = rf"^\s*[^#[:space:]]+\s+{point.rstrip('/').replace('.', '[.]')}/?\s+\S+\s+\S+"
    script = arg(f"s|{row}|&,{opposite}|", own=True)
    return f"sed -i.bak -E {script} {FSTAB} && systemctl daemon-reload && {now}"


@on_member("same")
def propagation(context: PreflightContext) -> Iterable[Finding]:
    rows = (line.split() for line in context.text("/proc/self/mountinfo").splitlines())
    root = [row for row in rows if len(row) > 6 and row[4] == "/"]
    if root and not any(word.startswith("shared:") for word in root[-1][6:]):
        yield Finding(
            "MountPropagation",
            "/ has private mount propagation: volumes that one container mounts are invisible to the others",
            f"mount --make-rshared / (also remove `private` from {FSTAB}, or in a container, add this "
            "command to its entry point)",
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
            target = posixpath.normpath(posixpath.join(posixpath.dirname(path), stat.target or ""))
            yield Finding(
                f"Symlink-{path_to_name(path)}",
                f"{path} is a symbolic link to {stat.target}, so mounts below it appear under another path",
                f"rm {arg(path)}; mkdir {arg(path)}; mount --bind {arg(target, path)} (also add it to "
                f"{FSTAB})",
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
                f"mv {arg(path)} {arg(path)}.old",
                member_hint=f"mount or restore {target}, which holds this machine's data"
                if is_dangling
                else f"move the file away, and put the original directory back at {path}",
            )


def path_to_name(path: str) -> str:
    return path.strip("/").replace("/", "-")


CHECKS: tuple[Check, ...] = (
    mount_options, propagation, left_mounts, links, folders,
)  # fmt: skip
