"""A pytest plugin that leaves out the expensive tests unless the command line asks for them.

| mark | the test runs only if |
|---|---|
| cluster, vm, upstream | its file is named, or `-m` asks for one of its marks in this row |
| long, without machines or chaos | its file is named, or `-m` asks for `long` |
| slow | the command line selects tests in any way: with a path, `-k` or `-m` |
| chaos | `--chaos` is given |

An expression asks for the marks that it names without negation, so `-m "not slow"` asks for none.
pytest then applies `-k` and `-m` to the remaining tests as usual.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

MACHINES = frozenset({"cluster", "vm", "upstream"})
E2E = Path(__file__).parent / "e2e"


def _without_negation(node: ast.AST, negated: bool = False) -> Iterator[str]:
    if isinstance(node, ast.Name) and not negated:
        yield node.id
    for child in ast.iter_child_nodes(node):
        yield from _without_negation(child, negated != isinstance(node, ast.UnaryOp))


def marks_asked_for(expression: str) -> frozenset[str]:
    try:
        return frozenset(_without_negation(ast.parse(expression.strip())))
    except SyntaxError:
        return frozenset()  # pytest reports the mistake


@dataclass(frozen=True)
class Selection:
    """What the command line asks for."""

    marks: frozenset[str]
    paths: frozenset[Path]
    chaos: bool
    plain: bool

    @classmethod
    def of(cls, config: pytest.Config) -> Selection:
        option, start = config.option, config.invocation_params.dir
        return cls(
            marks=marks_asked_for(option.markexpr),
            paths=frozenset((start / name.partition("::")[0]).resolve() for name in option.file_or_dir),
            chaos=option.chaos,
            plain=not (option.file_or_dir or option.markexpr or option.keyword or option.chaos),
        )

    def includes(self, item: pytest.Item) -> bool:
        marks = {mark.name for mark in item.iter_markers()}
        if ("chaos" in marks and not self.chaos) or ("slow" in marks and self.plain):
            return False
        expensive = marks & MACHINES or (set() if "chaos" in marks else marks & {"long"})
        return not expensive or bool(expensive & self.marks) or item.path.resolve() in self.paths


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--chaos", action="store_true", help="also run the exhaustive tests marked chaos")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not import tests/e2e in vain. pytest never asks about a named path or its parents."""
    return True if collection_path == E2E and not Selection.of(config).marks & MACHINES else None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    selection = Selection.of(config)
    kept, left_out = [], []
    for item in items:
        (kept if selection.includes(item) else left_out).append(item)
    config.hook.pytest_deselected(items=left_out)
    items[:] = kept


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    if Selection.of(config).plain:
        terminalreporter.line(
            "Only quick tests ran. `pytest tests` adds the slow ones, and `tests/run` adds real clusters."
        )
