"""The scripts for updates and reboots, run by sh with fake services.

tests/e2e/test_manage_packages.py has the cases with real package managers.
"""

from __future__ import annotations

import subprocess
import time
from pathlib import Path

import pytest

from kubeboot.base import templating
from kubeboot.host import os_updates, packages, sshd
from kubeboot.host.command import Result
from tests.components.load_balancer.test_haproxy_backends_script import A, Machine
from tests.host.test_packages import BY_NAME

pytestmark = pytest.mark.needs("linux")

UPGRADE = os_updates.upgrade(BY_NAME["dnf"]).argv
INSTALL = packages.install(BY_NAME["dnf"], ("openssl",)).argv


def run(directory: Path, argv: tuple[str, ...], **behaviours: str) -> Result:
    """Run the script with its files redirected to `directory`, where the fake programs log their calls."""
    programs = {"dnf": "", "sshd": "", "systemctl": "case $* in show*sshd.service) echo 9 ;; esac"}
    for name, text in (programs | behaviours).items():
        (directory / name).write_text(f'#!/bin/sh\necho "{name} $*" >>{directory}/calls\n{text}\n')
        (directory / name).chmod(0o755)
    for path in ("/run/", "/var/tmp/", "/proc/"):
        argv = tuple(word.replace(path, f"{directory}/") for word in argv)
    done = subprocess.run(argv, input=b"", env={"PATH": f"{directory}:/usr/bin:/bin"}, capture_output=True)
    return Result(done.returncode, done.stdout, done.stderr)


def start_sshd(directory: Path) -> str:
    """Create the /proc entry of a listener, and return the command that marks its executable as replaced."""
    (directory / "9").mkdir()
    (directory / "9/exe").symlink_to(directory / "sshd")
    (directory / "9/cmdline").write_text("sshd: /usr/sbin/sshd -D -f /etc/own [listener] 0 of 10-100\0")
    return f"ln -sf '{directory}/sshd (deleted)' {directory}/9/exe"


@pytest.mark.parametrize("argv", [UPGRADE, INSTALL], ids=["upgrade", "install"])
@pytest.mark.parametrize("status", [0, 1])
def test_only_a_replaced_sshd_is_restarted_and_also_after_a_failure(
    tmp_path: Path, argv: tuple[str, ...], status: int
) -> None:
    replace = start_sshd(tmp_path)
    for change in ("true", replace):
        assert run(tmp_path, argv, dnf=f"{change}; exit {status}").status == status
        assert ("restart sshd.service" in (tmp_path / "calls").read_text()) is (change == replace)


@pytest.mark.parametrize("is_replaced", [False, True])
def test_an_update_that_breaks_sshd_fails_and_keeps_the_listener(tmp_path: Path, is_replaced: bool) -> None:
    replace = start_sshd(tmp_path)
    update = f"echo 'echo Bad option; exit 255' >>{tmp_path}/sshd; {replace if is_replaced else ''}"
    result = run(tmp_path, UPGRADE, dnf=update)
    assert (result.status, result.err.decode().strip()) == (1, f"{sshd.FAILURE}: Bad option")
    assert "restart" not in (tmp_path / "calls").read_text()


def test_sshd_is_tested_with_the_configuration_file_of_its_listener(tmp_path: Path) -> None:
    query, refuse = sshd.find_problem(), 'echo "$3: Bad option"; exit 255'
    assert query.parse_result(run(tmp_path, query.argv, sshd=refuse), "") == "", "no sshd runs"
    start_sshd(tmp_path)
    assert query.parse_result(run(tmp_path, query.argv, sshd="echo Deprecated option"), "") == ""
    assert query.parse_result(run(tmp_path, query.argv, sshd=refuse), "") == "/etc/own: Bad option"


@pytest.mark.parametrize(
    ("file", "cgroup", "reboots"),
    [
        ("/usr/lib64/libssl.so.3", "system.slice/sshd.service", True),
        ("/usr/lib64/libssl.so.3", "kubepods.slice/a.scope", False),
        ("/usr/local/bin/containerd-shim-runc-v2", "system.slice/containerd.service", False),
    ],
)
def test_a_service_with_a_replaced_file_needs_a_reboot(
    tmp_path: Path, file: str, cgroup: str, reboots: bool
) -> None:
    (tmp_path / "7").mkdir()
    (tmp_path / "7/maps").write_text(f"7f00-7f10 r-xp 0 fe:01 12   {file} (deleted)\n")
    (tmp_path / "7/cgroup").write_text(f"0::/{cgroup}\n")
    assert run(tmp_path, UPGRADE).status == 0
    assert (tmp_path / "kubeboot-reboot-required").exists() is reboots


def test_a_node_reports_its_reboot_reasons_when_they_change(tmp_path: Path) -> None:
    machine, kubectl = Machine(tmp_path), tmp_path / "bin/kubectl"
    machine.servers(f"{A} {A}")
    machine.script = templating.template("os/report-reboot.sh.j2")
    machine.settings = {"KUBEBOOT_BACKENDS_NODE": "w-1", "KUBEBOOT_BACKENDS_ROOT": str(tmp_path)}
    kubectl.write_text(
        f'#!/bin/sh\necho "$*" | grep -o "annotate.*" >>{tmp_path}/calls\nprintf "10.0.0.11 :6443"'
    )
    for path in ("boot/vmlinuz-6.12", "lib/aarch64-linux-gnu/libc.so.6"):
        (tmp_path / path).parent.mkdir(parents=True)
        (tmp_path / path).touch()
    (tmp_path / "proc/1/stat").write_text(f"1 (systemd) {'0 ' * 19}200\n")
    for booted in (-100, -100, 0):
        (tmp_path / "proc/stat").write_text(f"cpu 1 2\nbtime {int(time.time()) + booted}\n")
        machine.run()
    start = "annotate node w-1 --overwrite kubeboot.io/reboot-required"
    assert (
        tmp_path / "calls"
    ).read_text() == f"{start}=the kernel was updated;the C library was updated\n{start}-\n"
