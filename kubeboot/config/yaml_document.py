"""Reads YAML into plain data with the line of every value, and reports what is ambiguous or unsupported.

Lists become tuples, because the models are strict and frozen. What YAML 1.1 reads as a date or as bytes
becomes Misread, which no field accepts. kubeadm's documents are read with the types that kubeadm gives them.
"""

from __future__ import annotations

import contextlib
import dataclasses
import re
import types
from collections.abc import Callable
from typing import Any

import yaml

from kubeboot.base import yaml_text
from kubeboot.config import characters, kubernetes_yaml, yaml_mistakes
from kubeboot.config.problems import FieldPath, Origin, Problem

MAX_BYTES, MAX_NODES = yaml_text.MAX_BYTES, yaml_text.MAX_NODES

_TAG = "tag:yaml.org,2002:"
_MERGE = f"{_TAG}merge"
_NO_MAPPING = "`<<` needs a mapping or a list of mappings"
_CONTAINS_ITSELF = "an alias must not contain itself"
_SCALARS = ("str", "int", "float", "bool", "null")
_OF_KUBEADM = ("kubeadm.k8s.io/", "kubelet.config.k8s.io/", "kubeproxy.config.k8s.io/")
_ALWAYS_STRINGS = ("name", "value", "clusterName")
"""Fields in which an unquoted `n` or `1e3` is a string, although kubeadm rejects it."""
_AMBIGUOUS_NUMBER = re.compile(r"[-+]?(0[0-7_]+|[0-9_]+:[0-9:_]+)")
"""YAML 1.1 reads 06443 as octal, and 1:30 as 90."""


@dataclasses.dataclass(frozen=True)
class Misread:
    """A scalar that YAML reads as a type which no field has."""

    kind: str


DATE = Misread("a date")
UNREADABLE = Misread("broken")
"""The placeholder for a value that could not be read. A Problem reports the error."""


@dataclasses.dataclass(frozen=True)
class Document:
    """One YAML document: its data, and the origin of each value."""

    source: str
    line: int
    data: Any
    origins: dict[FieldPath, Origin]
    problems: tuple[Problem, ...] = ()


def parse(text: str, source: str) -> tuple[list[Document], list[Problem]]:
    """Return the non-empty documents of a text, and the problems of the text as a whole."""
    if problem := characters.find_control_character(text, source):
        return [], [problem]
    misread: list[Problem] = []
    try:
        yaml_text.check_size(text, with_aliases=False)  # Their mistakes get messages of their own.
        loader = yaml.CSafeLoader(text)
        documents = []
        while loader.check_node():
            if (node := loader.get_node()) is not None:
                if _count_values(node, {}) > MAX_NODES:
                    raise _TooManyValues
                documents.append(_Reader(loader, source, misread).read(node))
    except _TooManyValues as error:
        return [], [Problem((), str(error), "use fewer aliases", Origin(source))]
    except yaml_text.TooLarge as error:
        return [], [Problem((), str(error), None, Origin(source, error.line))]
    except yaml.YAMLError as error:
        return [], [yaml_mistakes.describe_error(error, text, source)]
    if misread:
        return [], misread
    return [document for document in documents if document.data is not None or document.problems], []


def type_name(value: object) -> str:
    """Describe the type that YAML reads a value as, for users who meant another type."""
    if isinstance(value, bool):
        return str(value).lower()
    names: tuple[tuple[type | types.UnionType, str], ...] = (
        (int | float, "a number"),
        (str, "a string"),
        (dict, "a mapping"),
        (list | tuple, "a list"),
        (type(None), "nothing"),
    )
    name = next((name for type_, name in names if isinstance(value, type_)), None)
    return name or str(getattr(value, "kind", "something else"))


class _TooManyValues(Exception):
    """Nested aliases multiply the values of a small file."""

    def __str__(self) -> str:
        return f"more than {MAX_NODES} values"


