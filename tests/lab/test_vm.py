"""The configuration of the lab's virtual machine, and the tracking of its QEMU process."""

from __future__ import annotations

import dataclasses
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from lablib import (
    debian_mirror,
    machine_box,
    machine_host,
    machine_labs,
    machine_state,
    machine_vm,
    machine_vm_arch,
    machine_vm_image,
    tools,
)
from lablib.machine_state import Lab, Machine
from lablib.machine_vm_image import Image

from kubeboot.base import errors

pytestmark = pytest.mark.needs("linux")

CP = Machine("cp-1", "control_plane", "192.168.56.11")
APT = [
    "bookworm main https://elsewhere.example/repo Somebody",
    "bookworm main http://mirror.example/debian/ Debian",
    "bookworm contrib http://mirror.example/debian/ Debian",
    "bookworm-updates main http://other.example/debian/ Debian",
    "bookworm-security main http://mirror.example/secure/ Debian",
]


@pytest.fixture
def lab(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Lab:
    monkeypatch.setenv("KUBEBOOT_LAB_STATE", str(tmp_path))
    made = Lab("t", "qemu", str(tmp_path), "192.168.56.0/24", (CP,))
    machine_state.save(made)
    return made


@pytest.fixture
def qemu(lab: Lab) -> Iterator[subprocess.Popen[bytes]]:
    """Start a process that stands in for the lab's QEMU."""
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as process:
        began = machine_host.started(process.pid)
        (lab.directory / "qemu.pid").write_text(f"{process.pid} {began}\n")
        yield process
        process.kill()


def test_the_vm_has_two_disks_two_nics_and_no_fixed_host_port(lab: Lab) -> None:
    argv = machine_vm.command(lab, CP, Image(Path("/image")), "tcg")
    line = " ".join(argv)
    assert line.count("-device nvme,") == line.count("-device virtio-blk-pci,") == 1
    assert line.count("-device virtio-net-pci,") == 2
    assert "hostfwd=tcp:127.0.0.1:0-:22" in line
    assert "net=192.168.56.0/24,dhcpstart=192.168.56.11" in line
    assert "systemd.hostname=cp-1" in line and "-kernel /image/vmlinuz" in line
    assert all(
        f"{lab.directory}/{name}" in line for name in ("serial.log", "disk.qcow2", "share.raw", "monitor")
    )
    assert "disk.raw" not in line, "the image in the cache is for all, and never written"


@pytest.mark.parametrize(
    ("arch", "start", "console"),
    [
        ("", "qemu-system-x86_64 -machine q35", "ttyS0"),
        ("arm64", "qemu-system-aarch64 -machine virt", "ttyAMA0"),
    ],
)
def test_each_architecture_has_its_board_and_console(lab: Lab, arch: str, start: str, console: str) -> None:
    line = " ".join(machine_vm.command(dataclasses.replace(lab, arch=arch), CP, Image(Path("/image")), "tcg"))
    assert line.startswith(start)
    assert re.findall(r"console=(\w+)", line) == [console]


@pytest.mark.parametrize("arch", machine_vm_arch.ARCHITECTURES)
def test_each_architecture_has_known_packages_and_only_a_foreign_one_is_emulated(arch: str) -> None:
    assert set(machine_vm_arch.programs(arch)) <= tools.PACKAGES.keys()
    prefix = machine_vm_arch.emulating(arch)
    assert bool(prefix) == bool(arch)
    assert not prefix or os.access(prefix[0], os.X_OK)


def test_stop_terminates_the_qemu_process_that_was_started(lab: Lab, qemu: subprocess.Popen[bytes]) -> None:
    assert machine_vm.running(lab)
    machine_vm.stop(lab)
    assert qemu.poll() is not None or qemu.wait(5) is not None
    assert not machine_vm.running(lab)
    machine_vm.stop(lab)


def test_another_process_that_reuses_the_qemu_pid_is_not_killed(lab: Lab) -> None:
    (lab.directory / "qemu.pid").write_text(f"{os.getpid()} 1\n")
    assert not machine_vm.running(lab)
    machine_vm.stop(lab)


def test_a_qemu_that_was_killed_during_startup_is_not_reported_as_running(lab: Lab) -> None:
    assert not machine_vm.running(lab)
    (lab.directory / "qemu.pid").write_text("")
    assert not machine_vm.running(lab)


def test_kvm_is_not_used_without_access_to_dev_kvm(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machine_vm.os, "access", lambda path, mode: False)
    assert machine_vm.accelerator(Path("/vmlinuz")) == "tcg"


@pytest.mark.parametrize(
    ("said", "kind"), [("VFS: Unable to mount root fs on unknown-block", "kvm"), ("", "tcg")]
)
def test_kvm_is_used_only_if_a_kernel_boots_with_it(
    said: str, kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    qemu = tmp_path / "qemu-system-x86_64"
    qemu.write_text(f"#!/bin/sh\necho '{said}'\n")
    qemu.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr(machine_vm.os, "access", lambda path, mode: True)
    assert machine_vm.accelerator(Path("/vmlinuz")) == kind


def test_a_qemu_lab_is_limited_to_one_machine(lab: Lab) -> None:
    with pytest.raises(errors.UsageProblem, match="one machine"):
        machine_labs.up("other", 1, 1, "qemu", None)


@pytest.mark.parametrize("files", [machine_vm_image.SCRIPTS, machine_box.SCRIPTS], ids=["disk", "box"])
def test_every_file_that_builds_an_image_is_part_of_its_cache_key(files: tuple[Path, ...]) -> None:
    scripts = [path for path in files if not path.suffix]
    for script in scripts:
        subprocess.run(["sh", "-n", script], check=True)
        assert os.access(script, os.X_OK)
    used = {name for path in scripts for name in re.findall(r"(?:^|\s)/lab/([\w.]+)", path.read_text())}
    assert used - {"key.pub"} == {path.name for path in files[1:]}


@pytest.mark.parametrize(
    ("suite", "uri"),
    [
        ("bookworm", "http://mirror.example/debian/"),
        ("bookworm-security", "http://mirror.example/secure/"),
        ("trixie", ""),
    ],
)
def test_the_debian_mirror_is_taken_from_the_apt_configuration(suite: str, uri: str) -> None:
    assert debian_mirror.chosen(APT, suite) == uri


def test_before_the_first_apt_update_the_mirror_is_recognized_by_its_url() -> None:
    rows = [row.rpartition(" ")[0] for row in APT]
    assert debian_mirror.chosen(rows, "bookworm") == "http://mirror.example/debian/"


def test_the_mirror_override_is_used_for_the_archive_and_security_updates(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv(debian_mirror.OVERRIDE, "http://mine.example/debian/")
    assert debian_mirror.archive("bookworm") == "http://mine.example/debian"
    assert debian_mirror.security("bookworm-security") == "http://mine.example/debian-security"
