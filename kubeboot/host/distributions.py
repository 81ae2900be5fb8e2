"""Differences between distributions: their package managers, and the names of their packages."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterable, Mapping
from typing import Literal

from kubeboot.base.quoting import arg
from kubeboot.host.model import Facts

Family = Literal["debian", "rhel", "suse"]

_FAMILIES: Mapping[str, Family] = {
    "debian": "debian",
    "ubuntu": "debian",
    "rhel": "rhel",
    "centos": "rhel",
    "fedora": "rhel",
    "suse": "suse",
    "opensuse": "suse",
    "sles": "suse",
}
"""By the words of ID and ID_LIKE in os-release(5)."""

CONTAINER_POLICY = "SELinux's policy for containers"
TIME_SERVICE = "a time service"

_COLUMNS: tuple[Family, ...] = ("debian", "rhel", "suse")
PACKAGES: Mapping[str, tuple[str | None, str | None, str | None]] = {
    "sh": ("dash", "bash", "bash"),
    "systemctl": ("systemd", "systemd", "systemd"),
    "journalctl": ("systemd", "systemd", "systemd"),
    "modprobe": ("kmod", "kmod", "kmod"),
    "ip": ("iproute2", "iproute", "iproute2"),
    "tc": ("iproute2", "iproute-tc", "iproute2"),
    "nft": ("nftables", "nftables", "nftables"),
    "mount": ("mount", "util-linux", "util-linux"),
    "umount": ("mount", "util-linux", "util-linux"),
    "flock": ("util-linux", "util-linux", "util-linux"),
    "findmnt": ("util-linux", "util-linux", "util-linux-systemd"),
    "sha256sum": ("coreutils", "coreutils", "coreutils"),
    "awk": ("mawk", "gawk", "gawk"),
    "find": ("findutils", "findutils", "findutils"),
    "cmp": ("diffutils", "diffutils", "diffutils"),
    "openssl": ("openssl", "openssl", "openssl"),
    "tar": ("tar", "tar", "tar"),
    "gzip": ("gzip", "gzip", "gzip"),
    "age": ("age", "age", "age"),
    "curl": ("curl", "curl", "curl"),
    "restorecon": ("policycoreutils", "policycoreutils", "policycoreutils"),
    "apparmor_parser": ("apparmor", None, "apparmor-parser"),
    CONTAINER_POLICY: (None, "container-selinux", "container-selinux"),
    TIME_SERVICE: ("systemd-timesyncd", "chrony", "chrony"),
}
"""The package that has a command or another feature, in the families of Debian, RHEL and SUSE."""

_VOLUME_TOOLS: Mapping[str, tuple[str, str, str]] = {
    "mount.nfs": ("nfs-common", "nfs-utils", "nfs-client"),
    "mount.cifs": ("cifs-utils", "cifs-utils", "cifs-utils"),
    "mount.ceph": ("ceph-common", "ceph-common", "ceph-common"),
    "mount.glusterfs": ("glusterfs-client", "glusterfs-fuse", "glusterfs"),
    "iscsiadm": ("open-iscsi", "iscsi-initiator-utils", "open-iscsi"),
    "mkfs.xfs": ("xfsprogs", "xfsprogs", "xfsprogs"),
}
"""The same for the programs that only some volumes of pods need."""
_BY_SYSTEM_NAME = (
    ("debian|ubuntu|raspbian|armbian", "sudo apt-get update && sudo apt-get install --yes"),
    ("red hat|centos|fedora|rocky|alma|oracle|amazon", "sudo dnf install --assumeyes"),
    ("suse|sles", "sudo zypper --non-interactive install"),
)
"""Words in the PRETTY_NAME of each family, and its command."""


@dataclasses.dataclass(frozen=True)
class PackageManager:
    """A package manager, and its arguments for non-interactive use."""

    program: str
    family: Family
    refresh_arguments: tuple[str, ...]
    install_arguments: tuple[str, ...]
    needs_refresh: bool = False
    """The manager does not download its package lists automatically, and cloud images have none."""


_APT_OPTIONS = (
    "--yes", "--no-install-recommends", "--no-remove", "-o", "Dpkg::Options::=--force-confold",
    "-o", "APT::Cmd::Pattern-Only=true",  # An unknown name with a dot would be a regular expression.
)  # fmt: skip
_DNF_INSTALL = ("--assumeyes", "--setopt=install_weak_deps=False", "install")
_ZYPPER_INSTALL = ("--non-interactive", "install", "--no-recommends")
MANAGERS = (
    PackageManager("apt-get", "debian", ("update",), ("install", *_APT_OPTIONS), needs_refresh=True),
    PackageManager("dnf", "rhel", ("clean", "expire-cache"), _DNF_INSTALL),
    PackageManager("yum", "rhel", ("clean", "expire-cache"), _DNF_INSTALL),
    PackageManager("zypper", "suse", ("--non-interactive", "refresh"), _ZYPPER_INSTALL),
)

_IMAGE_COMMANDS = {
    "rpm-ostree": "rpm-ostree {verb}",
    "transactional-update": "transactional-update pkg {verb}",
}
"""The commands that change the packages of an image-based system. They take effect at the next boot."""


def family_of(os_ids: Iterable[str]) -> Family | None:
    """Return the family of a distribution with these words in ID and ID_LIKE; None if it is unknown."""
    return next((_FAMILIES[name] for name in os_ids if name in _FAMILIES), None)


def _installed_manager(facts: Facts) -> PackageManager | None:
    """Only that of the machine's own family counts: Debian has a package of dnf, and Fedora one of apt."""
    own = family_of(facts.os_ids)
    installed = (manager for manager in MANAGERS if manager.program in facts.commands)
    return next((manager for manager in installed if own in (None, manager.family)), None)


