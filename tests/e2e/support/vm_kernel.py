"""Offer the virtual machine another Debian kernel."""

from __future__ import annotations

import re
from pathlib import Path

from tests.e2e.support import debian_packages
from tests.e2e.support.debian_packages import REPOSITORY, index_entry
from tests.e2e.support.harness import Machine

BOOT_LOADER = b"""#!/bin/sh
exec kexec --load "$2" --reuse-cmdline
"""
"""QEMU always starts the same kernel, but `systemctl reboot` prefers one that kexec has loaded."""
INSTALL_METAPACKAGE = f"""rm -f /etc/apt/sources.list /etc/apt/sources.list.d/*
{REPOSITORY}
package kernel 1 /opt/kernel
package no-initramfs 1 /opt/no-initramfs 'Provides: linux-initramfs-tool'
dpkg --install ./*-1.deb
"""
"""Debian's cloud kernel boots from this disk without an initial RAM disk."""
PUBLISH_UPDATE = f"""{REPOSITORY}
cat >>Packages
package kernel 2 /opt/kernel "Depends: linux-image-$0"
apt-get -q update
DEBIAN_FRONTEND=noninteractive apt-get -q install --yes --no-install-recommends kexec-tools
"""


def publish_other_kernel(vm: Machine, home: Path) -> str:
    """Publish the newest other kernel in a repository on the machine, and return its release."""
    vm.run("sh", "-euc", INSTALL_METAPACKAGE)
    apt = debian_packages.Apt.of(vm, home)
    names = apt.run("apt-cache", "pkgnames", "linux-image-")
    others = {*re.findall(r"^linux-image-(\S+-cloud-amd64)$", names, re.MULTILINE)} - {running_kernel(vm)}
    release = max(others, key=lambda name: [int(number) for number in re.findall(r"\d+", name)])
    packages = apt.download("kexec-tools", f"linux-image-{release}")
    for package in packages:
        vm.put(f"/srv/packages/{package.name}", package.read_bytes())
    index = "".join(f"{index_entry(package)}\n" for package in packages)
    vm.run("sh", "-euc", PUBLISH_UPDATE, release, stdin=index.encode())
    return release


def running_kernel(vm: Machine) -> str:
    return vm.run("uname", "-r").out.strip()
