"""Reads and writes YAML by the rules of kubectl, Helm and kubeadm (sigs.k8s.io/yaml).

PyYAML parses and emits the syntax, but its types differ: to Kubernetes `2024-01-31`, `=` and `1:30` are
strings, `y` is true, and `1e+06` and `0o17` are numbers. Every result can be written as JSON.
"""

from __future__ import annotations

import base64
import decimal
import functools
import math
import re
import struct
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import yaml

from kubeboot.config import yaml_mistakes

Scalar = str | int | float | bool | None

MAX_DEPTH = 128
MAX_ALIAS_BYTES = 3 << 20
"""The maximum size that aliases may add to one document."""

_TAG = "tag:yaml.org,2002:"
_MERGE = "<<"
_WORDS: Mapping[str, Scalar] = {
    spelling: value
    for value, words in (
        (True, ("y", "yes", "true", "on")),
        (False, ("n", "no", "false", "off")),
        (None, ("", "~", "null")),
    )
    for word in words
    for spelling in (word, word.title(), word.upper())
}
_NOT_FINITE = re.compile(r"[-+]?\.(inf|Inf|INF)|\.(nan|NaN|NAN)")
_INTEGER = re.compile(r"[-+]?(0[xX][0-9a-fA-F]+|0[oO][0-7]+|0[bB][01]+|(?P<octal>0[0-7]*)|[1-9][0-9]{0,19})")
_SIGNED_BINARY = re.compile(r"0b([-+][01]{1,63})")
_FLOAT = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?")
_MISPLACED_UNDERSCORE = re.compile(r"(?<![0-9])_|_(?![0-9])")
_INT64 = range(-(1 << 63), 1 << 63)


def resolve(text: str) -> Scalar:
    """Return the value of an unquoted scalar."""
    if text in _WORDS:
        return _WORDS[text]
    if text[0] not in "+-.0123456789" or (text[0] == "." and _MISPLACED_UNDERSCORE.search(text)):
        return text
    if _NOT_FINITE.fullmatch(text):
        return float(text.replace(".", ""))
    digits = text.replace("_", "")
    if integer := _INTEGER.fullmatch(digits):
        number = int(digits, 8 if integer["octal"] else 0)
        if number in _INT64 or (digits[0].isdigit() and number < 1 << 64):
            return number
    if _FLOAT.fullmatch(digits) and math.isfinite(float(digits)):
        return float(digits)
    binary = _SIGNED_BINARY.fullmatch(digits)
    return int(binary[1], 2) if binary else text


def to_json(value: Scalar) -> Scalar:
    """Return the value as Kubernetes converts it to JSON, where `1.0` and `1e+06` are integers."""
    if isinstance(value, float):
        if not math.isfinite(value):
            raise ValueError("JSON has no infinite or undefined numbers; quote the value")
        value = int(decimal.Decimal(repr(value))) if value.is_integer() else value
    return float(value) if isinstance(value, int) and value not in _INT64 else value


def to_key(value: object) -> str:
    """Return the string that a value becomes when it is used as a mapping key."""
    if isinstance(value, str):
        return value
    if isinstance(value, float):
        return _format_float32(value)
    if isinstance(value, int):
        return str(value).lower()
    raise ValueError("a key is null, a list or a mapping")


def _format_float32(value: float) -> str:
    """Return Go's shortest notation for a single-precision number."""
    packed = struct.pack("f", value) if abs(value) < 3.4e38 else None
    if packed is None:
        return ".nan" if math.isnan(value) else ".inf" if value > 0 else "-.inf"
    candidates = (f"{struct.unpack('f', packed)[0]:.{places}e}" for places in range(9))
    shortest = next(text for text in candidates if struct.pack("f", float(text)) == packed)
    return f"{decimal.Decimal(shortest):f}" if -4 <= int(shortest.partition("e")[2]) < 6 else shortest


def _is_string_in_yaml_1_1(text: str) -> bool:
    return not any(form.match(text) for _, form in yaml.SafeLoader.yaml_implicit_resolvers.get(text[:1], ()))


def is_string(text: str) -> bool:
    """Return whether an unquoted scalar is a string to both Kubernetes and PyYAML."""
    return resolve(text) is text and _is_string_in_yaml_1_1(text)


def load_all(text: str | bytes, *, compatible: bool = False) -> Iterator[Any]:
    """Yield the non-empty documents. A ValueError gives the line number, and never quotes a value.

    `compatible` is for addon templates, which are written for PyYAML's types:
    strings remain strings, and a merge key does not replace the keys before it.
    """
    return (document for _, document in load_with_lines(text, compatible=compatible))


def load_with_lines(
    text: str | bytes, *, compatible: bool = False, unique_keys: bool = False
) -> Iterator[tuple[int, Any]]:
    """Like `load_all`, with each document's line. `unique_keys` finds a forgotten `---`, among others."""
    parser = yaml.CSafeLoader(text)
    reader = _Reader(parser.get_event, compatible, unique_keys)
    try:
        while (event := reader.next_event()) is not None:
            if isinstance(event, yaml.DocumentStartEvent):
                first = reader.next_event()
                if (document := reader.document(first)) is not None:
                    yield first.start_mark.line + 1, document
    except yaml.YAMLError as error:
        if type(error) is yaml.MarkedYAMLError:  # The text is YAML, but the reader refuses a value.
            line = error.problem_mark.line + 1 if error.problem_mark else 1
            raise ValueError(f"line {line}: {error.problem}") from None
        decoded = text if isinstance(text, str) else text.decode(errors="replace")
        problem = yaml_mistakes.describe_error(error, decoded, "")
        raise ValueError(yaml_mistakes.without_source(problem)) from None


