"""What this computer needs for the lab: seen to as a whole, before anything that takes long."""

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
"""Programs, and files by their paths."""
MACHINES = {
    "docker": ("docker", "vagrant", "mmdebstrap", "ip", "ssh"),
    "libvirt": ("vagrant", "ssh"),
    "virtualbox": ("vagrant", "ssh"),
    "qemu": ("qemu-img", "mmdebstrap", "ssh"),
}
"""The same for the machines of each provider."""


def ensure(provider: str, *, builds: bool, since: str = "", addons: bool = False, arch: str = "") -> None:
    """Install what is missing for the provider's machines, and to build the bundle where it is not there.

    `arch`: the architecture that QEMU emulates. Its machine has a bundle of its own.
    """
    is_virtual = provider == "qemu"
    builds = builds and (is_virtual or not build.bundle_path(since=since, addons=addons).exists())
    needs = (*(BUILD if builds else ()), *MACHINES.get(provider, ()))
    needs += machine_vm_arch.programs(arch) if is_virtual else ()
    starts = provider == "docker" and not machine_host.docker_answers()
    if starts:
        machine_host.refuse_foreign_docker()
    tools.need(*needs, *(("dockerd",) if starts else ()))
    if starts:
        machine_host.ensure_docker()
    if builds:
        build_go.ensure(lock.load())
