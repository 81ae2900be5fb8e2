"""The locked wheels for each interpreter that kubeboot.pyz runs with: one of every package, or no build."""

from __future__ import annotations

import dataclasses
import hashlib
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Mapping
from pathlib import Path

from packaging import tags, utils
from packaging.requirements import Requirement

MINORS = (11, 12, 13, 14, 15)
MACHINES = ("x86_64", "aarch64")
GLIBC = (2, 17)
"""The oldest glibc that all wheels must run with."""


@dataclasses.dataclass(frozen=True)
class Target:
    """A regular, 64-bit build of CPython 3 for Linux with glibc."""

    minor: int
    machine: str

    @property
    def tag(self) -> str:
        """What such an interpreter knows itself by; see interpreter.py."""
        return f"cpython-3{self.minor}-{self.machine}-linux-gnu"

    @property
    def platforms(self) -> list[str]:
        """The platform tags of wheels for GLIBC and older."""
        names = (*(f"manylinux_2_{minor}" for minor in range(GLIBC[1], 4, -1)), "manylinux2014")
        return [f"{name}_{self.machine}" for name in names]

    @property
    def wheel_tags(self) -> list[tags.Tag]:
        """The tags of the wheels that it can load, the most specific first."""
        version, name = (3, self.minor), f"cp3{self.minor}"
        compiled = tags.cpython_tags(version, [name], self.platforms)
        return [*compiled, *tags.compatible_tags(version, name, self.platforms)]

    @property
    def markers(self) -> dict[str, str]:
        """The values that a requirement's marker is evaluated with."""
        return {
            "python_version": f"3.{self.minor}",
            "python_full_version": f"3.{self.minor}.0",
            "implementation_name": "cpython",
            "platform_python_implementation": "CPython",
            "platform_machine": self.machine,
            "platform_system": "Linux",
            "sys_platform": "linux",
            "os_name": "posix",
        }


TARGETS = tuple(Target(minor, machine) for minor in MINORS for machine in MACHINES)


def locked(lock: Path, cache: Path) -> dict[Target, tuple[Path, ...]]:
    """The wheels of each target: from the cache, or downloaded into it."""
    text = lock.read_text(encoding="utf-8")
    key = hashlib.sha256(f"{text}{TARGETS}{GLIBC}".encode()).hexdigest()[:16]
    directory = cache / f"wheels-{key}"
    if not directory.exists():
        _download_all(text, directory)
    return {target: choose(text, directory.glob("*.whl"), target) for target in TARGETS}


def choose(lock: str, available: Iterable[Path], target: Target) -> tuple[Path, ...]:
    """One wheel of every package that the lock has for this target; SystemExit names those without one."""
    required, fitting = requirements(lock, target), _fitting(available, target)
    if missing := sorted(required.keys() - fitting.keys()):
        raise SystemExit(f"error: there is no wheel for {target.tag} of {', '.join(missing)}")
    return tuple(fitting[name] for name in required)


def requirements(lock: str, target: Target) -> dict[str, str]:
    """The lock's entries for this target, by package: with their hashes, and without their markers."""
    entries = {}
    for line in re.findall(r"^\w.*", lock.replace("\\\n", " "), re.MULTILINE):
        text, option, hashes = line.partition("--hash")
        entry = Requirement(text.strip())
        if entry.marker is None or entry.marker.evaluate(target.markers):
            entries[str(utils.canonicalize_name(entry.name))] = (
                f"{entry.name}{entry.specifier} {option}{hashes}"
            )
    return entries


def _fitting(available: Iterable[Path], target: Target) -> Mapping[str, Path]:
    """The most specific wheel of each package that the target can load."""
    parsed = [(utils.parse_wheel_filename(path.name), path) for path in sorted(available)]
    by_tag: dict[tags.Tag, dict[str, Path]] = {}
    for (name, _, _, own_tags), path in parsed:
        for tag in own_tags:
            by_tag.setdefault(tag, {})[name] = path
    return {name: path for tag in reversed(target.wheel_tags) for name, path in by_tag.get(tag, {}).items()}


def _download_all(lock: str, directory: Path) -> None:
    """The directory appears whole. A wheel that serves several targets is asked for once."""
    directory.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=directory.parent, prefix="wheels-partial-") as name:
        partial, listed = Path(name, "wheels"), Path(name, "requirements.txt")
        for target in TARGETS:
            present = _fitting(partial.glob("*.whl"), target)
            wanted = [
                entry for package, entry in requirements(lock, target).items() if package not in present
            ]
            listed.write_text("\n".join(wanted), encoding="utf-8")
            _download(listed, partial, target)
        try:
            partial.rename(directory)
        except OSError:
            if not directory.exists():  # else another build was faster
                raise


def _download(listed: Path, to: Path, target: Target) -> None:
    platforms = (f"--platform={platform}" for platform in target.platforms)
    wanted = ("--implementation=cp", f"--python-version=3.{target.minor}", f"--abi=cp3{target.minor}")
    command = (sys.executable, "-m", "pip", "download", "--quiet", "--disable-pip-version-check", "--no-deps")
    exact = ("--only-binary=:all:", "--require-hashes", f"--requirement={listed}")
    if subprocess.run((*command, f"--dest={to}", *wanted, *platforms, *exact), check=False).returncode:
        raise SystemExit(f"error: pip could not download the locked wheels for {target.tag}; see its message")


def cache() -> Path:
    """Where downloaded wheels are kept: outside the checkout."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "kubeboot"
