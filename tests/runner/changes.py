"""`tests/run --changed`: find the journeys that cover a change."""

from __future__ import annotations

import ast
import functools
import subprocess
from collections.abc import Collection, Sequence
from pathlib import Path

from tests.runner import TOP
from tests.runner.journeys import Journey

_USED_BY_CLUSTERS = (
    "kubeboot/",
    "templates/",
    "inventories/",
    "vagrant/",
    "tests/e2e/",
    "pyproject.toml",
    ".ci/build_hook.py",
    "requirements",
)


class UnknownCommit(Exception):
    """git cannot compare the checkout with a commit."""


def since(commit: str, checkout: Path = TOP) -> set[str]:
    """Return the paths that were changed, added or deleted since this branch left `commit`."""

    def git(*argv: str) -> str:
        return subprocess.run(("git", *argv), cwd=checkout, capture_output=True, text=True).stdout

    candidates = (commit,) if commit else ("origin/main", "main")
    base = next(filter(None, (git("merge-base", "HEAD", each).strip() for each in candidates)), None)
    if not base:
        raise UnknownCommit(f"git cannot compare this checkout with {candidates[0]}; use --changed COMMIT")
    tracked = git("diff", "-z", "--name-only", "--no-renames", base)
    return set((tracked + git("ls-files", "-z", "--others", "--exclude-standard")).split("\0")) - {""}


def covering(paths: Collection[str], journeys: Sequence[Journey]) -> list[Journey]:
    """Return the journeys that list or import a path. The default journeys cover the other sources."""
    covered = {each.name: (*each.paths, *_test_code(each)) for each in journeys}
    defaults = {each.name for each in journeys if each.default}
    names: set[str] = set()
    for path in paths:
        listed = {name for name, prefixes in covered.items() if path.startswith(prefixes)}
        names |= listed or (defaults if path.startswith(_USED_BY_CLUSTERS) else set())
    return [each for each in journeys if each.name in names]


def _test_code(journey: Journey) -> set[str]:
    location = TOP / journey.location
    found, pending = set(), set(location.glob("*.py")) or {location}
    while pending:
        found |= pending
        pending = {imported for path in pending for imported in imported_test_code(path)} - found
    return {str(path.relative_to(TOP)) for path in found}


@functools.cache
def imported_test_code(path: Path) -> frozenset[Path]:
    """Return the files in tests/ that a module imports."""
    names = (
        name
        for node in ast.parse(path.read_text()).body
        if isinstance(node, ast.ImportFrom) and node.module and node.module.startswith("tests")
        for name in (node.module, *(f"{node.module}.{alias.name}" for alias in node.names))
    )
    return frozenset(filter(Path.exists, (TOP / f"{name.replace('.', '/')}.py" for name in names)))
