"""Checks the machine itself: privileges, CPUs, memory, fapolicyd and AppArmor, time service."""

from __future__ import annotations

import re
from collections.abc import Iterable

from kubeboot.base.quoting import arg
from kubeboot.host import distributions
from kubeboot.preflight import clock
from kubeboot.preflight.model import Check, Finding, PreflightContext, on_member

MIN_MEMORY = {
    "control_plane": 1700 << 20,
    "worker": 700 << 20,
    "etcd": 700 << 20,
    "load_balancer": 400 << 20,
}
MEMORY_LIMITS = ("/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes")
PIDS_LIMITS = ("/sys/fs/cgroup/pids.max", "/sys/fs/cgroup/pids/pids.max")
CPU_QUOTA = (
    "/sys/fs/cgroup/cpu.max",
    "/sys/fs/cgroup/cpu/cpu.cfs_quota_us",
    "/sys/fs/cgroup/cpu/cpu.cfs_period_us",
)
MIN_PIDS = 2_000
MIN_CPUS = {"control_plane": 2, "worker": 1, "etcd": 1, "load_balancer": 1}
ARCHITECTURES = ("amd64", "arm64")
FAPOLICYD = "fapolicyd.service"
FAPOLICYD_DIR = "/etc/fapolicyd"
APPARMOR_DIR = "/etc/apparmor.d"
APPARMOR_PROFILES = "/sys/kernel/security/apparmor/profiles"
PROGRAMS = ("/usr/local/bin/", "/opt/cni/bin/")
"""The directories in which kubeboot installs programs."""
TIME_UNITS = frozenset(
    f"{name}.service"
    for name in (
        "systemd-timesyncd",
        "chronyd",
        "chrony",
        "ntpd",
        "ntp",
        "ntpsec",
        "openntpd",
        "ntpd-rs",
        "ptp4l",
        "vmtoolsd",
        "vboxadd-service",
        "virtualbox-guest-utils",
    )
)


@on_member("same")
def privileged(context: PreflightContext) -> Iterable[Finding]:
    if context.facts.uid != 0:
        yield Finding(
            "IsPrivilegedUser", f"{context.facts.user} is not root", "run the same command with sudo"
        )


@on_member("same")
def init_system(context: PreflightContext) -> Iterable[Finding]:
    if context.facts.init != "systemd":
        yield Finding(
            "Systemd", f"process 1 is {context.facts.init}, not systemd", "boot this machine with systemd"
        )


@on_member("same")
def cpus(context: PreflightContext) -> Iterable[Finding]:
    required, quota = MIN_CPUS[context.node.role], _cpu_quota(context)
    available = context.facts.cpus if quota is None else min(context.facts.cpus, quota)
    if available < required:
        yield Finding(
            "NumCPU",
            f"the machine has {available:g} CPUs; the role {context.node.role} needs {required}",
            "add CPUs to the machine",
        )


def _cpu_quota(context: PreflightContext) -> float | None:
    """Return a container's CPU quota: `100000 50000` in cgroup v2, or one number in each of two v1 files."""
    numbers = " ".join(context.texts(CPU_QUOTA).values()).split()
    is_limited = len(numbers) == 2 and all(number.isdigit() for number in numbers) and numbers[1] != "0"
    return int(numbers[0]) / int(numbers[1]) if is_limited else None


@on_member("same")
def memory(context: PreflightContext) -> Iterable[Finding]:
    """Check the machine's memory, or the memory limit if the machine is a container."""
    required = MIN_MEMORY[context.node.role]
    limits = context.texts(MEMORY_LIMITS).values()
    available = min((context.facts.memory, *(int(limit) for limit in limits if limit.strip().isdigit())))
    if available < required:
        yield Finding(
            "Mem",
            f"the machine has {available >> 20} MiB of memory; the role {context.node.role} needs "
            f"{required >> 20} MiB",
            "add memory to the machine",
        )


@on_member("same")
def processes(context: PreflightContext) -> Iterable[Finding]:
    limit = next((text.strip() for text in context.texts(PIDS_LIMITS).values() if text), "")
    if limit.isdigit() and int(limit) < MIN_PIDS:
        yield Finding(
            "PidsLimit",
            f"this container is limited to {limit} processes and threads; a node needs {MIN_PIDS}",
            "raise the container's limit (docker: --pids-limit -1)",
            "warning",
        )


