"""Runs the lab in the project's virtual environment, which `.ci/venv` creates on first use.

This module uses only the standard library, because nothing else is installed yet.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

ENTERED = "KUBEBOOT_VENV"
"""A variable with the value `CHECKOUT=VENV`, so that child processes need not look up the environment."""


def enter(checkout: Path) -> None:
    """Re-execute the script with the virtual environment's Python, unless it already runs with it."""
    where, _, known = os.environ.get(ENTERED, "").partition("=")
    home = Path(known) if where == str(checkout) else _made(checkout)
    os.environ[ENTERED] = f"{checkout}={home}"
    if Path(sys.prefix).resolve() == home.resolve():
        return
    python = str(home / "bin/python")
    os.execv(python, [python, *sys.argv])  # noqa: S606 - re-executes this script


def _made(checkout: Path) -> Path:
    made = subprocess.run([checkout / ".ci/venv"], stdout=subprocess.PIPE, check=False)
    if made.returncode:
        sys.exit(made.returncode)
    return Path(made.stdout.decode().strip())
