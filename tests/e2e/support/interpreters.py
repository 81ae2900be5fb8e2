"""Install other Python versions, and run kubeboot.pyz with them."""

from __future__ import annotations

import dataclasses
import functools
import shutil
import subprocess
from pathlib import Path

import pytest
from lablib import cache


def conda_environment(*packages: str) -> Path:
    """Return a conda environment with these packages. It cannot be moved, so a file marks it as complete."""
    prefix = cache.entry("python", cache.key_of(*packages))
    with cache.exclusive(prefix.name):
        if not (prefix / "ready").exists():
            shutil.rmtree(prefix, ignore_errors=True)
            create = ("micromamba", "create", "--quiet", "--yes", "--prefix", str(prefix))
            subprocess.run(
                (*create, "--override-channels", "--channel", "conda-forge", *packages), check=True
            )
            (prefix / "ready").touch()
    return prefix


@functools.cache
def python(version: str) -> Path:
    """Return the interpreter for a version such as `3.9`, or `3.14t` for a free-threaded build."""
    name = f"python{version}"
    if shutil.which("micromamba"):
        build = ("python-freethreading",) if version.endswith("t") else ()
        return conda_environment(f"python={version.removesuffix('t')}", *build) / "bin" / name
    if shutil.which(name):  # it may be a version manager's shim
        ask = (name, "-c", "import os, sys; print(os.path.realpath(sys.executable))")
        if found := subprocess.run(ask, capture_output=True, text=True, check=False).stdout.strip():
            return Path(found)
    pytest.skip(f"{name} is not on the PATH, and neither is micromamba, which would install it")


@functools.cache
def old_ansible() -> Path:
    """Return `ansible-inventory` from ansible-core 2.14 on Python 3.9, as in RHEL 9."""
    interpreter, requirement = python("3.9"), "ansible-core==2.14.18"
    prefix = cache.entry("ansible", cache.key_of(str(interpreter), requirement))
    with cache.exclusive(prefix.name):
        if not (prefix / "ready").exists():
            subprocess.run((interpreter, "-m", "venv", "--clear", prefix), check=True)
            subprocess.run((prefix / "bin/pip", "install", "--quiet", requirement), check=True)
            (prefix / "ready").touch()
    return prefix / "bin/ansible-inventory"


@dataclasses.dataclass(frozen=True)
class User:
    """A user with kubeboot.pyz, a home directory, and its bin/ at the front of the PATH."""

    file: Path
    unpacked: Path
    home: Path

    def environment(self, **more: str) -> dict[str, str]:
        own = {"HOME": str(self.home), "KUBEBOOT_CACHE": str(self.unpacked), "LANG": "C.UTF-8"}
        return {"PATH": f"{self.home}/bin:/usr/bin:/bin:/usr/sbin:/sbin", **own, **more}

    def start(self, *argv: object, stdin: str = "", **more: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [str(word) for word in argv],
            cwd=self.home,
            env=self.environment(**more),
            input=stdin,
            capture_output=True,
            text=True,
            check=False,
        )

    def run(self, version: str, *arguments: object, stdin: str = "", **more: str) -> str:
        """Run a command that must succeed, with warnings as errors, and return its output."""
        done = self.start(python(version), "-W", "error", self.file, *arguments, stdin=stdin, **more)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def link(self, program: Path, name: str = "") -> None:
        (self.home / "bin" / (name or program.name)).symlink_to(program)

    def script(self, version: str, code: str) -> str:
        """Run code with only the packages that kubeboot.pyz unpacks for this version. Return its output."""
        self.run(version, "version")
        (packages,) = self.unpacked.glob(f"pyz/*-cpython-{version.replace('.', '')}-*")
        done = self.start(python(version), "-S", "-W", "error", "-c", code, PYTHONPATH=str(packages))
        assert done.returncode == 0, done.stderr
        return done.stdout
