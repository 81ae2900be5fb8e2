"""Writes and reads YAML. Every configuration file is written through this module."""

from __future__ import annotations

import base64
import re
from collections.abc import Mapping
from typing import Any

import yaml

MAX_BYTES = 4 << 20
MAX_DEPTH = 64
MAX_NODES = 100_000
_NEEDS_NO_ESCAPE = re.compile(r"[ !#-\[\]-~]*")
"""ASCII without quotes, backslashes and control characters."""


def dump(data: Mapping[str, Any]) -> str:
    """Write one YAML document. Keys keep their order, and strings that YAML 1.1 would misread are quoted."""
    return yaml.dump(data, Dumper=_Dumper, sort_keys=False, default_flow_style=False, width=4096)


def dump_without_blocks(data: Mapping[str, Any]) -> str:
    """Like `dump`, but escape line ends, so that an editor that strips whitespace changes no string."""
    return yaml.dump(data, Dumper=_EscapingDumper, sort_keys=False, default_flow_style=False, width=4096)


def dump_all(documents: list[Mapping[str, Any]]) -> str:
    """Write several YAML documents as one text."""
    return yaml.dump_all(documents, Dumper=_Dumper, sort_keys=False, default_flow_style=False, width=4096)


def quoted(text: str) -> str:
    """Return the text as a double-quoted YAML scalar on one line. Templates can use this as a filter."""
    if type(text) is str and _NEEDS_NO_ESCAPE.fullmatch(text):
        return f'"{text}"'
    return yaml.dump(text, Dumper=yaml.CSafeDumper, default_style='"', width=1 << 30).rstrip("\n")


def load(text: str | bytes) -> Any:  # noqa: ANN401 - YAML is untyped; callers validate
    """Read one YAML document with the safe C loader. Return None for an empty document."""
    return yaml.load(text, Loader=yaml.CSafeLoader)


class TooLarge(ValueError):
    """A YAML text that is too large or too deep to load safely. `line` is 0 if no line is at fault."""

    def __init__(self, message: str, line: int = 0) -> None:
        super().__init__(message)
        self.line = line


def check_size(text: str | bytes, *, with_aliases: bool = True) -> None:
    """Raise TooLarge for YAML that is unsafe to compose: the composer recurses in C, without a limit."""
    if len(text) > MAX_BYTES:
        raise TooLarge(f"larger than {MAX_BYTES >> 20} MiB")
    count = line = 0
    begun: list[tuple[str | None, int]] = []
    sizes: dict[str | None, int] = {}  # An alias counts as all that it repeats, which is endless within that.
    for event in yaml.parse(text, Loader=yaml.CSafeLoader):
        line = event.start_mark.line + 1 if event.start_mark is not None else line
        count += sizes.get(event.anchor, 1) if with_aliases and isinstance(event, yaml.AliasEvent) else 1
        if isinstance(event, yaml.CollectionStartEvent):
            begun.append((event.anchor, count))
            sizes[event.anchor] = MAX_NODES
        elif isinstance(event, yaml.CollectionEndEvent):
            anchor, start = begun.pop()
            sizes[anchor] = count - start + 1
        if len(begun) > MAX_DEPTH:
            raise TooLarge(f"nested more than {MAX_DEPTH} levels deep", line)
        if count > MAX_NODES:
            raise TooLarge(f"more than {MAX_NODES} values", line)


def load_untrusted(text: str | bytes) -> Any:  # noqa: ANN401
    """Read one YAML document from an untrusted source. Raise ValueError if it is invalid or too large."""
    try:
        check_size(text)
        return load(text)
    except TooLarge:
        raise
    except Exception as error:  # YAML's own, and any that its constructors raise
        raise ValueError(
            f"not YAML: {str(error).splitlines()[0] if str(error) else type(error).__name__}"
        ) from None


def load_all(text: str | bytes) -> list[Any]:
    """Read all YAML documents of a text, without empty ones."""
    return [doc for doc in yaml.load_all(text, Loader=yaml.CSafeLoader) if doc is not None]


class _Dumper(yaml.CSafeDumper):
    """Block style for multi-line strings, and no anchors: people read these files."""

    multi_line_style = "|"

    def ignore_aliases(self, data: object) -> bool:
        return True


class _EscapingDumper(_Dumper):
    multi_line_style = '"'


def _represent_text(dumper: _Dumper, value: str) -> yaml.ScalarNode:
    style = dumper.multi_line_style if "\n" in value else None
    return dumper.represent_scalar("tag:yaml.org,2002:str", value, style=style)


_Dumper.add_representer(str, _represent_text)


def to_base64(data: bytes) -> str:
    """Return bytes as they are written in JSON and YAML."""
    return base64.b64encode(data).decode()
