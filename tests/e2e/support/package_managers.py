"""Real package managers on a throwaway overlay of Debian testing, which is the first release with dnf5.

Each command has its own mount, PID and network namespaces, so it reaches nothing of the test host.
"""

from __future__ import annotations

import dataclasses
import functools
import subprocess
from collections.abc import Sequence
from pathlib import Path

from lablib import cache, machine_image, tools

from kubeboot.host import os_updates, packages
from kubeboot.host.command import Command, Result
from kubeboot.host.distributions import MANAGERS, PackageManager
from kubeboot.host.model import PackageUpdates

_DEBIAN = machine_image.Variant(("createrepo-c", "dnf", "dnf5", "rpm", "zypper"), (machine_image.ANY_AGE,))
_UNSHARE = ("unshare", "--mount", "--net", "--ipc", "--uts", "--pid", "--kill-child")
_ENTER = """
mkdir -p upper work root
mount -t overlay -o "lowerdir=$0,upperdir=upper,workdir=work" overlay root
mount -t proc proc root/proc
mount -t tmpfs tmpfs root/dev
cp -a /dev/null /dev/random /dev/urandom root/dev
cd root
pivot_root . mnt
umount --lazy /mnt
"$@"
"""

_RPM = """
mkdir -p /etc/rpm /var/lib/rpm /etc/yum.repos.d /etc/zypp/repos.d /etc/dnf/vars
printf '%s\\n' '%_pkgverify_level digest' '%_dbpath /var/lib/rpm' >/etc/rpm/macros
echo 9 >/etc/dnf/vars/releasever
printf '%s\\n' '[main]' plugins=0 best=1 skip_if_unavailable=0 >/etc/dnf/dnf.conf
"""
"""Accepts unsigned packages, and has the dnf settings of RHEL."""
_SETUP = {
    "apt": "rm -f /etc/apt/sources.list /etc/apt/sources.list.d/*",
    "dnf4": _RPM + "ln -s /usr/bin/dnf-3 /usr/local/bin/dnf",
    "dnf5": _RPM + "ln -s /usr/bin/dnf5 /usr/local/bin/dnf",
    "zypper": _RPM,
}
NAMES = tuple(_SETUP)


@functools.cache
def _debian_root() -> Path:
    def build(into: Path) -> None:
        tools.need("mmdebstrap")
        machine_image.install_debian("testing", _DEBIAN, into / "root")

    return cache.cached("package-managers", cache.key_of(dataclasses.astuple(_DEBIAN)), build) / "root"


@dataclasses.dataclass(frozen=True)
class Package:
    """A package without files. It `requires` version 2 of another, and runs `script` once it is installed."""

    name: str
    version: int = 2
    requires: str = ""
    conflicts: str = ""
    replaces: str = ""
    script: str = ""
    is_phased: bool = False

    def control(self) -> str:
        return _fields(
            Package=self.name,
            Version=str(self.version),
            Architecture="all",
            Maintainer="lab",
            Description="a test",
            Depends=self.requires and f"{self.requires} (>= 2)",
            Conflicts=self.conflicts or self.replaces,
            Replaces=self.replaces,
        ) + ("Phased-Update-Percentage: 0\n" if self.is_phased else "")

    def spec(self) -> str:
        header = _fields(
            Name=self.name,
            Version=str(self.version),
            Release="1",
            BuildArch="noarch",
            License="MIT",
            Summary="a test",
            Requires=self.requires and f"{self.requires} >= 2",
            Conflicts=self.conflicts,
            Obsoletes=self.replaces and f"{self.replaces} < 2",
            Provides="/bin/sh" if self.name == "glibc" else self.replaces and f"{self.replaces} = 2",
        )
        return f"{header}%description\n%files\n" + (self.script and f"%post\n{self.script}\n")


def _fields(**fields: str) -> str:
    return "".join(f"{name}: {value}\n" for name, value in fields.items() if value)


