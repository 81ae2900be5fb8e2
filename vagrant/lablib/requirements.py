"""Checks and installs all of the lab's host requirements at once, before any slow step starts."""

from __future__ import annotations

import contextlib
import os
import platform
import shutil
from pathlib import Path

from kubeboot.base import errors
from lablib import (
    build,
    build_debian,
    build_go,
    lock,
    machine_box,
    machine_host,
    machine_libvirt,
    machine_vm_arch,
    machine_vm_share,
    tools,
)

BUILD = (
    "apt-get",
    "dpkg-deb",
    "gcc",
    "mmdebstrap",  # On Ubuntu, only its default tells where Debian's mirror is.
    "patch",
    "pkg-config",
    "/usr/include/unistd.h",
    "/usr/include/seccomp.h",
    "/etc/ssl/certs/ca-certificates.crt",
    build_debian.KEYRING,
)
"""The programs and files (by path) that a build needs."""
BOX = ("mmdebstrap", "qemu-img", "sfdisk", build_debian.KEYRING)
MACHINES = {
    "docker": ("docker", "vagrant", "mmdebstrap", "ip", "nft", "ssh"),
    "libvirt": ("vagrant", "virsh", "qemu-img", "ssh"),
    "virtualbox": ("vagrant", "ssh"),
    "qemu": ("qemu-img", "mmdebstrap", "socat", "ssh"),
}
"""The programs that the machines of each provider need."""
LIBVIRT_DAEMON = ("/etc/libvirt/libvirtd.conf", "dnsmasq", "ip", "qemu-system-x86_64")
_PLUGIN = "vagrant-libvirt"
_HASHICORPS_VAGRANT = Path("/opt/vagrant")
"""This package has its own Ruby, which does not load Debian's package of the plugin."""
_GET_VAGRANT = "install Vagrant as https://developer.hashicorp.com/vagrant/install describes"
_GET_PLUGIN = f"install a C compiler and libvirt's headers, and run `vagrant plugin install {_PLUGIN}`"
_GET_VIRTUALBOX = "install VirtualBox from https://www.virtualbox.org/wiki/Downloads"


def ensure(
    provider: str,
    *,
    builds: bool,
    since: str = "",
    addons: bool = False,
    arch: str = "",
    builds_box: bool = False,
) -> None:
    """Install what the provider's machines need, and the build tools if their bundle is not built yet.

    `arch` is the architecture that QEMU emulates.
    """
    if builds and provider in ("", "docker"):
        builds = not build.bundle_path(since=since, addons=addons).exists()
    elif builds:
        builds = not machine_vm_share.has_bundle(arch, since=since, addons=addons)
    install(provider, builds=builds, arch=arch, builds_box=builds_box)


def install(provider: str, *, builds: bool, arch: str = "", builds_box: bool = False) -> None:
    """Install what the provider's machines need, and the tools for the requested builds."""
    if builds_box and (platform.system(), platform.machine()) != ("Linux", "x86_64"):
        raise errors.KubebootError(
            "the lab's box can be built only on Linux for x86_64",
            hint=f"name a box of Debian or Ubuntu in {machine_box.VARIABLE}",
        )
    needs = (*(BUILD if builds else ()), *(BOX if builds_box else ()), *MACHINES.get(provider, ()))
    needs += machine_vm_arch.programs(arch) if provider == "qemu" else ()
    needs += LIBVIRT_DAEMON if provider == "libvirt" and not machine_libvirt.answers() else ()
    starts_docker = provider == "docker" and not machine_host.docker_answers()
    if starts_docker:
        machine_host.refuse_foreign_docker()
        needs += ("dockerd",)
    if provider == "libvirt" and not has_libvirt_plugin():
        needs += (_PLUGIN,)
    _refuse_unpackaged(provider, needs)
    tools.need(*needs)
    if starts_docker:
        machine_host.ensure_docker()
    if provider == "libvirt":
        machine_libvirt.ensure_daemon()
    if builds:
        build_go.ensure(lock.load())


def has_libvirt_plugin() -> bool:
    """Return whether Vagrant and its libvirt plugin are installed."""
    listing = ["vagrant", "plugin", "list"]
    return bool(shutil.which("vagrant")) and _PLUGIN in tools.run(listing, env={"VAGRANT_CWD": os.sep})


def _refuse_unpackaged(provider: str, needs: tuple[str, ...]) -> None:
    """Raise an error that names everything that is missing, if apt cannot install some of it."""
    is_debian = _distribution() == "debian"
    advice = {}
    if "vagrant" in needs and not tools.find("vagrant") and not is_debian:
        advice["vagrant"] = _GET_VAGRANT
    if _PLUGIN in needs and (_HASHICORPS_VAGRANT.exists() or not is_debian):
        advice[_PLUGIN] = _GET_PLUGIN
    if provider == "virtualbox" and not tools.find("VBoxManage"):
        advice["VirtualBox"] = _GET_VIRTUALBOX
    if advice:
        packages = tools.missing_packages(*(each for each in needs if each not in advice))
        steps = [f"sudo {tools.install_command(packages)}"] if packages else []
        raise errors.KubebootError(
            f"missing on this machine: {', '.join((*packages, *advice))}",
            hint="\n      ".join((*steps, *advice.values())),
        )


def _distribution() -> str:
    with contextlib.suppress(OSError):
        return platform.freedesktop_os_release()["ID"]
    return ""
