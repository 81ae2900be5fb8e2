"""Make lab machines resemble minimal cloud images, with the missing packages in a local apt repository."""

from __future__ import annotations

from pathlib import Path

from tests.e2e.support import debian_packages
from tests.e2e.support.debian_packages import index_entry
from tests.e2e.support.harness import (
    Machine,
)

REMOVED = ("nftables", "kmod", "openssl")
LIBRARIES = ("libnftables1", "libkmod2", "libssl3")
"""The packages above depend on exact versions of these libraries."""
REPOSITORY = "/srv/packages"
SOURCE = f"deb [trusted=yes] file:{REPOSITORY} ./\n"
STARTS_SERVICE = 'DPkg::Post-Invoke { "systemctl restart nftables.service || true"; };\n'
"""Simulates a package that starts its service, which flushes all nftables rules."""
HOLD_LOCK = """\
import fcntl, pathlib, signal
lock = open("/var/lib/dpkg/lock-frontend", "w")
fcntl.lockf(lock, fcntl.LOCK_EX)
pathlib.Path("/run/lock-held").touch()
signal.pause()
"""
IS_WAITING = (
    "for pid in $(pgrep -f '[i]nstall packages 600'); do pgrep -P $pid -x sleep && exit; done; exit 1"
)


def strip(directory: Path, *machines: Machine) -> None:
    """Remove the packages and the package lists."""
    add_repository(directory, *machines)
    for machine in machines:
        machine.run("nft", "add", "table", "inet", "canary")
        machine.run("apt-get", "-qq", "--yes", "purge", *REMOVED)
        machine.put("/etc/apt/apt.conf.d/99-starts-service", STARTS_SERVICE.encode())


def add_repository(directory: Path, *machines: Machine) -> None:
    """Replace apt's sources with a local repository. The test host downloads its packages to `directory`."""
    debian_packages.download(directory, *REMOVED, "iproute2", *LIBRARIES)
    packages = [path.rename(path.with_name(path.name.replace("%", "_"))) for path in directory.glob("*.deb")]
    index = "\n".join(map(index_entry, packages))
    for machine in machines:
        machine.run("sh", "-c", "rm -rf /etc/apt/sources.list.d/* /var/lib/apt/lists/*")
        machine.put("/etc/apt/sources.list", SOURCE.encode())
        machine.put(f"{REPOSITORY}/Packages", index.encode())
        for package in packages:
            machine.put(f"{REPOSITORY}/{package.name}", package.read_bytes())


def installed(machine: Machine) -> set[str]:
    listed = machine.run("dpkg-query", "--show", "--showformat", "${db:Status-Status} ${Package}\n").out
    return {line.split()[1] for line in listed.splitlines() if line.startswith("installed ")}
