"""The texts in kubeboot's source, and the definitions that each command can reach.

A definition is a top-level function, class or constant. It reaches those that it names outside of type
annotations. Conditions are not evaluated, so a command may reach a text that it never prints.
"""

from __future__ import annotations

import ast
import collections
import dataclasses
import functools
import itertools
from collections.abc import Iterator, Mapping
from pathlib import Path

ROOT = Path(__file__).parents[2]
VALUE = "VALUE"
"""Stands for a part of an f-string that is known only at run time."""


@dataclasses.dataclass(frozen=True)
class Definition:
    """The strings in a definition, and the full names that it refers to."""

    texts: tuple[str, ...]
    uses: frozenset[str]


_AFTER_A_FAILURE = frozenset({"kubeboot.cli.command._explain", "kubeboot.cli.causes.explain"})
"""Every command reaches `doctor` through these. Its hints are checked as those of that command."""


@functools.cache
def definitions() -> Mapping[str, Definition]:
    """Return all definitions by their full names, such as `kubeboot.cli.app.main`."""
    found: dict[str, Definition] = {}
    for path in sorted((ROOT / "kubeboot").rglob("*.py")):
        module = ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
        found |= read_module(module, path.read_text())
    return found


@functools.cache
def reached_from(start: str) -> frozenset[str]:
    """Return the names of the definitions that one definition uses, directly or not."""
    reached, waiting = {start}, [start]
    while waiting:
        new = (definitions()[waiting.pop()].uses & definitions().keys()) - reached - _AFTER_A_FAILURE
        reached |= new
        waiting += new
    return frozenset(reached)


def templates() -> Iterator[tuple[str, str]]:
    """Yield each line of a template that mentions kubeboot, with its file."""
    for path in sorted(filter(Path.is_file, (ROOT / "templates").rglob("*"))):
        for line in path.read_text(errors="replace").splitlines():
            if "kubeboot " in line:
                yield str(path.relative_to(ROOT)), line.replace("\\`", "`")


def read_module(module: str, code: str) -> dict[str, Definition]:
    """Return the definitions in one module."""
    body = ast.parse(code).body
    nodes = {statement: list(_walk(statement)) for statement in body}
    named = {name: statement for statement in body for name in _defined_by(statement)}
    constants = {name: each.value for name, each in named.items() if isinstance(each, ast.Assign)}
    meanings = collections.defaultdict(set, {name: {f"{module}.{name}"} for name in named})
    for node in itertools.chain(*nodes.values()):
        if isinstance(node, ast.ImportFrom):
            for alias in node.names:
                meanings[alias.asname or alias.name].add(f"{node.module}.{alias.name}")

    def read(statement: ast.stmt) -> Definition:
        texts, uses = list[str](), set[str]()
        for node in nodes[statement]:
            match node:
                case ast.Name(name):
                    uses |= meanings[name]
                case ast.Attribute(ast.Name(name), attribute):
                    uses |= {f"{meaning}.{attribute}" for meaning in meanings[name]}
                case ast.Constant(str()) | ast.JoinedStr():
                    texts += _spellings(node, constants)
        return Definition(tuple(texts), frozenset(uses))

    return {f"{module}.{name}": read(statement) for name, statement in named.items()}


def _defined_by(statement: ast.stmt) -> list[str]:
    match statement:
        case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name):
            return [name]
        case ast.Assign([target, *_]) | ast.AnnAssign(target):
            return [node.id for node in ast.walk(target) if isinstance(node, ast.Name)]
    return []


def _walk(statement: ast.stmt) -> Iterator[ast.AST]:
    """Yield all nodes except docstrings, annotations and the literal pieces of f-strings."""
    waiting: list[ast.AST] = [statement]
    while waiting:
        yield (node := waiting.pop())
        if isinstance(node, ast.JoinedStr | ast.Expr):
            waiting += (each for each in ast.iter_child_nodes(node) if not isinstance(each, ast.Constant))
        elif not isinstance(node, ast.Name | ast.Constant):
            annotation = getattr(node, "annotation", None) or getattr(node, "returns", None)
            waiting += (each for each in ast.iter_child_nodes(node) if each is not annotation)


def _spellings(node: ast.expr, constants: Mapping[str, ast.expr]) -> list[str]:
    """Return the strings that an expression can result in."""
    match node:
        case ast.Constant(str(text)):
            return [text]
        case ast.Name(name) if name in constants:
            return _spellings(constants[name], constants)
        case ast.FormattedValue(value):
            return _spellings(value, constants)
        case ast.IfExp(_, one, other):
            return [*_spellings(one, constants), *_spellings(other, constants)]
        case ast.JoinedStr(parts):
            choices = (_spellings(part, constants) for part in parts)
            return ["".join(choice) for choice in itertools.product(*choices)]
    return [VALUE]