@on_member("same")
def architecture(context: PreflightContext) -> Iterable[Finding]:
    if context.facts.arch not in ARCHITECTURES:
        yield Finding(
            "Architecture",
            f"the architecture {context.facts.arch} is not supported",
            f"use one of {', '.join(ARCHITECTURES)}",
        )


@on_member("same")
def fapolicyd(context: PreflightContext) -> Iterable[Finding]:
    """fapolicyd blocks programs that are not from a package, unless a rule or a trust file allows them."""
    if FAPOLICYD not in context.host.active_units():
        return
    if re.search(r"^\s*permissive\s*=\s*1", context.text(f"{FAPOLICYD_DIR}/fapolicyd.conf"), re.MULTILINE):
        return
    listings = context.listings((f"{FAPOLICYD_DIR}/rules.d", f"{FAPOLICYD_DIR}/trust.d")).items()
    files = [f"{directory}/{name}" for directory, names in listings for name in names]
    allowed = "\n".join(context.texts((*files, f"{FAPOLICYD_DIR}/fapolicyd.trust")).values())
    blocked = [directory for directory in PROGRAMS if directory not in allowed]
    if blocked:
        rules = "".join(f"allow perm=any all : dir={directory}\\n" for directory in PROGRAMS)
        yield Finding(
            "Fapolicyd",
            f"fapolicyd blocks programs that are not from a package, such as those in {', '.join(blocked)}",
            f"printf {arg(rules, own=True)} > {FAPOLICYD_DIR}/rules.d/80-kubeboot.rules; fagenrules --load; "
            "systemctl restart fapolicyd",
        )


@on_member("same")
def apparmor(context: PreflightContext) -> Iterable[Finding]:
    """Warn about a missing apparmor_parser. containerd works without it, so the administrator decides."""
    is_mounted = context.host.stat("/sys/kernel/security/apparmor") is not None
    has_parser = any(context.host.stat(f"{path}/apparmor_parser") for path in ("/sbin", "/usr/sbin"))
    if context.facts.apparmor and is_mounted and not has_parser:
        yield Finding(
            "AppArmor",
            "AppArmor is enabled, but apparmor_parser is missing, so containers run unconfined, and pods "
            "that request a profile do not start",
            f"{distributions.install_hint(context.facts, 'apparmor_parser')}; "
            "restart containerd if it is running",
            "warning",
        )


@on_member("same")
def confined_curl(context: PreflightContext) -> Iterable[Finding]:
    """AppArmor 5 has a profile for curl. An administrator who has added rules to it is not warned."""
    snapshots = context.spec.etcd.snapshots
    uses = {
        "connect to the container runtime": context.node.cri_socket,
        "save downloads": context.downloads_artifacts,
        "upload etcd snapshots": context.runs_etcd and snapshots.enabled and snapshots.s3,
    }
    blocked = [use for use, is_used in uses.items() if is_used]
    if not (blocked and context.facts.apparmor and "curl" in context.facts.commands):
        return
    is_enforced = "curl (enforce)" in context.text(APPARMOR_PROFILES).splitlines()
    profile, own_rules = f"{APPARMOR_DIR}/curl", f"{APPARMOR_DIR}/local/curl"
    if is_enforced and not re.search(r"^\s*[^#\s]", context.text(own_rules), re.MULTILINE):
        yield Finding(
            "AppArmorCurl",
            f"AppArmor limits curl to home and temporary directories, so it cannot {' or '.join(blocked)}",
            f"allow the paths in {own_rules}, or disable the profile: apparmor_parser -R {profile} && "
            f"mkdir -p {APPARMOR_DIR}/disable && ln -sf {profile} {APPARMOR_DIR}/disable/",
            "warning",
        )


@on_member("same")
def time_sync(context: PreflightContext) -> Iterable[Finding]:
    """Check for a time service, except in a container, which uses the clock of its host."""
    if context.host.stat("/run/systemd/container") is None and not context.host.active_units() & TIME_UNITS:
        install = distributions.install_hint(context.facts, distributions.TIME_SERVICE)
        yield Finding(
            "TimeSync",
            "no service synchronizes this machine's clock, on which certificates and etcd depend",
            f"{install}; then timedatectl set-ntp true",
            "warning",
        )


CHECKS: tuple[Check, ...] = (
    privileged, init_system, architecture, cpus, memory, processes, fapolicyd, apparmor, clock.clock,
    time_sync, confined_curl,
)  # fmt: skip
