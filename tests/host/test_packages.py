"""The script that installs packages, run with fake package managers."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from kubeboot.host import packages
from kubeboot.host.distributions import MANAGERS, PackageManager

pytestmark = pytest.mark.needs("linux")

BY_NAME = {manager.program: manager for manager in MANAGERS}
APT = BY_NAME["apt-get"]
LOCKED = {
    "apt-get": "E: Could not get lock /var/lib/dpkg/lock-frontend. It is held by process 812",
    "dnf": "Failed to obtain rpm transaction lock. Another transaction is in progress.",
    "zypper": "System management is locked by the application with pid 812 (zypper).",
}


def install(
    directory: Path,
    manager: PackageManager,
    behaviour: str = "",
    proxy: dict[str, str] | None = None,
    lock_seconds: int = 60,
    **environment: str,
) -> subprocess.CompletedProcess[bytes]:
    """Run the script with a fake package manager that logs its calls and environment and reads stdin."""
    programs = {
        manager.program: f'cd {directory}\necho "$*" >>calls\nenv >environment\n! read -r answer || exit 9\n',
        "sleep": "",
    }
    for name, text in programs.items():
        (directory / name).write_text(f"#!/bin/sh\n{text}{behaviour if text else ''}\n")
        (directory / name).chmod(0o755)
    argv = packages.install(manager, ("kmod", "nftables"), lock_seconds).argv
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


@pytest.mark.parametrize("program", LOCKED)
def test_a_package_manager_lock_is_waited_for_until_the_timeout(tmp_path: Path, program: str) -> None:
    locked = f"echo '{LOCKED[program]}' >&2; exit 7"
    assert (
        install(tmp_path, BY_NAME[program], f'[ "$(wc -l <calls)" -gt 3 ] || {{ {locked}; }}').returncode == 0
    )
    assert len(lines(tmp_path / "calls")) == 5
    failed = install(tmp_path, BY_NAME[program], locked, lock_seconds=0)
    assert failed.returncode == 7 and LOCKED[program].encode() in failed.stderr


def test_one_broken_repository_does_not_prevent_the_install(tmp_path: Path) -> None:
    assert install(tmp_path, APT, '[ "$1" != update ] || exit 100').returncode == 0


def test_a_failure_shows_why_the_lists_are_missing(tmp_path: Path) -> None:
    behaviour = 'if [ "$1" = update ]; then echo "W: Failed to fetch"; else echo "E: Unable"; exit 100; fi'
    failed = install(tmp_path, APT, behaviour)
    assert (failed.returncode, failed.stderr) == (100, b"W: Failed to fetch\nE: Unable\n")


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
    assert install(tmp_path, APT, "", proxy, 60, **environment).returncode == 0
    assert {line for line in lines(tmp_path / "environment") if "_proxy=" in line} == used
