"""The read-only share of a lab's containers: kubeboot, its locked dependencies and the bundle.

Each lab has one directory, which is mounted into its machines. `refresh` updates it in place, so the next
`kubeboot` command on a running machine uses the checkout's latest code. Each version of the code has its own
directory, and the launcher script that points to the directories is renamed into place last.
"""

from __future__ import annotations

import dataclasses
import os
import shutil
import sys
import sysconfig
import tempfile
import zipfile
from collections.abc import Mapping, Sequence
from pathlib import Path

from kubeboot.base import errors
from lablib import cache, tools
from lablib.machine_state import BUNDLE, SHARE
from lablib.machine_state import directory as lab_directory
from lablib.progress import say

# The benchmarks of earlier commits execute the `sys.path` line alone, so it must be self-contained.
SCRIPT = """#!/usr/bin/python3 -I
import sys

sys.path[1:1] = [{code!r}, {packages!r}["%d.%d" % sys.version_info[:2]]]
from kubeboot.cli.main import run

if __name__ == "__main__":
    run()
"""


@dataclasses.dataclass(frozen=True)
class Python:
    """The Python version of some machines. `image` is their Docker image, if they are containers."""

    version: str
    image: str = ""


def refresh(share: Path, checkout: Path, pythons: Sequence[Python], bundle: Path | None) -> None:
    """Update the share from the checkout. Do nothing if nothing has changed."""
    (share / "bin").mkdir(parents=True, exist_ok=True)
    installed = {python.version: packages(checkout, python) for python in pythons}
    code = share / f"kubeboot-{cache.key_of(sorted(installed), *_sources(checkout))}"
    for directory in installed.values():
        if not (share / directory.name).exists():
            _link_tree(directory, share / directory.name)
    if not code.exists():
        unpack_wheel(code, checkout, pythons)
    names = {version: directory.name for version, directory in installed.items()}
    _write_script(share / "bin" / "kubeboot", code.name, names)
    _drop_old(share, {code.name, *names.values()})
    if bundle is not None:
        link_file(bundle, share / BUNDLE)


def packages(checkout: Path, python: Python) -> Path:
    """Return a directory with kubeboot's locked dependencies, installed for the machines' Python."""
    lock = checkout / "requirements.lock"

    def build(into: Path) -> None:
        say("fetching kubeboot's Python dependencies")
        argv = ["--python-version", python.version, "--only-binary", ":all:", "--require-hashes"]
        _install(["--target", str(into), *argv, "-r", str(lock)])
        shutil.rmtree(into / "bin", ignore_errors=True)
        _compile(into, python)

    key = cache.key_of(python.version, os.uname().machine, bool(python.image), lock)
    return cache.cached("packages", key, build)


def _install(argv: Sequence[str]) -> None:
    """Install packages with uv, which is faster. Fall back to pip if uv cannot reach the index."""
    try:
        tools.run(
            [f"{sys.prefix}/bin/uv", "--config-file", f"{sys.prefix}/uv.toml", "pip", "install", "-q", *argv]
        )
    except (errors.KubebootError, FileNotFoundError):
        tools.run([sys.executable, "-m", "pip", "install", "-q", "--disable-pip-version-check", *argv])


def unpack_wheel(target: Path, checkout: Path, pythons: Sequence[Python]) -> None:
    """Build and unpack kubeboot's wheel.

    The wheel is not cached, because a developer builds many and a lab needs only the last two.
    """
    say("building kubeboot's wheel")
    partial = target.with_name(f".partial-{target.name}")
    shutil.rmtree(partial, ignore_errors=True)
    with tempfile.TemporaryDirectory() as out:
        tools.run([sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", out], cwd=checkout)
        for wheel in Path(out).glob("*.whl"):
            zipfile.ZipFile(wheel).extractall(partial)
    for python in pythons:
        _compile(partial, python)
    partial.rename(target)


def _sources(checkout: Path) -> list[object]:
    files = [checkout / "pyproject.toml", checkout / "README.md", *checkout.glob(".ci/build_hook.py")]
    for top in ("kubeboot", "templates"):
        files += [f for f in sorted((checkout / top).rglob("*")) if f.is_file() and f.suffix != ".pyc"]
    return [part for f in files for part in (str(f.relative_to(checkout)), f)]


def _compile(tree: Path, python: Python) -> None:
    """Byte-compile with the machines' Python. The share is read-only, so they would recompile every time.

    A container is started only if this Python has another version.
    """
    compile_all = ("-m", "compileall", "-q", "-j", "0")
    if python.version == sysconfig.get_python_version():
        tools.run([sys.executable, "-I", *compile_all, str(tree)])
    elif python.image:
        inside = ["--entrypoint", "python3", python.image, *compile_all, "/tree"]
        tools.run(["docker", "run", "--rm", "--network", "none", "--volume", f"{tree}:/tree", *inside])


def _write_script(path: Path, code: str, packages_by_python: Mapping[str, str]) -> None:
    paths = {version: f"{SHARE}/{name}" for version, name in sorted(packages_by_python.items())}
    text = SCRIPT.format(code=f"{SHARE}/{code}", packages=paths)
    if path.exists() and path.read_text() == text:
        return
    partial = path.with_name(".kubeboot")
    partial.write_text(text)
    partial.chmod(0o755)
    partial.rename(path)


def _drop_old(share: Path, wanted: set[str]) -> None:
    """Remove old directories, but keep the previous code: a running kubeboot may still import from it."""
    code = sorted(share.glob("kubeboot-*"), key=lambda p: p.stat().st_ctime)
    old = [p for p in code if p.name not in wanted][:-1]
    for directory in [*old, *(p for p in share.glob("packages-*") if p.name not in wanted)]:
        shutil.rmtree(directory)


def _link_tree(source: Path, target: Path) -> None:
    partial = target.with_name(f".partial-{target.name}")
    shutil.rmtree(partial, ignore_errors=True)
    shutil.copytree(source, partial, copy_function=_link_or_copy)
    partial.rename(target)


def give_bundle(lab: str, bundle: Path) -> None:
    """Make this the bundle that the lab's inventory and its machines name."""
    link_file(bundle, lab_directory(lab) / "share" / BUNDLE)


def link_file(source: Path, target: Path) -> None:
    if target.exists() and target.samefile(source):
        return
    partial = target.with_name(f".partial-{target.name}")
    partial.unlink(missing_ok=True)
    _link_or_copy(str(source), str(partial))
    partial.rename(target)


def _link_or_copy(source: str, target: str) -> None:
    """Hard-link a file, or copy it if the cache and the labs are on different file systems."""
    try:
        os.link(source, target)
    except OSError:
        shutil.copy2(source, target)
