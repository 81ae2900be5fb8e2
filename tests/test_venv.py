""".ci/venv, which chooses the Python of the tests and of the lab's tools."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest

TOP = Path(__file__).parents[1]
PYTHON = """#!/bin/sh
case $2 in
*realpath*) {runs} && echo "$0" ;;
*sha256*) basename "$0" ;;
esac
"""
"""An interpreter whose name becomes the key of its environment."""
EVERYWHERE, NOWHERE = "true", "false"
IN_CHECKOUT, ELSEWHERE = "[ -e .python-version ]", "[ ! -e .python-version ]"
"""Where a version manager's shim runs: it depends on the file in the working directory."""


def run_venv(top: Path, pythons: dict[str, str], *group: str) -> subprocess.CompletedProcess[str]:
    """Run the script for a project that supports 3.91 to 3.95, which this machine cannot have."""
    (top / ".ci").mkdir()
    shutil.copy(TOP / ".ci/venv", top / ".ci")
    (top / ".python-version").write_text("3.95\n")
    (top / "pyproject.toml").write_text('requires-python = ">=3.91"\n')
    for name in ("dev", "lowest"):
        (top / f"requirements-{name}.lock").touch()
    for name, runs in pythons.items():
        (top / name).write_text(PYTHON.format(runs=runs))
        (top / name).chmod(0o755)
        ready = top / "kubeboot" / "-".join((*group, "venv", name)) / "ready"
        ready.parent.mkdir(parents=True)
        ready.touch()
    environment = {"PATH": f"{top}:{os.defpath}", "XDG_CACHE_HOME": str(top)}
    return subprocess.run((top / ".ci/venv", *group), env=environment, capture_output=True, text=True)


@pytest.mark.parametrize(
    ("pythons", "expected"),
    [
        ({"python3.91": EVERYWHERE, "python3.95": EVERYWHERE, "python3.96": EVERYWHERE}, "python3.95"),
        ({"python3.91": EVERYWHERE, "python3.93": EVERYWHERE}, "python3.93"),
        ({"python3.91": EVERYWHERE, "python3.95": NOWHERE}, "python3.91"),
        ({"python3.91": EVERYWHERE, "python3.95": IN_CHECKOUT}, "python3.95"),
        ({"python3.92": ELSEWHERE, "python3.95": NOWHERE}, "python3.92"),
    ],
)
def test_the_projects_python_or_the_newest_earlier_one_is_used(
    pythons: dict[str, str], expected: str, tmp_path: Path
) -> None:
    assert run_venv(tmp_path, pythons).stdout == f"{tmp_path}/kubeboot/venv-{expected}\n"


def test_without_a_supported_python_the_error_names_the_version(tmp_path: Path) -> None:
    done = run_venv(tmp_path, {"python3.90": EVERYWHERE, "python3": NOWHERE})
    assert (done.returncode, done.stdout) == (
        1,
        "",
    ) and "Python 3.91 or newer is not installed" in done.stderr


def test_the_lowest_versions_get_the_oldest_python(tmp_path: Path) -> None:
    done = run_venv(tmp_path, {"python3.91": EVERYWHERE, "python3.95": EVERYWHERE}, "lowest")
    assert done.stdout == f"{tmp_path}/kubeboot/lowest-venv-python3.91\n"


def test_the_lowest_versions_never_get_a_newer_python(tmp_path: Path) -> None:
    done = run_venv(tmp_path, {"python3.92": EVERYWHERE}, "lowest")
    assert (done.returncode, done.stdout) == (1, "") and "install python3.91" in done.stderr


def test_the_environment_is_found_without_tools_that_macos_lacks(tmp_path: Path) -> None:
    for name in ("flock", "sha256sum"):
        (tmp_path / name).symlink_to(shutil.which("false"))
    environment = {**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    venv = TOP / ".ci/venv"
    assert subprocess.check_output(venv, env=environment) == subprocess.check_output(venv)
