"""Checks sysctls: files that override kubeboot's, read-only ones, and limits that are too low for pods."""

from __future__ import annotations

import re
from collections.abc import Iterable

from kubeboot.base.quoting import arg
from kubeboot.components.node import kernel
from kubeboot.host.model import find_mount
from kubeboot.preflight import config_dirs
from kubeboot.preflight.model import Check, Finding, PreflightContext, on_member, read_each

SYSCTL_DIRS = (
    "/etc/sysctl.d",
    "/run/sysctl.d",
    "/usr/local/lib/sysctl.d",
    "/usr/lib/sysctl.d",
    "/lib/sysctl.d",
)
OUR_FILES = (kernel.SYSCTL_FILE, kernel.MINIMUMS_FILE)
ALIASES = {"net.ipv4.conf.all.forwarding": "net.ipv4.ip_forward"}
"""Two names of the same sysctl."""
MINIMUMS = {
    "kernel.pid_max": (32_768, "every thread of every pod needs a PID"),
    "kernel.threads-max": (4_096, "every thread of every pod counts"),
    "fs.file-max": (65_536, "etcd, the API server and haproxy hold thousands of files open"),
    "user.max_mnt_namespaces": (256, "every container has a mount namespace"),
    "user.max_net_namespaces": (256, "every pod has a network namespace"),
    "user.max_pid_namespaces": (256, "every container has a PID namespace"),
}
NODE_PORTS = (30_000, 32_767)
_SETTING = re.compile(r"^\s*-?([\w./-]+)\s*=\s*(\S*)")
"""The kernel uses the first word of a value."""


def lasting(key: str, value: str) -> str:
    """Return the command that sets a sysctl now and at each boot, from a file that is read last."""
    setting = arg(f"{key}={value}")
    return f"sysctl -w {setting} && echo {setting} >>/etc/sysctl.d/zz-local.conf"


@on_member("same")
def overridden(context: PreflightContext) -> Iterable[Finding]:
    """Check for files that override kubeboot's. They are read in name order, and the last value applies."""
    required = {setting.key: setting for setting in kernel.settings(context.spec, context.facts.cpus)}
    required |= {alias: required[key] for alias, key in ALIASES.items()}
    for key, (path, value) in configured_values(context).items():
        setting = required.get(key)
        if setting is None or not value.isdigit() or not _is_read_after_ours(path, setting.minimum):
            continue
        if int(value) < setting.value if setting.minimum else int(value) != setting.value:
            script = arg(f"/^\\s*-?{arg(key)}\\s*=/d", own=True)
            yield Finding(
                f"SysctlOverridden-{key}",
                f"{path} sets {key} to {value} at boot, which overrides kubeboot's value {setting.value} "
                f"({setting.reason})",
                f"sed -i {_sed_option(context, path)}-E {script} {arg(path)}",
                "warning",
            )


def _is_read_after_ours(path: str, is_minimum: bool) -> bool:
    ours = (kernel.MINIMUMS_FILE if is_minimum else kernel.SYSCTL_FILE).rpartition("/")[2]
    return path.rpartition("/")[2] > ours


def _sed_option(context: PreflightContext, path: str) -> str:
    """Some distributions link /etc/sysctl.conf into sysctl.d; without the option sed replaces the link."""
    stat = context.host.stat(path)
    return "--follow-symlinks " if stat is not None and stat.kind == "link" else ""


def configured_values(context: PreflightContext) -> dict[str, tuple[str, str]]:
    """Return the file and the value that apply at boot for each key, ignoring kubeboot's own files."""
    files = sorted(
        config_dirs.read_config_files(context, SYSCTL_DIRS), key=lambda pair: pair[0].rpartition("/")[2]
    )
    values: dict[str, tuple[str, str]] = {}
    for path, text in files:
        if path not in OUR_FILES:
            settings = (_SETTING.match(line) for line in text.splitlines())
            values |= {_with_dots(setting[1]): (path, setting[2]) for setting in settings if setting}
    return values


def _with_dots(key: str) -> str:
    """`net/ipv4/ip_forward` → `net.ipv4.ip_forward`."""
    return key.replace("/", ".") if "/" in key.split(".")[0] else key


@on_member("same")
def read_only(context: PreflightContext) -> Iterable[Finding]:
    """Unprivileged containers have a read-only /proc/sys."""
    mounts = context.host.mounts()
    read_only_keys = []
    for setting in kernel.settings(context.spec, context.facts.cpus):
        mount = find_mount(mounts, f"/proc/sys/{setting.key.replace('.', '/')}")
        is_read_only = mount is not None and mount.point.startswith("/proc") and "ro" in mount.options
        value = context.host.sysctl(setting.key) if is_read_only and not setting.minimum else None
        if value is not None and value != str(setting.value) and not setting.optional:
            read_only_keys.append(setting.key)
    if read_only_keys:
        yield Finding(
            "SysctlReadOnly",
            f"{', '.join(read_only_keys)} cannot be set, because /proc/sys is mounted read-only",
            "mount -o remount,rw /proc/sys (a container needs more privileges for that, and this command in "
            "its entry point)",
        )


@on_member("same")
def limits(context: PreflightContext) -> Iterable[Finding]:
    """Check the inotify limit. kubeboot raises it, unless it is read-only, as in a container."""
    value = context.host.sysctl("fs.inotify.max_user_instances") or "512"
    stat = context.host.stat("/proc/sys/fs/inotify/max_user_instances")
    if int(value) < 512 and stat is not None and not stat.mode & 0o200:
        yield Finding(
            "InotifyLimit",
            f"fs.inotify.max_user_instances is {value} and read-only, so pods may fail with "
            "`too many open files`",
            f"{lasting('fs.inotify.max_user_instances', '8192')} (on the host of this container)",
            "warning",
        )


@on_member("same")
def least(context: PreflightContext) -> Iterable[Finding]:
    """Check limits that kubeboot does not set, and that hardening guides may lower."""
    for key, value in read_each(context.host.sysctl, MINIMUMS).items():
        minimum, reason = MINIMUMS[key]
        if value is not None and value.isdigit() and int(value) < minimum:
            yield Finding(
                f"KernelLimit-{key}",
                f"{key} is {value}, which is too low: {reason}",
                lasting(key, str(minimum)),
                "warning",
            )


@on_member("same")
def ephemeral_ports(context: PreflightContext) -> Iterable[Finding]:
    """An outgoing connection can take a port that a component of the cluster needs."""
    port_range = (context.host.sysctl("net.ipv4.ip_local_port_range") or "").split()
    if len(port_range) == 2 and int(port_range[0]) <= NODE_PORTS[1] and not _has_reserved_ports(context):
        yield Finding(
            "LocalPortRange",
            f"outgoing connections use ports from {port_range[0]} up, which overlap with the cluster's ports "
            f"and with NodePorts (up to {NODE_PORTS[1]})",
            lasting("net.ipv4.ip_local_port_range", f"{NODE_PORTS[1] + 1} 60999"),
            "warning",
        )


def _has_reserved_ports(context: PreflightContext) -> bool:
    return bool((context.host.sysctl("net.ipv4.ip_local_reserved_ports") or "").strip())


CHECKS: tuple[Check, ...] = (
    overridden, read_only, limits, least, ephemeral_ports,
)  # fmt: skip
