"""The virtual machine's disk: the same Debian base system as the containers use, plus a kernel."""

from __future__ import annotations

import contextlib
import dataclasses
import os
import shutil
from collections.abc import Iterator, Sequence
from pathlib import Path

from kubeboot.base import errors
from lablib import cache, machine_image, machine_vm_arch, tools
from lablib.machine_host import as_root
from lablib.progress import say

FILES = Path(__file__).parent.parent / "vm"
COMMON_SCRIPTS = (FILES / "system", FILES / "share_cpu.py", machine_image.FILES / "box")
"""These also make the Vagrant box."""
SCRIPTS = (FILES / "disk", machine_image.FILES / "prepare", *COMMON_SCRIPTS)
MKFS = "/sbin/mkfs.ext4"
"""Installed on every Debian system, but not on every user's PATH."""
SUITE = "trixie"
SIZE = "24G"
"""The size of the file system. The image file is sparse and uses 600 MB."""


@dataclasses.dataclass(frozen=True)
class Image:
    """The disk and kernel that a machine boots from, and the SSH private key of the user `vagrant`."""

    directory: Path

    @property
    def disk(self) -> Path:
        return self.directory / "disk.raw"

    @property
    def kernel(self) -> Path:
        return self.directory / "vmlinuz"

    @property
    def key(self) -> Path:
        return self.directory / "key"


def ensure(arch: str = "") -> Image:
    """Return the image from the lab's cache, building it if it is missing."""
    if os.uname().machine != "x86_64":
        raise errors.KubebootError("the lab's virtual machine requires an x86_64 host")
    base = machine_image.base_root(SUITE, arch)
    key = cache.key_of(base.parent.name, SIZE, *SCRIPTS)
    return Image(cache.cached("vm", key, lambda into: _make(base, arch, into)))


def _make(base: Path, arch: str, into: Path) -> None:
    say("building the virtual machine's disk image")
    tools.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "lab", "-f", str(into / "key")])
    with customized(base, arch, into, (*SCRIPTS, into / "key.pub")) as root:
        shutil.copyfile(next((root / "boot").glob("vmlinuz-*")), into / "vmlinuz")
        tools.run(as_root(MKFS, "-q", "-L", "root", "-d", str(root), str(into / "disk.raw"), SIZE))
        if os.geteuid() != 0:
            tools.run(as_root("chown", str(os.geteuid()), str(into / "disk.raw")))


@contextlib.contextmanager
def customized(base: Path, arch: str, into: Path, files: Sequence[Path], *arguments: str) -> Iterator[Path]:
    """Unpack a base system, run the first of the files in it, and yield its temporary root directory."""
    root = into / "root"
    inside = root / "lab"
    root.mkdir()
    try:
        tools.run(as_root("tar", "--extract", "--numeric-owner", "--xattrs", f"-C{root}", f"--file={base}"))
        tools.run(as_root("mkdir", str(inside)))
        tools.run(as_root("cp", *map(str, files), str(inside)))
        tools.run(as_root("cp", "/etc/resolv.conf", f"{root}/etc/resolv.conf"))
        script = ("env", "DEBIAN_FRONTEND=noninteractive", f"/lab/{files[0].name}", *arguments)
        tools.run(as_root(*machine_vm_arch.emulating(arch), "chroot", str(root), *script))
        tools.run(as_root("rm", "-rf", str(inside)))
        yield root
    finally:
        tools.run(as_root("rm", "-rf", "--one-file-system", str(root)))