def family(facts: Facts) -> Family | None:
    """Return the family of a machine's distribution, by its os-release or else by its package manager."""
    manager = _installed_manager(facts)
    return manager.family if manager else family_of(facts.os_ids)


def package_manager(facts: Facts) -> PackageManager | None:
    """Return the package manager that can change the running system; None if there is none."""
    return None if facts.read_only_usr else _installed_manager(facts)


def package_of(facts: Facts, name: str) -> str | None:
    """Return the package that has something of PACKAGES; None if this distribution's is unknown."""
    own = family(facts)
    return PACKAGES[name][_COLUMNS.index(own)] if own else None


def modules_package(facts: Facts) -> str | None:
    """Return the package with the remaining modules of the running kernel.

    Debian's kernels have all their modules in one package. SUSE's small kernel can only be replaced.
    """
    if family(facts) == "rhel":
        return f"{_rhel_kernel(facts)}-modules-extra-{facts.kernel}"
    return f"linux-modules-extra-{facts.kernel}" if "ubuntu" in facts.os_ids else None


def _rhel_kernel(facts: Facts) -> str:
    return "kernel-uek" if "uek" in facts.kernel else "kernel"


def current_kernel_hint(facts: Facts) -> str:
    """Return what to do if the repositories lack `modules_package`, as Rocky's do after a minor release."""
    if family(facts) != "rhel":
        return "install the distribution's current kernel, and reboot"
    kernel = _rhel_kernel(facts)
    return f"run `{install_command(facts, f'{kernel} {kernel}-modules-extra')}`, and reboot"


def install_hint(facts: Facts, name: str) -> str:
    """Return how to install something of PACKAGES by hand."""
    package = package_of(facts, name)
    if package is None:
        return _with_obstacle(facts, f"install this distribution's package that provides {name}")
    return install_command(facts, package)


def volume_tool_hint(system: str, program: str) -> str:
    """Return how to install a program on a Node, of which only the name of the operating system is known."""
    for (words, command), package in zip(_BY_SYSTEM_NAME, _VOLUME_TOOLS[program], strict=True):
        if re.search(words, system, re.IGNORECASE):
            return f"run `{command} {arg(package)}`"
    return f"install the package that has {program} ({' or '.join(dict.fromkeys(_VOLUME_TOOLS[program]))})"


def modules_hint(facts: Facts) -> str:
    """Return how to get a module that the running kernel lacks."""
    if package := modules_package(facts):
        may_be_gone = family(facts) == "rhel" and package_manager(facts)
        otherwise = f" (if there is no match, {current_kernel_hint(facts)})" if may_be_gone else ""
        return install_command(facts, package) + otherwise
    if family(facts) == "suse" and package_manager(facts):
        return (
            "zypper install --force-resolution kernel-default (it replaces kernel-default-base), and reboot"
        )
    return "boot a kernel that has this module, such as the distribution's standard kernel"


def install_command(facts: Facts, package: str) -> str:
    """Return the command that installs a package on this machine."""
    manager = package_manager(facts)
    refresh = f"{manager.program} update && " if manager and manager.needs_refresh else ""
    return refresh + _command(facts, "install", package)


def remove_command(facts: Facts, package: str) -> str:
    """Return the command that removes a package from this machine."""
    return _command(facts, "remove", package)


def _command(facts: Facts, verb: str, package: str) -> str:
    if manager := package_manager(facts):
        return f"{manager.program} {verb} {package}"
    for program, command in _IMAGE_COMMANDS.items():
        if facts.read_only_usr and program in facts.commands:
            return f"{command.format(verb=verb)} {package}, and reboot (/usr is read-only)"
    return _with_obstacle(facts, f"{verb} the package {package}")


def _with_obstacle(facts: Facts, advice: str) -> str:
    """Return the advice, with the reason why no command can be named."""
    if facts.read_only_usr:
        return f"{advice} in this system's image (/usr is read-only)"
    if package_manager(facts) is None:
        return f"{advice} manually (no package manager was found: apt-get, dnf, yum or zypper)"
    return advice