@dataclasses.dataclass(frozen=True)
class System:
    """A system with the package manager `name`. All of its changes go to `directory`."""

    name: str
    directory: Path

    @property
    def manager(self) -> PackageManager:
        return next(each for each in MANAGERS if each.program.startswith(self.name.rstrip("45")))

    def run(self, argv: Sequence[str]) -> Result:
        command = (*_UNSHARE, "sh", "-euc", _ENTER, str(_debian_root()), *argv)
        variables = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root"}
        done = subprocess.run(command, cwd=self.directory, env=variables, input=b"", capture_output=True)
        return Result(done.returncode, done.stdout, done.stderr)

    def sh(self, script: str) -> str:
        result = self.run(("sh", "-euc", script))
        assert result.status == 0, result
        return result.out.decode()

    def write(self, path: str, text: str) -> None:
        file = self.directory / f"upper{path}"
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        file.chmod(0o755)

    def prepare(self, installed: Sequence[str], *offered: Package) -> None:
        """Install version 1 of some packages, and offer others in the repository `base`."""
        old = [Package(name, 1) for name in ("glibc", *installed)]  # zypper requires glibc
        for package in (*old, *offered):
            source = f"/srv/base/{package.name}-{package.version}"
            self.write(f"{source}.spec", package.spec())
            self.write(f"{source}/DEBIAN/control", package.control())
            self.write(f"{source}/DEBIAN/postinst", f"#!/bin/sh\n{package.script}\n")
        self.sh(f"{_SETUP[self.name]}\ncd /srv/base\n{_BUILD_DEBS if self.name == 'apt' else _BUILD_RPMS}")
        self.add_repository("base", "file:///srv/base")

    def add_repository(self, name: str, url: str) -> None:
        self.write(f"/etc/apt/sources.list.d/{name}.list", f"deb [trusted=yes] {url} ./\n")
        for directory in ("/etc/yum.repos.d", "/etc/zypp/repos.d"):
            self.write(f"{directory}/{name}.repo", f"[{name}]\nname={name}\nbaseurl={url}\ngpgcheck=0\n")

    def list_updates(self) -> PackageUpdates:
        query = os_updates.list_updates(self.manager, {})
        return query.parse_result(self.run(query.argv), self.name)

    def upgrade(self) -> None:
        self._execute(os_updates.upgrade(self.manager))

    def install(self, *names: str) -> None:
        self._execute(packages.install(self.manager, names))

    def _execute(self, command: Command) -> None:
        command.verify(self.run(command.argv), self.name)

    def versions(self) -> dict[str, int]:
        """Return the versions of the installed test packages."""
        dpkg = "dpkg-query --show --showformat '${Maintainer} ${Package} ${Version}\\n' | sed -n 's/^lab //p'"
        rpm = "rpm --query --all --queryformat '%{NAME} %{VERSION}\\n'"
        rows = map(str.split, self.sh(dpkg if self.name == "apt" else rpm).splitlines())
        return {name: int(version) for name, version in rows if name != "glibc"}


_BUILD_DEBS = r"""
echo 'Acquire::Retries "0"; Dpkg::Use-Pty "false";' >/etc/apt/apt.conf.d/test
for source in */; do
    file=${source%/}.deb
    dpkg-deb -Znone --build "$source" "$file" >&2
    cat "$source/DEBIAN/control"
    printf 'Filename: ./%s\nSize: %s\nSHA256: %.64s\n\n' "$file" "$(wc -c <"$file")" "$(sha256sum "$file")"
done >Packages
printf 'Date: %s\nSHA256:\n %.64s %s Packages\n' "$(date -Ru)" "$(sha256sum Packages)" \
    "$(wc -c <Packages)" >Release
dpkg --install ./*-1.deb
"""
_BUILD_RPMS = """
rpmbuild --quiet -bb --define '_rpmdir /srv/base' ./*.spec
createrepo_c --quiet .
rpm --install noarch/*-1-1.noarch.rpm
"""
