"""Checks the kernel: version, cgroups, modules, seccomp."""

from __future__ import annotations

import contextlib
import re
import zlib
from collections.abc import Iterable

from kubeboot.components.network import flannel_backends, kube_proxy, providers
from kubeboot.components.network import network_policies as policies
from kubeboot.components.network.interface import KernelNeeds
from kubeboot.components.node import kernel
from kubeboot.config.versions import numbers
from kubeboot.host import distributions
from kubeboot.preflight import config_dirs, packages
from kubeboot.preflight.model import Check, Finding, PreflightContext, on_member, read_each
from kubeboot.steps.packages import Requirement, lists_module

CONTROLLERS = ("cpu", "memory", "pids", "cpuset")
MODPROBE_DIRS = ("/etc/modprobe.d", "/run/modprobe.d", "/usr/lib/modprobe.d", "/lib/modprobe.d")
IPTABLES = ("xt_comment", "xt_conntrack", "xt_mark", "xt_statistic")
"""Modules for the rules of kube-proxy in iptables mode. iptables loads them itself."""
_DISABLED = re.compile(
    r"^\s*(?:install\s+(\S+)[ \t]+(?!.*\b(?:modprobe|insmod)\b)\S|blacklist\s+(\S+))", re.MULTILINE
)
"""`install NAME COMMAND` disables a module if the command does not load one."""
CMDLINE = "/proc/cmdline"
FIRMWARE_CMDLINES = ("/boot/firmware/current/cmdline.txt", "/boot/firmware/cmdline.txt", "/boot/cmdline.txt")
"""The kernel command line on a Raspberry Pi, which has no GRUB. The first existing file is used."""
_DISABLED_AT_BOOT = re.compile(r"\b(?:module_blacklist|modprobe\.blacklist)=(\S+)")
_ENABLED_OPTION = re.compile(r"^CONFIG_(\w+)=[ym]$", re.MULTILINE)


def _modules(context: PreflightContext) -> tuple[str, ...]:
    """Return the modules that a machine of this cluster needs."""
    spec = context.spec
    uses_iptables = spec.networking.kube_proxy and kube_proxy.mode(spec) == "iptables"
    return (
        *kernel.MODULES,
        *((context.backend.module,) if context.backend else ()),
        *(("nf_tables",) if spec.networking.traits.uses_nftables or _uses_nftables(context) else ()),
        *(IPTABLES if uses_iptables else ()),
        *_network_needs(context).modules,
    )


def _network_needs(context: PreflightContext) -> KernelNeeds:
    return providers.of(context.spec).kernel_needs() if context.node.is_node else KernelNeeds()


def _uses_nftables(context: PreflightContext) -> bool:
    """Return whether kube-proxy runs in nftables mode."""
    return context.spec.networking.kube_proxy and kube_proxy.mode(context.spec) == "nftables"


def _is_older(context: PreflightContext, minimum: tuple[int, int]) -> bool:
    kernel_version = numbers(context.facts.kernel)
    return bool(kernel_version) and kernel_version < minimum


@on_member("same")
def version(context: PreflightContext) -> Iterable[Finding]:
    if _is_older(context, (5, 13)) and _uses_nftables(context):
        yield Finding(
            "KernelVersion",
            f"the kernel is {context.facts.kernel}; kube-proxy in nftables mode needs 5.13 or newer",
            "install a newer kernel",
        )
    needs, release = _network_needs(context), context.facts.kernel
    if _is_older(context, needs.version) and not (needs.backports and re.match(needs.backports, release)):
        minimum = ".".join(map(str, needs.version))
        is_ubuntu = "ubuntu" in context.facts.os_ids
        example = ", such as the package linux-generic-hwe of your release" if is_ubuntu else ""
        yield Finding(
            "KernelVersion",
            f"the kernel is {release}; {providers.of(context.spec).describe()} needs {minimum} or newer",
            f"install and boot a newer kernel{example}",
        )


