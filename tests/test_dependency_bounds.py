"""The lowest version of each package that pyproject.toml allows is one that the tests run with."""

from __future__ import annotations

import os
import re
import subprocess
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.version import Version

TOP = Path(__file__).parents[1]
PYPROJECT = tomllib.loads((TOP / "pyproject.toml").read_text())
LINTERS = {"ruff", "mypy", "import-linter", "deptry", "types-pyyaml", "types-paramiko"}
"""Their verdicts vary between versions, so only the locked ones are known to accept the code."""


def requirements() -> list[Requirement]:
    project = PYPROJECT["project"]
    lists = (
        project["dependencies"],
        *project["optional-dependencies"].values(),
        PYPROJECT["dependency-groups"]["dev"],
        PYPROJECT["build-system"]["requires"],
    )
    return [Requirement(text) for each in lists for text in each]


def locked(lock: str, name: str) -> set[Version]:
    return set(map(Version, re.findall(rf"(?mi)^{name}==(\S+)", (TOP / lock).read_text())))


def test_each_lower_bound_is_the_version_that_is_tested() -> None:
    for each in requirements():
        bounds = {Version(clause.version) for clause in each.specifier if clause.operator == ">="}
        if bounds or not each.marker:
            lock = "requirements-dev.lock" if each.name in LINTERS else "requirements-lowest.lock"
            assert bounds and bounds == locked(lock, each.name), f"{each}: run `.ci/lock`"


@pytest.mark.parametrize("lock", ["requirements.lock", "requirements-dev.lock"])
def test_the_locked_versions_are_within_the_bounds(lock: str) -> None:
    for each in requirements():
        assert each.marker or all(version in each.specifier for version in locked(lock, each.name)), each


@pytest.mark.parametrize("lock", ["requirements.lock", "requirements-dev.lock"])
def test_a_bound_for_intel_macs_holds_back_no_other_platform(lock: str) -> None:
    for each in requirements():
        if each.marker:
            allowed = {version in each.specifier for version in locked(lock, each.name)}
            assert allowed == {True, False}, each


@pytest.mark.parametrize("name", ["paramiko", "fabric", "httpcore2"])
def test_the_next_major_version_of_a_package_whose_internals_are_used_is_excluded(name: str) -> None:
    (requirement,) = (each for each in requirements() if each.name == name)
    (tested,) = locked("requirements.lock", name)
    assert Version(str(tested.major + 1)) not in requirement.specifier


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_the_lowest_versions_work() -> None:
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    subprocess.run((TOP / ".ci/test-lowest", "-p", "no:cacheprovider"), env=environment, check=True)
