"""The scripts for updates and reboots, run by sh with fake package managers."""

from __future__ import annotations

import subprocess
import time
from pathlib import Path

import pytest

from kubeboot.host import os_updates
from kubeboot.host.api import CommandFailed
from kubeboot.host.command import Result
from tests.components.load_balancer.test_haproxy_backends_script import A, Machine
from tests.host.test_packages import BY_NAME

pytestmark = pytest.mark.needs("linux")

LISTS = {
    "apt-get": """echo 'Inst libc6 [2.36-9] (2.36-9+deb12u1 Debian:12 [amd64])
Conf libc6 (2.36-9+deb12u1 Debian:12 [amd64])
Conf python3.11 (3.11.2-6 Debian:12 [amd64])'""",
    "dnf": """echo '
libc6.x86_64          2.34-100.el9     baseos
python3.11.x86_64
                      1:3.11.7-1.el9   appstream
Obsoleting Packages
    old.noarch        1-1.el9          @baseos'; exit 100""",
    "zypper": """for name in libc6 kubelet python3.11; do
echo "<solvable type=\\"package\\" name=\\"$name\\" edition=\\"2-1\\"/>"; done""",
}


def run(directory: Path, argv: tuple[str, ...], program: str = "dnf", behaviour: str = "") -> Result:
    """Run the script with its files redirected to `directory`, where the fake programs log their calls."""
    programs = dict.fromkeys(("systemctl", "dpkg"), "") | {"apt-config": f"echo lists={directory}/lists"}
    for name, text in (programs | {program: behaviour}).items():
        (directory / name).write_text(f'#!/bin/sh\necho "{name} $*" >>{directory}/calls\n{text}\n')
        (directory / name).chmod(0o755)
    for path in ("/run/", "/var/tmp/", "/proc/"):
        argv = tuple(word.replace(path, f"{directory}/") for word in argv)
    done = subprocess.run(argv, input=b"", env={"PATH": f"{directory}:/usr/bin:/bin"}, capture_output=True)
    return Result(done.returncode, done.stdout, done.stderr)


@pytest.mark.parametrize("program", LISTS)
def test_updates_are_listed_and_a_failure_is_not_an_empty_list(tmp_path: Path, program: str) -> None:
    query = os_updates.list_updates(BY_NAME[program], {})
    assert query.parse_result(run(tmp_path, query.argv, program, LISTS[program]), "").names == (
        "libc6",
        "python3.11",
    )
    with pytest.raises(CommandFailed, match="no mirror"):
        query.parse_result(run(tmp_path, query.argv, program, "echo no mirror; exit 1"), "")
    assert not list(tmp_path.glob("kubeboot-packages.*"))


@pytest.mark.parametrize("program", LISTS)
def test_updates_of_runtimes_and_etcd_are_reported_but_not_selected(tmp_path: Path, program: str) -> None:
    query = os_updates.list_updates(BY_NAME[program], {})
    assert {"kubelet", "kubeadm", "kubectl", "kubernetes-cni", "cri-tools"} <= {*os_updates.PROTECTED}
    for name in ("containerd.io", "docker-ce", "cri-o", "etcd-server"):
        found = query.parse_result(
            run(tmp_path, query.argv, program, LISTS[program].replace("libc6", name)), ""
        )
        assert (found.names, found.withheld) == (("python3.11",), (name,))


def test_apt_fetch_failures_are_detected_although_apt_exits_with_0(tmp_path: Path) -> None:
    query, warns = os_updates.list_updates(BY_NAME["apt-get"], {}), "echo 'W: Failed to fetch http://a'"
    assert run(tmp_path, query.argv, "apt-get", warns).status == 1
    some = run(tmp_path, query.argv, "apt-get", f"echo Hit:1 http://b; {warns}")
    assert query.parse_result(some, "").problem == "Failed to fetch http://a"


@pytest.mark.parametrize(
    ("program", "status", "call"),
    [
        ("apt-get", 0, "--force-confold upgrade\n"),
        ("dnf", 0, f"--exclude={','.join(os_updates.PROTECTED)} upgrade\n"),
        ("zypper", 102, "update --auto-agree-with-licenses libc6\n"),
    ],
)
def test_updates_are_installed(tmp_path: Path, program: str, status: int, call: str) -> None:
    argv = os_updates.upgrade(BY_NAME[program], ("libc6",)).argv
    assert run(tmp_path, argv, program, f"exit {status}").status == 0
    assert call in (tmp_path / "calls").read_text()
    assert run(tmp_path, argv, program, "echo disk full; exit 8") == Result(1, b"", b"disk full\n")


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
    assert run(tmp_path, os_updates.upgrade(BY_NAME["dnf"], ()).argv).status == 0
    assert (tmp_path / "kubeboot-reboot-required").exists() is reboots


def test_a_node_reports_its_reboot_reasons_when_they_change(tmp_path: Path) -> None:
    machine, kubectl = Machine(tmp_path), tmp_path / "bin/kubectl"
    machine.servers(f"{A} {A}")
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