@on_member("same")
def features(context: PreflightContext) -> Iterable[Finding]:
    """Check what the pod network needs. A kernel need not publish its build options."""
    needs = _network_needs(context)
    for command in (name for name in needs.commands if name not in context.facts.commands):
        message = f"{command} is not on the PATH, and a reset needs it to remove the pod network"
        yield packages.missing(context, Requirement(command), f"FileExisting-{command}", message)
    known = context.text("/proc/filesystems").split() if needs.file_systems else []
    built = set(_ENABLED_OPTION.findall(_build_options(context))) if needs.options else set()
    missing = (
        *(f"the file system {name}" for name in needs.file_systems if known and name not in known),
        *(f"CONFIG_{name}" for name in needs.options if built and name not in built),
    )
    if missing:
        yield Finding(
            "KernelFeatures",
            f"the kernel {context.facts.kernel} lacks {', '.join(missing)}, which "
            f"{providers.of(context.spec).describe()} needs",
            "install and boot your distribution's generic kernel, or build one with these features",
        )


def _build_options(context: PreflightContext) -> str:
    release = context.facts.kernel
    text = context.text(f"/boot/config-{release}") or context.text(f"/lib/modules/{release}/config")
    if not text and (packed := context.host.read("/proc/config.gz")):
        with contextlib.suppress(zlib.error):  # The options are then unknown, as without the file.
            text = (
                zlib.decompressobj(zlib.MAX_WBITS | 16).decompress(packed, 4 << 20).decode(errors="replace")
            )
    return text


@on_member("same")
def cgroups(context: PreflightContext) -> Iterable[Finding]:
    if not context.facts.cgroup_v2:
        yield Finding(
            "CgroupV1",
            "this machine uses cgroup v1, which works but is deprecated in Kubernetes",
            f"add systemd.unified_cgroup_hierarchy=1 to {_command_line(context)}, and reboot",
            "warning",
        )


def _command_line(context: PreflightContext) -> str:
    """Describe where the kernel command line is edited on this machine."""
    firmware = next((path for path, stat in context.stats(FIRMWARE_CMDLINES).items() if stat), None)
    if firmware:
        return f"the single line in {firmware}"
    tools = {
        "debian": " (/etc/default/grub, then update-grub)",
        "rhel": " (grubby --update-kernel=ALL, with --args or --remove-args)",
        "suse": " (/etc/default/grub, then update-bootloader)",
        None: "",
    }
    return f"the kernel's command line{tools[distributions.family(context.facts)]}"


@on_member("same")
def controllers(context: PreflightContext) -> Iterable[Finding]:
    enabled = _enabled_controllers(context)
    for name in CONTROLLERS:
        if enabled and name not in enabled:
            yield Finding(
                f"CgroupController-{name}",
                f"the cgroup controller {name} is disabled, and the kubelet does not start without it",
                f"add cgroup_enable={name} to {_command_line(context)}, remove cgroup_disable={name} if it "
                "is there, and reboot",
            )


def _enabled_controllers(context: PreflightContext) -> frozenset[str]:
    """Return the controllers of the cgroup version in use, or an empty set if they cannot be read."""
    unified = context.text("/sys/fs/cgroup/cgroup.controllers")
    if context.facts.cgroup_v2:
        return frozenset(unified.split())
    rows = (line.split() for line in context.text("/proc/cgroups").splitlines() if not line.startswith("#"))
    return frozenset(row[0] for row in rows if len(row) > 3 and row[3] == "1")


@on_member("same")
def modules(context: PreflightContext) -> Iterable[Finding]:
    """Check for modules that are neither loaded nor installed for the running kernel, as after an update."""
    return find_missing_modules(context, _modules(context))


def find_missing_modules(context: PreflightContext, names: Iterable[str]) -> Iterable[Finding]:
    """Yield a finding for each of these modules that the machine cannot load."""
    directory = f"/lib/modules/{context.facts.kernel}"
    installed = context.text(f"{directory}/modules.dep")
    if not installed and _is_container(context):
        return
    loaded = read_each(context.host.has_module, names)
    for name in loaded:
        if not loaded[name] and installed and not lists_module(installed, name):
            yield _missing_module(context, name, directory)
    if not installed and not all(loaded.values()):
        yield Finding(
            "KernelModules",
            f"{directory} is missing, so no module can be loaded: the kernel was updated or removed",
            "reboot into the installed kernel",
        )


def _missing_module(context: PreflightContext, module: str, directory: str) -> Finding:
    name, release = f"KernelModule-{module}", context.facts.kernel
    message = f"the module {module} of the kernel {release} is neither loaded nor installed in {directory}"
    if module == flannel_backends.WIREGUARD.module and context.backend:
        message += ", and networking.encryption needs it"
        if _is_older(context, (5, 6)):
            return Finding(name, message, "install and boot Linux 5.6 or newer, which includes WireGuard")
    return packages.missing(context, Requirement(module, "module"), name, message)