def _count_values(node: yaml.Node, known: dict[int, int]) -> int:
    """Count the values in a node, including every use of an alias. `known` caches counts by node id."""
    if id(node) not in known:
        known[id(node)] = 1  # an alias that contains itself is not followed
        inner = node.value if isinstance(node, yaml.CollectionNode) else ()
        if isinstance(node, yaml.MappingNode):
            inner = [value for _, value in inner]
        known[id(node)] = 1 + sum(_count_values(value, known) for value in inner)
    return known[id(node)]


def _name(key: yaml.Node) -> object:
    return key.value if isinstance(key, yaml.ScalarNode) else key


class _Reader:
    """Reads one document. Aliases are followed, so values are counted again.

    `misread` collects invisible characters and typographic quotes. If there are any, other problems of the
    text are only their consequences.
    """

    def __init__(self, loader: yaml.CSafeLoader, source: str, misread: list[Problem]) -> None:
        self._loader = loader
        self._source = source
        self._misread = misread
        self._origins: dict[FieldPath, Origin] = {}
        self._problems: list[Problem] = []
        self._ancestors: list[int] = []
        self._count = 0
        self._is_kubeadm = False

    def read(self, node: yaml.Node) -> Document:
        pairs = node.value if isinstance(node, yaml.MappingNode) else ()
        versions = (value.value for key, value in pairs if key.value == "apiVersion")
        self._is_kubeadm = any(isinstance(each, str) and each.startswith(_OF_KUBEADM) for each in versions)
        data = self._value(node, ())
        line = node.start_mark.line + 1
        return Document(self._source, line, data, self._origins, tuple(self._problems))

    def _origin(self, node: yaml.Node) -> Origin:
        raw = node.value if isinstance(node, yaml.ScalarNode) and not node.style else None
        return Origin(self._source, node.start_mark.line + 1, raw)

    def _count_one(self) -> None:
        self._count += 1
        if self._count > MAX_NODES:
            raise _TooManyValues

    def _value(self, node: yaml.Node, path: FieldPath) -> Any:  # noqa: ANN401 - YAML is untyped
        self._count_one()
        self._origins[path] = self._origin(node)
        if id(node) in self._ancestors:
            self._problem(node, path, _CONTAINS_ITSELF)
            return UNREADABLE
        self._ancestors.append(id(node))
        try:
            return self._read_node(node, path)
        finally:
            self._ancestors.pop()

    def _read_node(self, node: yaml.Node, path: FieldPath) -> Any:  # noqa: ANN401
        match node:
            case yaml.MappingNode() if node.tag == f"{_TAG}map":
                return self._mapping(node, path)
            case yaml.SequenceNode() if node.tag == f"{_TAG}seq":
                return tuple(self._value(item, (*path, n)) for n, item in enumerate(node.value))
            case yaml.ScalarNode():
                return self._scalar(node, path)
        return self._unknown_tag(node, path)

    def _mapping(self, node: yaml.MappingNode, path: FieldPath) -> dict[str, Any]:
        mapping: dict[str, Any] = {}
        lines: dict[str, int] = {}
        for key, value in node.value if self._is_kubeadm else self._pairs(node, path):
            if key.tag == _MERGE:  # For kubeadm, it also overrides the fields before it.
                mapping |= self._merged(value, path)
                continue
            name = self._key(key, path)
            if name is None:
                continue
            line = key.start_mark.line + 1
            if name in lines:
                self._problem(
                    key, (*path, name), f"given twice, first in line {lines[name]}", "keep one of them"
                )
                continue
            lines[name] = line
            mapping[name] = self._value(value, (*path, name))
            self._origins[(*path, name)] = dataclasses.replace(self._origins[(*path, name)], line=line)
        return mapping

    def _pairs(self, node: yaml.MappingNode, path: FieldPath) -> list[tuple[yaml.Node, yaml.Node]]:
        """Return a mapping's own keys and values, and those of `<<` that no earlier mapping has."""
        pairs: list[tuple[yaml.Node, yaml.Node]] = []
        names: set[object] = set()
        pending: list[tuple[yaml.Node, tuple[int, ...]]] = [(node, ())]
        while pending:
            source, around = pending.pop()
            self._count_one()
            if not isinstance(source, yaml.MappingNode):
                self._problem(source, path, _NO_MAPPING)
            elif id(source) in around:
                self._problem(source, path, _CONTAINS_ITSELF)
            else:
                own = [pair for pair in source.value if pair[0].tag != _MERGE]
                pairs += [pair for pair in own if _name(pair[0]) not in names]
                names.update(_name(key) for key, _ in own)
                merges = [pair for pair in source.value if pair[0].tag == _MERGE]
                for key, _ in merges[1:]:
                    self._problem(key, path, "`<<` is given twice", "write `<<: [*first, *second]`")
                for _, value in merges[:1]:
                    inner = value.value if isinstance(value, yaml.SequenceNode) else [value]
                    pending += [(each, (*around, id(source))) for each in reversed(inner)]
        return pairs

    def _merged(self, node: yaml.Node, path: FieldPath) -> dict[str, Any]:
        merged: dict[str, Any] = {}
        for source in reversed(node.value) if isinstance(node, yaml.SequenceNode) else (node,):
            if isinstance(fields := self._value(source, path), dict):
                merged |= fields
            else:
                self._problem(source, path, _NO_MAPPING)
        return merged

    def _key(self, key: yaml.Node, path: FieldPath) -> str | None:
        if not isinstance(key, yaml.ScalarNode):
            self._problem(key, path, "a key must not be a list or a mapping")
        elif key.tag != f"{_TAG}str":
            shown = f"`{key.value}`" if key.value else "(empty)"
            self._problem(key, path, f"the key {shown} is not a string in YAML", f'quote it: "{key.value}"')
        else:
            self._check_characters(key, path, characters.check_key)
            return str(key.value)
        return None

    def _scalar(self, node: yaml.ScalarNode, path: FieldPath) -> Any:  # noqa: ANN401
        kind = node.tag.removeprefix(_TAG)
        self._check_characters(node, path, characters.check_value)
        is_bare = node.end_mark.column - node.start_mark.column == len(node.value)  # no quotes and no tag
        if (
            self._is_kubeadm
            and is_bare
            and not node.style
            and not (kind == "str" and path[-1] in _ALWAYS_STRINGS)
        ):
            with contextlib.suppress(ValueError):
                return kubernetes_yaml.to_json(kubernetes_yaml.resolve(node.value))
        if kind == "int" and path[-3::2] == ("files", "mode") and node.value.startswith("0"):
            return str(node.value)
        if kind == "int" and _AMBIGUOUS_NUMBER.fullmatch(node.value):
            return Misread("a base-60 number" if ":" in node.value else "an octal number")
        if kind in _SCALARS:
            try:
                return self._loader.construct_object(node)
            except Exception:  # PyYAML's constructors let ValueErrors of Python through
                self._problem(
                    node, path, f"`{node.value[:40]}` is not a valid {kind}", "quote it if it is a string"
                )
                return UNREADABLE
        if kind == "value":
            return str(node.value)
        if kind in ("timestamp", "binary"):
            return DATE if kind == "timestamp" else Misread(kind)
        return self._unknown_tag(node, path)

    def _check_characters(
        self, node: yaml.ScalarNode, path: FieldPath, check: Callable[[str], tuple[str, str] | None]
    ) -> None:
        if not node.style and (wrong := check(node.value)):
            what, fix = wrong
            self._misread.append(Problem(path, f"`{node.value[:40]}` {what}", fix, self._origin(node)))

    def _unknown_tag(self, node: yaml.Node, path: FieldPath) -> Misread:
        self._problem(node, path, f"the tag `{node.tag.replace(_TAG, '!!')}` is not supported", "remove it")
        return UNREADABLE

    def _problem(self, node: yaml.Node, path: FieldPath, message: str, fix: str | None = None) -> None:
        self._problems.append(Problem(path, message, fix, self._origin(node)))
