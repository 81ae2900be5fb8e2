"""The values that an addon option rejects, because its Helm chart would give them another result."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator

from kubeboot.config import kubernetes_yaml
from kubeboot.config.nested import strings_in
from kubeboot.config.spec import Model

_YAML_SYNTAX = re.compile(r"[-?]|\d{4}-\d\d?-\d\d?([Tt ].*)?")
"""Indicators, and the dates that Go recognizes."""


class Rejects(Model):
    """The rejected strings. Unprintable characters, except for tabs and line ends, are always rejected."""

    containing: tuple[str, ...] = ()
    starting_with: tuple[str, ...] = ()
    ending_with: tuple[str, ...] = ()
    equal_to: tuple[str, ...] = ()
    longer_than: int | None = None
    """In bytes, which Helm's `trunc` counts."""
    non_ascii: bool = False
    yaml_literals: bool = False
    """Strings such as `true` and `1`, which have another type without quotes."""
    non_strings: bool = False
    """Items of a list or a mapping that are not strings."""
    no_items: bool = False

    def problems(self, value: object) -> Iterator[str]:
        """Yield the rules that a string, list or mapping breaks. None quotes the value: it may be secret."""
        if isinstance(value, list | dict):
            items = value.values() if isinstance(value, dict) else value
            if self.no_items and not items:
                yield "must not be empty"
            if self.non_strings and not all(isinstance(item, str) for item in items):
                yield "must contain only strings"
        for text in strings_in(value):
            yield from self._text_problems(text)

    def _text_problems(self, text: str) -> Iterator[str]:
        if not re.sub("[\t\n\r]", "", text).isprintable():
            yield "must not contain unprintable characters"
        if any(part in text for part in self.containing):
            yield f"must not contain {_any_of(self.containing)}"
        if text.startswith(self.starting_with):
            yield f"must not start with {_any_of(self.starting_with)}"
        if text.endswith(self.ending_with):
            yield f"must not end with {_any_of(self.ending_with)}"
        if text in self.equal_to:
            yield f"must not be {_any_of(self.equal_to) if text else 'empty'}"
        if self.longer_than is not None and len(text.encode(errors="replace")) > self.longer_than:
            yield f"must not be longer than {self.longer_than} bytes"
        if self.non_ascii and not text.isascii():
            yield "must contain only ASCII characters"
        if (
            self.yaml_literals
            and text
            and (_YAML_SYNTAX.fullmatch(text) or not kubernetes_yaml.is_string(text))
        ):
            yield "must not be a number, boolean, date or other YAML literal"


def _any_of(texts: Iterable[str]) -> str:
    *others, last = map(json.dumps, texts)
    return f"{', '.join(others)} or {last}" if others else last
