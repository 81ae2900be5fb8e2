"""Missing host requirements are installed or reported before any slow step starts."""

from __future__ import annotations

import os
import platform
from pathlib import Path

import pytest
from lablib import build, build_go, lock, machine_host, machine_libvirt, requirements, tools

from kubeboot.base import errors

pytestmark = pytest.mark.needs("linux")


@pytest.fixture
def computer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the only directory on the PATH of a fake host with an empty build cache."""
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("KUBEBOOT_LAB_CACHE", str(tmp_path / "cache"))
    monkeypatch.setenv("KUBEBOOT_LAB_STATE", str(tmp_path / "state"))
    monkeypatch.delenv("DOCKER_HOST", raising=False)
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    program(tmp_path, "apt-get")
    monkeypatch.setattr(tools, "_ADMINISTRATORS", str(tmp_path))
    return tmp_path


def program(computer: Path, name: str, script: str = "exit 1") -> Path:
    path = computer / name
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)
    return path


def missing(provider: str, *, builds: bool) -> str:
    """Return the hint that a user without root privileges gets, without the apt-get command."""
    with pytest.raises(errors.KubebootError) as caught:
        requirements.ensure(provider, builds=builds)
    return (caught.value.hint or "").removeprefix("sudo apt-get install -y --no-install-recommends ")


def test_all_missing_packages_are_reported_at_once(computer: Path) -> None:
    told = missing("docker", builds=True).split()
    assert {"docker.io", "vagrant", "mmdebstrap", "iproute2", "openssh-client", "gcc", "pkg-config"} <= {
        *told
    }
    assert len(told) == len({*told})


def missing_for_vms(provider: str, distribution: str, monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.setattr(platform, "freedesktop_os_release", lambda: {"ID": distribution})
    monkeypatch.setattr(platform, "machine", lambda: "x86_64")
    monkeypatch.setattr(requirements, "_HASHICORPS_VAGRANT", Path("/nonexistent"))
    with pytest.raises(errors.KubebootError) as caught:
        requirements.ensure(provider, builds=True, builds_box=provider == "libvirt")
    return caught.value.hint or ""


def test_one_command_installs_what_libvirt_lacks_on_debian(
    computer: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    [command] = missing_for_vms("libvirt", "debian", monkeypatch).splitlines()
    expected = "vagrant vagrant-libvirt libvirt-clients dnsmasq-base qemu-system-x86 qemu-utils fdisk gcc"
    assert command.startswith("sudo apt-get install ") and {*expected.split()} <= {*command.split()}


def test_ubuntu_is_not_told_to_install_a_package_that_it_lacks(
    computer: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    command, vagrant, plugin = missing_for_vms("libvirt", "ubuntu", monkeypatch).splitlines()
    assert "vagrant" not in command and "mmdebstrap" in command
    assert "hashicorp.com" in vagrant and "vagrant plugin install vagrant-libvirt" in plugin


def test_a_missing_virtualbox_is_named_with_the_packages(
    computer: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    command, virtualbox = missing_for_vms("virtualbox", "debian", monkeypatch).splitlines()
    assert "vagrant" in command.split() and "virtualbox.org" in virtualbox


def test_a_libvirt_permission_error_suggests_the_libvirt_group(computer: Path) -> None:
    program(computer, "virsh", "echo 'error: authentication unavailable: no polkit agent' >&2; exit 1")
    with pytest.raises(errors.KubebootError) as caught:
        machine_libvirt.ensure_daemon()
    assert caught.value.hint.startswith("sudo usermod -aG libvirt $USER")


def test_the_docker_client_without_a_daemon_is_not_enough(computer: Path) -> None:
    for name in ("docker", "vagrant", "mmdebstrap", "ip", "nft", "ssh"):
        program(computer, name)
    assert missing("docker", builds=False) == "docker.io"


def test_an_unreachable_docker_host_is_not_replaced_by_a_local_daemon(
    computer: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program(computer, "docker")
    monkeypatch.setenv("DOCKER_HOST", "tcp://192.0.2.1:2375")
    assert missing("docker", builds=False) == "unset DOCKER_HOST"


def test_a_docker_permission_error_suggests_the_docker_group(computer: Path) -> None:
    program(computer, "docker", "echo 'permission denied while trying to connect' >&2; exit 1")
    assert missing("docker", builds=False).startswith("sudo usermod -aG docker $USER")


def test_no_build_tools_or_dockerd_are_needed_if_docker_runs_and_the_bundle_exists(computer: Path) -> None:
    for name in ("docker", "vagrant", "mmdebstrap", "ip", "nft", "ssh"):
        program(computer, name, "exit 0")
    bundle = build.bundle_path()
    bundle.parent.mkdir(parents=True)
    bundle.touch()
    requirements.ensure("docker", builds=True)
    with pytest.raises(errors.KubebootError, match="gcc"):  # `lab prepare` also prepares for other builds
        requirements.install("docker", builds=True)


def test_a_dockerd_that_exits_is_reported_immediately_with_its_log(
    computer: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program(computer, "docker")
    daemon = program(computer, "dockerd", "echo 'failed to mount overlay: operation not permitted'")
    monkeypatch.setattr(machine_host, "as_root", lambda *argv: [str(daemon)])
    monkeypatch.setattr(machine_host, "SYSTEMD", computer / "none")
    with pytest.raises(errors.KubebootError, match="failed to mount overlay") as caught:
        machine_host.ensure_docker()
    assert not isinstance(caught.value, errors.TimedOut)


@pytest.mark.parametrize(
    ("version", "taken"), [("go1.26.8", True), ("go1.21", True), ("go1.20.14", False), ("go1.9", False)]
)
def test_a_go_that_cannot_fetch_toolchains_is_skipped(
    computer: Path, monkeypatch: pytest.MonkeyPatch, version: str, taken: bool
) -> None:
    go = program(computer, "go", f"echo go version {version} linux/amd64")
    monkeypatch.setattr(build_go, "PLACES", ("go",))
    monkeypatch.setattr(build_go, "_unpacked", lambda arch: Path("/unpacked/go"))
    assert build_go.command() == (str(go) if taken else "/unpacked/go")


def test_an_unavailable_toolchain_is_an_error_before_the_build(
    computer: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program(computer, "go", '[ "$GOTOOLCHAIN" = local ] && echo go1.23.5 || { echo no route >&2; exit 1; }')
    monkeypatch.setattr(build_go, "PLACES", ("go",))
    with pytest.raises(errors.KubebootError, match="no route") as caught:
        build_go.ensure(lock.load())
    assert "https://go.dev/dl" in (caught.value.hint or "")
