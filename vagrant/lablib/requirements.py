"""Checks and installs all of the lab's host requirements at once, before any slow step starts."""

from __future__ import annotations

from lablib import build, build_debian, build_go, lock, machine_host, machine_vm_arch, tools

BUILD = (
    "apt-get",
    "dpkg-deb",
    "gcc",
    "patch",
    "pkg-config",
    "/usr/include/unistd.h",
    "/usr/include/seccomp.h",
    "/etc/ssl/certs/ca-certificates.crt",
    build_debian.KEYRING,
)
"""The programs and files (by path) that a build needs."""
MACHINES = {
    "docker": ("docker", "vagrant", "mmdebstrap", "ip", "nft", "ssh"),
    "libvirt": ("vagrant", "ssh"),
    "virtualbox": ("vagrant", "ssh"),
    "qemu": ("qemu-img", "mmdebstrap", "socat", "ssh"),
}
"""The programs that the machines of each provider need."""


def ensure(provider: str, *, builds: bool, since: str = "", addons: bool = False, arch: str = "") -> None:
    """Install what the provider's machines need, and the build tools if the bundle is not built yet.

    `arch` is the architecture that QEMU emulates. A QEMU machine has its own bundle.
    """
    builds = builds and (provider == "qemu" or not build.bundle_path(since=since, addons=addons).exists())
    install(provider, builds=builds, arch=arch)


def install(provider: str, *, builds: bool, arch: str = "") -> None:
    """Install what the provider's machines need and, if `builds` is set, the build tools."""
    needs = (*(BUILD if builds else ()), *MACHINES.get(provider, ()))
    needs += machine_vm_arch.programs(arch) if provider == "qemu" else ()
    starts = provider == "docker" and not machine_host.docker_answers()
    if starts:
        machine_host.refuse_foreign_docker()
    tools.need(*needs, *(("dockerd",) if starts else ()))
    if starts:
        machine_host.ensure_docker()
    if builds:
        build_go.ensure(lock.load())
