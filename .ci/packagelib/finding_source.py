"""Reads the names and levels of findings from kubeboot's source, so that the product needs no registry."""

from __future__ import annotations

import ast
import collections
import itertools
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path

import kubeboot
from kubeboot.operations.verify.model import Check

UNKNOWN = "…"
"""Stands for text that is known only at run time."""
_FACTORIES = {"missing": (2, 4), "Subject": (1, 3)}
"""The positions of the name and the level in other calls that define a finding."""
_FORWARDED = ("Missing(name,", "Finding(subject.finding,")
"""The calls that only pass on the name which such a factory was given."""

Scope = Mapping[str, Sequence[ast.expr]]
"""The expressions that each variable can stand for."""


def read() -> Iterator[tuple[str, str, str]]:
    """Yield the path below kubeboot/, the name and a level of each finding."""
    top = Path(kubeboot.__file__).parent
    texts = {path.relative_to(top).as_posix(): path.read_text(encoding="utf-8") for path in top.rglob("*.py")}
    classes = {"Finding", *re.findall(r"class (\w+)\(Finding\)", "".join(texts.values()))}
    for path, code in sorted(texts.items()):
        if any(word in code for word in (*classes, "Subject(", "packages.missing(")):
            yield from ((path, name, level) for name, level in read_module(code, classes))
    yield from (("operations/verify/model.py", check.value, "error") for check in Check)


def read_module(code: str, classes: Collection[str]) -> Iterator[tuple[str, str]]:
    """Yield the names and levels. Arguments are followed through one call of a function in the module."""
    body = ast.parse(code).body
    constants = _assignments([each for each in body if isinstance(each, ast.Assign)])
    calls = []
    for statement in body:
        nodes = list(ast.walk(statement))
        scope = {**constants, **_assignments(nodes)}
        calls += [(statement, node, scope) for node in nodes if isinstance(node, ast.Call)]
    for statement, call, scope in calls:
        if arguments := _name_and_level(call, scope, classes):
            callers = [
                _parameters(statement, other, outer)
                for _, other, outer in calls
                if isinstance(statement, ast.FunctionDef) and getattr(other.func, "id", "") == statement.name
            ]
            for parameters in callers or [{}]:
                names, levels = (_values(each, {**parameters, **scope}) for each in arguments)
                yield from itertools.product(
                    names - {""}, ("error", "warning") if UNKNOWN in levels else levels
                )


def _name_and_level(
    call: ast.Call, scope: Scope, classes: Collection[str]
) -> tuple[ast.expr, ast.expr] | None:
    called = getattr(call.func, "id", "") or getattr(call.func, "attr", "")
    aliases = (getattr(node, "id", "") for value in scope.get(called, ()) for node in ast.walk(value))
    given = {each.arg: each.value for each in call.keywords}
    if called in _FACTORIES or any(name in classes for name in (called, *aliases)):
        for key, position in zip(("name", "level"), _FACTORIES.get(called, (0, 3)), strict=True):
            if position < len(call.args):
                given[key] = call.args[position]
    elif called != "replace" or not ast.unparse(call).startswith("dataclasses.replace(finding,"):
        return None
    if "name" not in given or ast.unparse(call).startswith(_FORWARDED):
        return None
    return given["name"], given.get("level", ast.Constant("error"))


def _assignments(nodes: Sequence[ast.AST]) -> Scope:
    found = collections.defaultdict(list)
    for node in nodes:
        match node:
            case ast.Assign([ast.Tuple(targets)], ast.Tuple(values)):
                for target, each in zip(targets, values, strict=False):
                    found[ast.unparse(target)].append(each)
            case ast.Assign([ast.Name(name)], value) | ast.For(ast.Name(name), value):
                found[name].append(value)
            case ast.AnnAssign(ast.Name(name), _, ast.expr() as value):
                found[name].append(value)
    return found


def _parameters(function: ast.FunctionDef, call: ast.Call, scope: Scope) -> Scope:
    names = [each.arg for each in function.args.args]
    given = dict(zip(reversed(names), reversed(function.args.defaults), strict=False))
    given.update(zip(names, call.args, strict=False))
    given.update((each.arg, each.value) for each in call.keywords if each.arg)
    return {name: [ast.Constant(text) for text in _values(value, scope)] for name, value in given.items()}


def _values(node: ast.expr, scope: Scope) -> set[str]:
    """Return the strings that an expression can result in. A tuple stands for a loop over its items."""
    choices: Sequence[ast.expr] = ()
    match node:
        case ast.Constant(str(text)):
            return {text}
        case ast.JoinedStr(parts):
            return set(map("".join, itertools.product(*(_values(part, scope) for part in parts))))
        case ast.BoolOp(ast.Or(), [one, other]):
            choices = (one, other) if _values(one, scope) & {"", UNKNOWN} else (one,)
        case ast.Name(name):
            choices, scope = scope.get(name, ()), {**scope, name: ()}
        case ast.FormattedValue(value):
            choices = (value,)
        case ast.IfExp(_, one, other):
            choices = (one, other)
        case ast.Tuple(items):
            choices = items
    return {text for choice in choices for text in _values(choice, scope)} or {UNKNOWN}