@on_member("adapt")
def network_policies(context: PreflightContext) -> Iterable[Finding]:
    """Check for the module through which nftables passes packets to kube-network-policies.

    A member is not refused, because the run may repair something else. It fails last (policy_gate.py).
    """
    is_needed = context.node.is_node and context.spec.runs_policy_enforcer
    if is_needed and policies.lacks_module(context.host, context.facts.kernel):
        yield packages.missing(
            context,
            Requirement(policies.MODULE, "module"),
            "NetworkPolicies",
            f"the kernel {context.facts.kernel} has no module {policies.MODULE}, so this machine cannot "
            "enforce NetworkPolicies",
            "warning" if context.is_member else "error",
        )


def _is_container(context: PreflightContext) -> bool:
    """Return whether the machine is a container, which uses the kernel and the modules of its host."""
    return context.host.stat("/run/systemd/container") is not None


@on_member("same")
def modules_off(context: PreflightContext) -> Iterable[Finding]:
    """Check for disabled modules: `install NAME /bin/false` blocks modprobe, `blacklist` blocks systemd."""
    for name, path in _disabled_modules(context).items():
        loaded = context.host.has_module(name)
        user = "the pod network" if name in _modules(context) else "a pool"
        yield Finding(
            f"ModuleDisabled-{name}",
            f"{path} disables the module {name}, which {user} needs"
            f"{'; it is loaded now, but will not be after a reboot' if loaded else ''}",
            f"remove it from {_command_line(context)}, and reboot"
            if path == CMDLINE
            else f"sed -i -E '/(install|blacklist)\\s+{name.replace('_', '[-_]')}/d' {path}",
            "warning" if loaded else "error",
        )


def _disabled_modules(context: PreflightContext) -> dict[str, str]:
    """Return the required modules that are disabled, each with the file that disables it."""
    disabled = {
        (installed or blacklisted).replace("-", "_"): path
        for path, text in config_dirs.read_config_files(context, MODPROBE_DIRS)
        for installed, blacklisted in _DISABLED.findall(text)
    }
    for names in _DISABLED_AT_BOOT.findall(context.text(CMDLINE)):
        disabled |= {name.replace("-", "_"): CMDLINE for name in names.split(",")}
    needed = (*_modules(context), *context.node.pools.modules)
    return {name: disabled[name] for name in needed if name in disabled}


@on_member("same")
def modules_closed(context: PreflightContext) -> Iterable[Finding]:
    modules = read_each(context.host.has_module, (*_modules(context), *context.node.pools.modules))
    missing = [name for name, loaded in modules.items() if not loaded]
    if context.host.sysctl("kernel.modules_disabled") == "1" and missing:
        yield Finding(
            "ModulesDisabled",
            f"kernel.modules_disabled is 1, so {', '.join(missing)} cannot be loaded before a reboot",
            "remove kernel.modules_disabled from sysctl.d, load the modules at boot, and reboot",
        )


@on_member("same")
def seccomp(context: PreflightContext) -> Iterable[Finding]:
    status = context.text("/proc/1/status")  # not /proc/self: each reader would be another process
    if status and "\nSeccomp:" not in status:
        yield Finding(
            "Seccomp",
            "this kernel does not support seccomp, which the control plane's containers use",
            "boot a distribution's kernel (CONFIG_SECCOMP_FILTER=y)",
        )


@on_member("same")
def kmsg(context: PreflightContext) -> Iterable[Finding]:
    if context.host.stat("/dev") is not None and context.host.stat("/dev/kmsg") is None:
        yield Finding(
            "Kmsg",
            "/dev/kmsg does not exist, and the kubelet does not start without it",
            "give this container /dev/kmsg (LXC: lxc.mount.entry = /dev/kmsg dev/kmsg none bind,create=file)",
        )


@on_member("skip")
def reboot(context: PreflightContext) -> Iterable[Finding]:
    path = next((p for p in ("/run/reboot-required", "/var/run/reboot-required") if context.host.stat(p)), "")
    if path:
        yield Finding(
            "RebootRequired",
            f"installed updates require a reboot ({path}), which is easier before the cluster exists",
            "reboot",
            "warning",
        )


CHECKS: tuple[Check, ...] = (
    version, features, cgroups, controllers, modules, network_policies, modules_off, modules_closed, seccomp,
    kmsg, reboot,
)  # fmt: skip
