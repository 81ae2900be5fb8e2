"""Installs the scripts of a plan in a directory, so that a test can run or lint them."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from kubeboot.engine.step import Step
from kubeboot.steps.files import EnsureFile
from kubeboot.steps.node_service import SCRIPT_DIRECTORY


def install(steps: Iterable[Step], directory: Path) -> Path:
    """Write the files that these steps would put into the machine's script directory."""
    directory.mkdir(exist_ok=True)
    for step in steps:
        if isinstance(step, EnsureFile) and step.path.startswith(f"{SCRIPT_DIRECTORY}/"):
            (directory / Path(step.path).name).write_bytes(step.data)
    return directory
