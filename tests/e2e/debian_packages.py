"""Debian packages for the lab's machines, which cannot reach a mirror. The test host downloads them."""

from __future__ import annotations

import dataclasses
import tempfile
from pathlib import Path

from lablib import build_debian, lock, tools

from tests.e2e.harness import Machine


@dataclasses.dataclass(frozen=True)
class Apt:
    """apt on the test host, configured with the release and the installed packages of a machine."""

    home: Path

    @classmethod
    def of(cls, machine: Machine, home: Path) -> Apt:
        describe = ". /etc/os-release; echo $VERSION_CODENAME; dpkg --print-architecture"
        release, arch = machine.run("sh", "-c", describe).out.split()
        build_debian.configure_apt(lock.load().releases[release], arch, home)
        (home / "status").write_text(machine.run("cat", "/var/lib/dpkg/status").out)
        apt = cls(home)
        apt.run("apt-get", "-q", "update")
        return apt

    def run(self, *argv: str) -> str:
        return tools.run(argv, env={"APT_CONFIG": str(self.home / "apt.conf")})

    def download(self, *names: str) -> list[Path]:
        """Return the files of these packages, and of their dependencies that the machine lacks."""
        self.run("apt-get", "-qy", "--download-only", "install", *names)
        files = self.home.glob("cache/archives/*.deb")
        return [path.rename(self.home / path.name.replace("%", "_")) for path in files]


def install(machine: Machine, *names: str) -> None:
    """Install packages with their dependencies."""
    directory = machine.run("mktemp", "--directory").out.strip()
    with tempfile.TemporaryDirectory() as home:
        for package in Apt.of(machine, Path(home)).download(*names):
            machine.put(f"{directory}/{package.name}", package.read_bytes())
    script = 'DEBIAN_FRONTEND=noninteractive dpkg --install "$0"/*.deb; rm -r "$0"'
    machine.run("sh", "-euc", script, directory)
