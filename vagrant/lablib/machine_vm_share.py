"""The read-only share of the virtual machine: kubeboot.pyz as it is released, and the bundle.

kubeboot.pyz contains wheels for every architecture and stores its compiled code on the machine's own disk, so
the host needs neither the machine's Python version nor its architecture.
"""

from __future__ import annotations

import shutil
import tempfile
from pathlib import Path

from lablib import build, machine_share, tools
from lablib.machine_state import BUNDLE
from lablib.progress import say

_NOT_PACKAGED = shutil.ignore_patterns(".git", ".venv", "dist", ".*_cache", "__pycache__", "tests")


def built_bundle(arch: str, *, since: str = "", addons: bool) -> Path:
    """Return the bundle for this architecture without container-only patches, building it if missing."""
    return build.build_of(build.locks(since=since, addons=addons, arch=arch, own_kernel=True))


def refresh(share: Path, checkout: Path, bundle: Path | None) -> None:
    """Fill the share from the checkout. A copy is packaged, so that the checkout's dist/ is unchanged."""
    say("building kubeboot.pyz")
    (share / "bin").mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as tree:
        shutil.copytree(checkout, tree, dirs_exist_ok=True, ignore=_NOT_PACKAGED, symlinks=True)
        tools.run([f"{tree}/.ci/package"])
        shutil.copy(f"{tree}/dist/kubeboot.pyz", share / "bin" / "kubeboot")
    if bundle is not None:
        machine_share.link_file(bundle, share / BUNDLE)
