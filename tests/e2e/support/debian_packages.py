"""Debian packages for the lab's machines, which cannot reach a mirror. The test host downloads them."""

from __future__ import annotations

import dataclasses
import hashlib
import subprocess
import tempfile
from pathlib import Path

from lablib import build_debian, cache, lock, tools

from tests.e2e.support.harness import Machine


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
    with tempfile.TemporaryDirectory() as home:
        install_files(machine, Apt.of(machine, Path(home)).download(*names))


def install_files(machine: Machine, packages: list[Path]) -> None:
    """Install packages that the test host has downloaded."""
    directory = machine.run("mktemp", "--directory").out.strip()
    for package in packages:
        machine.put(f"{directory}/{package.name}", package.read_bytes())
    script = 'DEBIAN_FRONTEND=noninteractive dpkg --install "$0"/*.deb; rm -r "$0"'
    machine.run("sh", "-euc", script, directory)


def download(directory: Path, *names: str) -> None:
    """Download only these packages of RELEASE, whichever distribution the test host runs."""
    locked = lock.load()
    with tempfile.TemporaryDirectory() as home:
        build_debian.configure_apt(locked.releases[RELEASE], locked.arch, Path(home))
        for argv in (("update",), ("download", *names)):
            tools.run(("apt-get", "-q", *argv), cwd=directory, env={"APT_CONFIG": f"{home}/apt.conf"})


def unpacked(name: str) -> Path:
    """Return the cached files of one package. Nothing is installed, so none of its services starts."""

    def make(target: Path) -> None:
        download(target, name)
        [package] = target.glob("*.deb")
        tools.run(("dpkg-deb", "--extract", str(package), str(target)))
        package.unlink()

    return cache.cached(f"debian-{name}", cache.key_of(RELEASE, lock.load().arch), make)


RELEASE = "bookworm"
"""The Debian release of the machines that install packages from `download`."""
REPOSITORY = r"""
mkdir -p /srv/packages && cd /srv/packages
echo 'deb [trusted=yes] file:/srv/packages ./' >/etc/apt/sources.list.d/local.list
package() { # NAME VERSION FILE [FIELD]
  mkdir -p "$1-$2/DEBIAN" "$1-$2${3%/*}"
  echo "$2" >"$1-$2$3"
  case $3 in /etc/*) echo "$3" >"$1-$2/DEBIAN/conffiles" ;; esac
  printf '%s\n' "Package: $1" "Version: $2" 'Architecture: all' 'Maintainer: lab' 'Description: a test' \
    ${4:+"$4"} | tee "$1-$2/DEBIAN/control" >>Packages
  file=$1-$2.deb
  dpkg-deb -Znone --build "$1-$2" "$file"
  printf 'Filename: ./%s\nSize: %s\nSHA256: %.64s\n\n' "$file" "$(wc -c <"$file")" "$(sha256sum "$file")" \
    >>Packages
}
"""
"""The start of a script that publishes packages in a repository on the machine itself."""


def index_entry(package: Path) -> str:
    fields = subprocess.run(("dpkg-deb", "--field", package), capture_output=True, text=True, check=True)
    data = package.read_bytes()
    checksum = hashlib.sha256(data).hexdigest()
    return f"{fields.stdout}Filename: ./{package.name}\nSize: {len(data)}\nSHA256: {checksum}\n"
