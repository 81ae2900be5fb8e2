"""Each distribution gets the commands and the package names of its own family."""

from __future__ import annotations

import re
from pathlib import Path

import kubeboot
from kubeboot.host import distributions, model
from kubeboot.host.model import Facts
from kubeboot.preflight.packages import COMMANDS
from tests.every import every

PACKAGE = Path(kubeboot.__file__).parent


def probed(os_release: str, *commands: str, kernel: str = "6.1") -> Facts:
    lines = (*(f"os={line}" for line in os_release.split(";")), *(f"command={name}" for name in commands))
    return model.parse_facts("\n".join((*lines, f"kernel={kernel}", "end=1")).encode())


APT = "apt-get update && apt-get install"
ROCKY = 'ID="rocky";ID_LIKE="rhel centos fedora"'
LEAP = 'ID="opensuse-leap";ID_LIKE="suse opensuse"'


@every(
    ("facts", "hint"),
    [
        (probed("ID=debian", "apt-get", "dnf"), f"{APT} iproute2"),
        (probed("ID=linuxmint;ID_LIKE='ubuntu debian'", "apt-get"), f"{APT} iproute2"),
        (probed("ID=fedora", "apt-get", "dnf", "yum"), "dnf install iproute"),
        (probed(ROCKY, "yum"), "yum install iproute"),
        (probed(LEAP, "dnf", "zypper"), "zypper install iproute2"),
        (probed('ID="openEuler"', "dnf"), "dnf install iproute"),
        (probed(ROCKY, "apt-get"), "install the package iproute manually (no package manager was found"),
        (probed("ID=arch"), "install this distribution's package that provides ip manually"),
    ],
)
def test_the_install_hint_matches_the_distribution_family(facts: Facts, hint: str) -> None:
    found = distributions.install_hint(facts, "ip")
    assert found == hint or found.startswith((f"{hint} (", f"{hint}:"))


@every(
    ("facts", "hint"),
    [
        (probed("ID=ubuntu", "apt-get", kernel="6.8.0-9-aws"), f"{APT} linux-modules-extra-6.8.0-9-aws"),
        (
            probed(ROCKY, "dnf", kernel="6.12.0-5.el10.x86_64"),
            "dnf install kernel-modules-extra-6.12.0-5.el10.",
        ),
        (
            probed("ID=ol;ID_LIKE=fedora", "dnf", kernel="5.15.0-3.el9uek"),
            "dnf install kernel-uek-modules-extra-",
        ),
        (probed(LEAP, "zypper"), "zypper install --force-resolution kernel-default"),
        (probed("ID=debian", "apt-get"), "boot a kernel that has this module"),
    ],
)
def test_the_module_hint_names_the_package_for_the_running_kernel(facts: Facts, hint: str) -> None:
    assert distributions.modules_hint(facts).startswith(hint)


def test_a_transactional_system_gets_its_own_command() -> None:
    lines = b"os=ID=opensuse-microos\nos=ID_LIKE=suse\ncommand=zypper\ncommand=transactional-update\n"
    facts = model.parse_facts(lines + b"read_only_usr=1\nend=1\n")
    assert distributions.package_manager(facts) is None
    assert distributions.install_hint(facts, "nft").startswith("transactional-update pkg install nftables")


def test_the_probe_looks_for_every_command_that_has_a_package() -> None:
    (listed,) = re.findall(r"for name in (.*?); do", (PACKAGE / "host/probe.sh").read_text(), re.DOTALL)
    tools = {name for name in distributions.PACKAGES if " " not in name} - {"apparmor_parser"}
    assert set(COMMANDS) <= tools
    assert tools | {manager.program for manager in distributions.MANAGERS} <= set(listed.split())


def test_package_install_commands_appear_only_in_the_distributions_module() -> None:
    command = re.compile(r"\b(apt|apt-get|dnf|yum|zypper) install\b|-modules-extra")
    naming = [path.name for path in PACKAGE.rglob("*.py") if command.search(path.read_text())]
    assert naming == ["distributions.py"]
