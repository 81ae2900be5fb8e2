"""The Vagrant box for libvirt, which is built from Debian's packages, so that no registry is needed."""

from __future__ import annotations

import dataclasses
import json
import os
import shutil
import tarfile
from pathlib import Path

from kubeboot.base import errors
from lablib import cache, machine_image, machine_vm_arch, machine_vm_image, tools
from lablib.machine_host import as_root
from lablib.machine_state import Lab
from lablib.progress import say

NAME = "kubeboot-debian"
VARIABLE = "KUBEBOOT_LAB_BOX"
"""Names another box."""
SCRIPTS = (
    machine_vm_image.FILES / "bootable",
    machine_image.FILES / "insecure.pub",
    *machine_vm_image.COMMON_SCRIPTS,
)
_KERNEL_OPTIONS = f"{machine_vm_arch.KERNEL_OPTIONS} {machine_vm_arch.ARCHITECTURES[''].kernel} quiet"
_GIB = 24
_SECTOR, _PARTITION_START = 512, 1 << 20
_BOOT_CODE = 440
"""The bytes of the first sector that precede the disk's signature and the partition table."""


@dataclasses.dataclass(frozen=True)
class Box:
    """A box in the lab's cache, which may not be built yet. Vagrant adds it from its catalog."""

    key: str

    @property
    def directory(self) -> Path:
        return cache.entry("box", self.key)

    @property
    def version(self) -> str:
        """Vagrant and libvirt keep a copy of each version, so the version changes with the contents."""
        return f"1.{int(self.key[:7], 16)}"

    @property
    def file(self) -> Path:
        return self.directory / f"{NAME}.box"

    @property
    def catalog(self) -> Path:
        return self.directory / "catalog.json"

    @property
    def kernel(self) -> Path:
        return self.directory / "vmlinuz"


def named() -> str:
    """Return the box that the user has named, or an empty string."""
    return os.environ.get(VARIABLE, "")


def is_wanted(provider: str, lab: Lab | None) -> bool:
    """Return whether an existing or new lab boots this box. Refuse a provider for which there is no box."""
    name = lab.box if lab and lab.box else named()
    if provider == "virtualbox" and not name:
        raise errors.UsageProblem(
            "the lab's box works only with libvirt",
            hint=f"name a box of Debian or Ubuntu for VirtualBox in {VARIABLE}, or use --provider libvirt",
        )
    return provider == "libvirt" and name in ("", NAME)


def current() -> Box:
    """Return this checkout's box."""
    base = machine_image.base_key(machine_vm_image.SUITE, "")
    return Box(cache.key_of(base, _GIB, _KERNEL_OPTIONS, *SCRIPTS))


def ensure() -> Box:
    """Return this checkout's box, building it if it is missing."""
    box = current()
    cache.cached("box", box.key, lambda into: _make(box, into))
    provider = {"name": "libvirt", "url": f"file://{box.file}"}
    catalog = json.dumps({"name": NAME, "versions": [{"version": box.version, "providers": [provider]}]})
    if not box.catalog.exists() or box.catalog.read_text() != catalog:  # The cache may have moved.
        box.catalog.write_text(catalog)
    return box


def _make(box: Box, into: Path) -> None:
    base = machine_image.base_root(machine_vm_image.SUITE)
    say("building the Vagrant box (first run only, about two minutes)")
    disk, image, metadata = into / "disk.raw", into / "box.img", into / "metadata.json"
    with machine_vm_image.customized(base, "", into, SCRIPTS, _KERNEL_OPTIONS) as root:
        shutil.copyfile(next((root / "boot").glob("vmlinuz-*")), into / box.kernel.name)
        _write_disk(root, disk)
    tools.run(["qemu-img", "convert", "-f", "raw", "-O", "qcow2", str(disk), str(image)])
    disk.unlink()
    metadata.write_text(json.dumps({"provider": "libvirt", "format": "qcow2", "virtual_size": _GIB}))
    with tarfile.open(into / box.file.name, "w") as archive:
        for member in (metadata, image):
            archive.add(member, member.name)
            member.unlink()


def _write_disk(root: Path, disk: Path) -> None:
    """Write a disk with GRUB and one partition. grub-install is not used, because it needs a loop device."""
    boot, core = ((root / "boot/grub" / name).read_bytes() for name in ("boot.img", "core.img"))
    with disk.open("wb") as file:
        file.write(boot[:_BOOT_CODE].ljust(_SECTOR, b"\0") + core)
        file.truncate(_GIB << 30)
    partition = f'echo {_PARTITION_START // _SECTOR},,L,* | $0 --quiet --no-reread --wipe=never "$1"'
    tools.run(["sh", "-fc", partition, tools.find("sfdisk") or "sfdisk", str(disk)])
    place = ("-E", f"offset={_PARTITION_START}", str(disk), f"{((_GIB << 30) - _PARTITION_START) >> 10}k")
    tools.run(as_root(machine_vm_image.MKFS, "-q", "-F", "-L", "root", "-d", str(root), *place))
