"""Build kubeboot.pyz for tests: the real one, or a small one that starts a test's own program."""

from __future__ import annotations

import os
import subprocess
import sys
import zipfile
from collections.abc import Iterable
from pathlib import Path

from packagelib import pyz, release, wheels

from kubeboot.cli import hide_arguments

THIS = wheels.Target(sys.version_info[1], os.uname().machine)
TOP = Path(__file__).parents[1]


def build_release(tree: Path) -> Path:
    """Build kubeboot.pyz with .ci/package in `tree`, a copy of the checkout, so that dist/ is unchanged."""
    release.copy_source(tree)
    subprocess.run((str(tree / ".ci/package"),), check=True, stdout=subprocess.DEVNULL)
    return tree / "dist/kubeboot.pyz"


def wheel(directory: Path, name: str, files: dict[str, str]) -> Path:
    directory.mkdir(exist_ok=True)
    with zipfile.ZipFile(directory / name, "w") as archive:
        for member, text in files.items():
            archive.writestr(zipfile.ZipInfo(member), text)
    return directory / name


def pack(to: Path, main: str, targets: Iterable[wheels.Target], what: str = "") -> Path:
    """Build a small kubeboot.pyz with `main` as the source of kubeboot/cli/main.py.

    Each target gets its own module `native`, which defines WHAT and TAG.
    """
    code = {
        "kubeboot/__init__.py": "",
        "kubeboot/cli/__init__.py": "",
        "kubeboot/cli/hide_arguments.py": Path(hide_arguments.__file__).read_text(),
        "kubeboot/cli/main.py": main,
    }
    sources = to.parent / "wheels"
    others = {}
    for target in targets:
        name = f"native-1-cp3{target.minor}-cp3{target.minor}-manylinux2014_{target.machine}.whl"
        others[target] = [wheel(sources, name, {"native.py": f"WHAT = {what!r}\nTAG = {target.tag!r}\n"})]
    pyz.build(wheel(sources, "kubeboot-1-py3-none-any.whl", code), others, to)
    return to
