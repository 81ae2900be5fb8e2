"""Finds the values that a chart's templates read, by following `.Values` through blocks and variables."""

from __future__ import annotations

import collections
import dataclasses
import re
from collections.abc import Iterable

Path = tuple[str, ...]

_ACTION = re.compile(r"\{\{-?\s*(?:/\*.*?\*/|(.*?))\s*-?\}\}", re.DOTALL)
_STRING = re.compile(r'"(?:\\.|[^"\\])*"|`[^`]*`')
_CHAIN = r"(?:\$\w*(?:\.\w+)*|(?:\.\w+)+|\.)"
_REFERENCE = re.compile(rf"(?<![\w)]){_CHAIN}")
_KEYS = r'(?P<keys>(?:\s+"\w+")+)'
_LOOKUPS = (
    re.compile(rf"\b(?:hasKey|get|index)\s+(?P<of>{_CHAIN}){_KEYS}"),
    re.compile(rf'\bdig{_KEYS}\s+(?:"[^"]*"|\([^()]*\)|\S+)\s+(?P<of>{_CHAIN})'),
    re.compile(rf"\(\s*(?P<of>{_CHAIN})\s*\)(?P<keys>(?:\.\w+)+)"),
)
"""Other ways to write `.a.b`."""
_STATEMENT = re.compile(
    r"(?:(?P<else>else)\b\s*)?(?:(?P<word>if|with|range|define|block|end)\b\s*)?"
    r"(?:(?:\$\w*\s*,\s*)?(?P<variable>\$\w+)\s*:?=\s*)?(?P<rest>.*)",
    re.DOTALL,
)
_CALL = re.compile(rf'\b(?:include|template)\s+"([^"]+)"\s+({_CHAIN})')
_SELECTS = frozenset(("and", "coalesce", "default", "dict", "false", "or", "true"))
"""Functions that return one of their arguments, or an empty mapping."""
_LITERAL_LIST = re.compile(r"\(?\s*(?:tuple|list)\b")
_FUNCTION = re.compile(r"(?<![\w.$])[A-Za-z]\w*")
_READS_ANY_KEY = frozenset(("dig", "get", "hasKey", "include", "index", "keys", "len", "pluck", "values"))
_MAX_CALL_DEPTH = 6
_MAX_ALIASES = 200


@dataclasses.dataclass(frozen=True)
class Reads:
    """The paths that templates name, and those of the values that they may use with any keys."""

    named: frozenset[Path]
    whole: frozenset[Path]


def find(templates: Iterable[str]) -> Reads:
    """Return what the templates read. A use that is not understood counts as one of the whole value."""
    actions = [[each for each in _ACTION.findall(text) if each] for text in templates]
    reader = _Reader()
    for _ in range(_MAX_CALL_DEPTH):
        known = sum(map(len, reader.arguments.values()))
        for each in actions:
            reader.read(each)
        if known == sum(map(len, reader.arguments.values())):
            return Reads(frozenset(reader.named), frozenset(reader.whole))
    return Reads(frozenset(reader.named), frozenset(reader.whole.union(*reader.arguments.values())))


class _Reader:
    def __init__(self) -> None:
        self.named, self.whole = set[Path](), set[Path]()
        self.arguments = collections.defaultdict[str, set[Path]](set)
        """The values with which each named template is called."""
        self._variables = collections.defaultdict[str, set[Path]](set)
        self._dots: list[set[Path]] = []

    def read(self, actions: Iterable[str]) -> None:
        self._variables.clear()
        self._dots = [set()]
        for action in actions:
            parts = next(_STATEMENT.finditer(_with_dotted_lookups(action)))
            word, variable, rest = parts["word"], parts["variable"], parts["rest"]
            if (word == "end" or parts["else"]) and self._dots[1:]:
                self._dots.pop()
            results = self._evaluate(rest, word, is_kept=bool(variable) or word in ("with", "range"))
            if variable:
                self._variables[variable] |= results
            if word == "define":
                self._dots.append(self.arguments[rest.strip('" ')])
                self._variables["$"] = set(self._dots[-1])
            elif word in ("with", "range"):
                self._dots.append(results)
            elif word in ("if", "block") or parts["else"]:
                self._dots.append(self._dots[-1])

    def _evaluate(self, pipeline: str, word: str | None, *, is_kept: bool) -> set[Path]:
        """Record what a pipeline reads, and return the values that may be its result."""
        for name, argument in _CALL.findall(pipeline):
            paths = self._resolve(argument)
            self.arguments[name] |= paths
            self.named |= paths
        code = _STRING.sub("", _CALL.sub("", pipeline))
        paths = set[Path]().union(*map(self._resolve, _REFERENCE.findall(code)))
        self.named |= paths
        functions = set(_FUNCTION.findall(code))
        if word == "range":
            is_alias = bool(_LITERAL_LIST.match(code)) and len(functions) == 1
        else:
            is_alias = is_kept and functions <= _SELECTS and ")." not in code
        if is_alias and len(paths) < _MAX_ALIASES:
            return paths
        if word != "if" or functions & _READS_ANY_KEY or ")." in code:
            self.whole |= paths
        return set()

    def _resolve(self, reference: str) -> set[Path]:
        start, *names = reference.rstrip(".").split(".")
        if "Values" in names:
            return {tuple(name for name in names[names.index("Values") + 1 :] if name != "AsMap")}
        return {(*path, *names) for path in (self._variables[start] if start else self._dots[-1])}


def _with_dotted_lookups(action: str) -> str:
    def dotted(found: re.Match[str]) -> str:
        return ".".join((found["of"].rstrip("."), *re.findall(r"\w+", found["keys"])))

    while True:
        before = action
        for pattern in _LOOKUPS:
            action = pattern.sub(dotted, action)
        if action == before:
            return action