@functools.lru_cache(4096)
def _plain(text: str, compatible: bool) -> Scalar:
    """Resolve an unquoted scalar. The cache also lets the objects of a large chart share their keys."""
    value = resolve(text)
    return text if compatible and value is not text and _is_string_in_yaml_1_1(text) else value


class _Reader:
    """Builds values directly from the parser's events, in a fraction of the time of PyYAML's constructor."""

    def __init__(self, next_event: Callable[[], Any], compatible: bool, unique_keys: bool) -> None:
        self.next_event = next_event
        self._compatible, self._unique_keys = compatible, unique_keys
        self._anchors: dict[str, tuple[Any, int, int]] = {}
        self._alias_bytes = 0

    def document(self, first: Any) -> Any:  # noqa: ANN401 - YAML is untyped
        self._anchors, self._alias_bytes = {}, 0
        return self._node(first, 0)

    def _node(self, event: Any, depth: int, *, is_key: bool = False) -> Any:  # noqa: ANN401
        kind = type(event)
        try:
            if kind is yaml.AliasEvent:
                value = self._alias(event.anchor, depth)
            else:
                value = self._scalar(event) if kind is yaml.ScalarEvent else self._collection(kind, depth + 1)
                if event.anchor:
                    self._anchors[event.anchor] = (value, *_measure(value))
            return value if type(value) is str else to_key(value) if is_key else to_json(value)
        except ValueError as error:
            raise yaml.MarkedYAMLError(problem=str(error), problem_mark=event.start_mark) from None

    def _scalar(self, event: yaml.ScalarEvent) -> Scalar:
        if event.tag is None:
            return event.value if event.style else _plain(event.value, self._compatible)
        tag = event.tag.removeprefix(_TAG)
        if tag == "binary":
            return base64.b64decode(event.value).decode(errors="replace")
        return resolve(event.value) if tag in ("bool", "float", "int", "null") else event.value

    def _alias(self, anchor: str, depth: int) -> Any:  # noqa: ANN401
        if anchor not in self._anchors:
            raise ValueError("an alias has no anchor; quote a string that begins with `*`")
        value, size, height = self._anchors[anchor]
        self._alias_bytes += size
        if self._alias_bytes > MAX_ALIAS_BYTES:
            raise ValueError(f"aliases add more than {MAX_ALIAS_BYTES >> 20} MiB to this document")
        _check_depth(depth + height)
        return value

    def _collection(self, kind: type, depth: int) -> Any:  # noqa: ANN401
        _check_depth(depth)
        next_event, node = self.next_event, self._node
        if kind is yaml.SequenceStartEvent:
            items = []
            while type(event := next_event()) is not yaml.SequenceEndEvent:
                items.append(node(event, depth))
            return items
        mapping: dict[str, Any] = {}
        written = set[str]()
        while type(event := next_event()) is not yaml.MappingEndEvent:
            key, value = node(event, depth, is_key=True), node(next_event(), depth)
            if key == _MERGE and not getattr(event, "style", None):
                mapping = _merged(value) | mapping if self._compatible else mapping | _merged(value)
            elif self._unique_keys and key in written:
                problem = "a key is repeated; remove it, or separate two objects with `---`"
                raise yaml.MarkedYAMLError(problem=problem, problem_mark=event.start_mark)
            else:
                mapping[key] = value
                written.add(key)
        return mapping


def _check_depth(depth: int) -> None:
    if depth > MAX_DEPTH:
        raise ValueError(f"nested more than {MAX_DEPTH} levels deep")


def _measure(value: object) -> tuple[int, int]:
    """Return the approximate size of a value as JSON, and its nesting depth."""
    if not isinstance(value, dict | list):
        return len(str(value)) + 3, 0
    parts = [_measure(each) for each in ((*value, *value.values()) if isinstance(value, dict) else value)]
    return 3 + sum(size for size, _ in parts), 1 + max((height for _, height in parts), default=0)


def _merged(value: object) -> dict[str, Any]:
    sources: list[Any] = value if isinstance(value, list) else [value]
    if not all(isinstance(source, dict) for source in sources):
        raise ValueError(f"`{_MERGE}` needs a mapping or a list of mappings")
    return {key: inner for source in reversed(sources) for key, inner in source.items()}


_MAPPING = yaml.MappingStartEvent(None, None, True, flow_style=False), yaml.MappingEndEvent()
_SEQUENCE = yaml.SequenceStartEvent(None, None, True, flow_style=False), yaml.SequenceEndEvent()


def dump(document: Mapping[str, Any]) -> str:
    """Serialize one document so that Kubernetes and PyYAML read it in the same way."""
    events: list[yaml.Event] = [yaml.StreamStartEvent(), yaml.DocumentStartEvent()]
    _add_events(document, events.append)
    events += yaml.DocumentEndEvent(), yaml.StreamEndEvent()
    return str(yaml.emit(events, Dumper=yaml.CSafeDumper, width=1 << 30))


def _add_events(value: Any, add: Callable[[yaml.Event], None]) -> None:  # noqa: ANN401
    if isinstance(value, dict):
        add(_MAPPING[0])
        for key, inner in value.items():
            add(_scalar_event(key))
            _add_events(inner, add)
        add(_MAPPING[1])
    elif isinstance(value, list):
        add(_SEQUENCE[0])
        for inner in value:
            _add_events(inner, add)
        add(_SEQUENCE[1])
    else:
        add(_scalar_event(value))


@functools.lru_cache(4096, typed=True)
def _scalar_event(value: Scalar) -> yaml.ScalarEvent:
    if not isinstance(value, str):
        text = yaml.representer.SafeRepresenter().represent_data(value).value
        return yaml.ScalarEvent(None, None, (True, False), text)
    return yaml.ScalarEvent(None, None, (is_string(value), True), value, style="|" if "\n" in value else None)
