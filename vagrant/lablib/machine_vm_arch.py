"""The architectures of the virtual machine, and how the host runs their programs."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from pathlib import Path

_EMULATING = Path(__file__).parent.parent / "vm" / "emulating"
KERNEL_OPTIONS = "net.ifnames=0 norandmaps"
"""With randomized addresses QEMU would translate a program again each time it starts."""


@dataclasses.dataclass(frozen=True)
class Architecture:
    """QEMU's names for an architecture, its board and its emulated CPU, and the kernel options."""

    name: str
    board: str
    cpu: str
    kernel: str

    @property
    def qemu(self) -> str:
        return f"qemu-system-{self.name}"


ARCHITECTURES: Mapping[str, Architecture] = {
    # Vector and AES instructions are slower to emulate than the plain code that programs use without them.
    # Linux distrusts the TSC of two such CPUs. With the HPET, reading the clock takes much of their time.
    "": Architecture("x86_64", "q35", "qemu64,+rdrand,+popcnt", "console=ttyS0 mitigations=off tsc=reliable"),
    # The CPU of Graviton2 and Ampere Altra. It has no pointer authentication, which is slow to emulate.
    # So are the mitigations for speculative execution, which an emulated CPU does not need.
    "arm64": Architecture(
        "aarch64", "virt,gic-version=3", "neoverse-n1", "console=ttyAMA0 kpti=0 mitigations=off"
    ),
}
"""Keyed by `Lab.arch`, which is empty for the host's architecture."""


def programs(arch: str) -> tuple[str, ...]:
    """Return the programs and files (by path) that the host needs to build and run such a machine."""
    found = ARCHITECTURES[arch]
    return (found.qemu, *((f"/usr/lib/binfmt.d/qemu-{found.name}.conf",) if arch else ()))


def emulating(arch: str) -> tuple[str, ...]:
    """Return the prefix for a command, such as `chroot`, that runs programs of this architecture."""
    return (str(_EMULATING), ARCHITECTURES[arch].name) if arch else ()
