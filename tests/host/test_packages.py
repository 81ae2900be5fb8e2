"""The arguments and the environment with which a package manager installs packages."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from kubeboot.host import packages
from kubeboot.host.distributions import MANAGERS, PackageManager

pytestmark = pytest.mark.needs("linux")

BY_NAME = {manager.program: manager for manager in MANAGERS}
APT = BY_NAME["apt-get"]


def install(
    directory: Path,
    manager: PackageManager,
    proxy: dict[str, str] | None = None,
    **environment: str,
) -> subprocess.CompletedProcess[bytes]:
    """Run the script with a fake package manager that logs its calls and environment and reads stdin."""
    programs = {
        manager.program: f'cd {directory}\necho "$*" >>calls\nenv >environment\n! read -r answer || exit 9\n',
        "systemctl": "",
    }
    for name, text in programs.items():
        (directory / name).write_text(f"#!/bin/sh\n{text}\n")
        (directory / name).chmod(0o755)
    argv = packages.install(manager, ("kmod", "nftables")).argv
    variables = {"PATH": f"{directory}:/usr/bin:/bin", **environment}
    stdin = packages.proxy_input(proxy or {})
    return subprocess.run(argv, input=stdin, env=variables, capture_output=True, check=False)


def lines(path: Path) -> list[str]:
    return path.read_text().splitlines()


@pytest.mark.parametrize(
    ("program", "refresh", "start"),
    [
        ("apt-get", "update", "install --yes --no-install-recommends --no-remove"),
        ("dnf", "clean expire-cache", "--assumeyes"),
        ("yum", "clean expire-cache", "--assumeyes"),
        ("zypper", "--non-interactive refresh", "--non-interactive install"),
    ],
)
def test_package_lists_are_refreshed_and_the_install_neither_prompts_nor_starts_services(
    tmp_path: Path, program: str, refresh: str, start: str
) -> None:
    assert install(tmp_path, BY_NAME[program]).returncode == 0
    first, second = lines(tmp_path / "calls")
    assert first == refresh and second.startswith(start) and second.endswith(" kmod nftables")
    environment = lines(tmp_path / "environment")
    assert {"DEBIAN_FRONTEND=noninteractive", "SYSTEMD_OFFLINE=1"} <= set(environment)
    assert not [line for line in environment if "_proxy=" in line]


@pytest.mark.parametrize(
    ("environment", "used"),
    [
        ({}, {"http_proxy=http://u:p$w d@configured", "no_proxy=.lan"}),
        ({"HTTP_PROXY": "http://own"}, {"http_proxy=http://own"}),
        ({"https_proxy": "http://own", "NO_PROXY": "a"}, {"https_proxy=http://own", "no_proxy=a"}),
    ],
)
def test_the_environments_proxy_takes_precedence_over_the_configured_one(
    tmp_path: Path, environment: dict[str, str], used: set[str]
) -> None:
    proxy = {"HTTP_PROXY": "http://u:p$w d@configured", "NO_PROXY": ".lan"}
    assert install(tmp_path, APT, proxy, **environment).returncode == 0
    assert {line for line in lines(tmp_path / "environment") if "_proxy=" in line} == used
