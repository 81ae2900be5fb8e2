"""Searches a chart's files for what its manifest does not show: cluster queries and random values."""

from __future__ import annotations

import contextlib
import dataclasses
import gzip
import itertools
import os
import re
import tarfile
import zlib
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from typing import IO

from kubeboot.kube.clients import built_in_kinds

_HAS_API = re.compile(rb'APIVersions\.Has\s+"([\w.-]+/v\w+(?:/\w+)?)"')
_LOOKUP = re.compile(rb'\{\{[^}]{0,200}\blookup\s+"')
_RANDOM = re.compile(rb"rand[A-Z]|gen[A-Z]|uuidv4|htpasswd|bcrypt|shuffle|encryptAES|now\b")
"""Helm's functions whose result differs in each rendering."""
_UNREADABLE = (OSError, EOFError, tarfile.TarError, zlib.error)
_MAX_NESTING = 4
_MAX_BYTES = 32 << 20
_ACTION = re.compile(r"\{\{(.{1,1000}?)\}\}", re.DOTALL)
_STRING = r"""["`]([^"`\n]{1,100})["`]"""
_CALL = re.compile(
    rf"\b(replace|contains|split\w*|trimAll|(?:trim|has)(?:Pre|Suf)fix|\w*[rR]egex\w+)\s+{_STRING}"
)
_COMPARISON = re.compile(r"\b(eq|ne|has|hasKey|omit)\s")


@dataclasses.dataclass(frozen=True)
class Literals:
    """The strings that a chart looks for inside any value, at its start or end, or as one whole value."""

    parts: tuple[str, ...]
    starts: tuple[str, ...]
    ends: tuple[str, ...]
    values: tuple[str, ...]


def literals(path: str, value: str) -> Literals:
    """Return the strings with which the value at this dotted path is worth testing."""
    parts, starts, ends, values = found = [set[str]() for _ in range(4)]
    name = re.compile(rf"\.{re.escape(value.rpartition('.')[2])}\b")
    with contextlib.suppress(*_UNREADABLE):
        for action in (
            a for text in _files(Path(path)) for a in _ACTION.findall(text.decode(errors="replace"))
        ):
            if name.search(action) and _COMPARISON.search(action):
                values.update(re.findall(_STRING, action))
            for function, argument in _CALL.findall(action):
                text = re.sub(r"[\\^$+*?()]", "", argument) if "regex" in function.lower() else argument
                if function == "trimAll":
                    starts.update(text)
                    ends.update(text)
                elif function.endswith("Prefix") or argument.startswith("^"):
                    starts.add(text)
                elif function.endswith("Suffix") or argument.endswith("$"):
                    ends.add(text)
                else:
                    parts.add(text)
    return Literals(*(tuple(sorted(each - {""})) for each in found))


def may_generate(path: str, values: Iterable[bytes]) -> bool:
    """Return False if two renderings must be equal. Values and other files count: `tpl` evaluates them."""
    try:
        return any(
            b"{{" in text and _RANDOM.search(text) for text in itertools.chain(values, _files(Path(path)))
        )
    except _UNREADABLE:
        return True


def unanswered_questions(path: str, api_versions: Collection[str]) -> Iterator[str]:
    """Yield a note about APIs that the chart tests for, and one about objects that it looks up."""
    asked, looks_up = set[str](), False
    with contextlib.suppress(*_UNREADABLE):  # only Helm reads a remote chart
        for text in _files(Path(path)):
            asked.update(name.decode() for name in _HAS_API.findall(text))
            looks_up = looks_up or _LOOKUP.search(text) is not None
    custom = {name for name in asked if name.partition("/")[0] not in built_in_kinds.GROUPS}
    if missing := sorted(custom.difference(api_versions)):
        yield (
            f"the chart was rendered for a cluster without {', '.join(missing)}:"
            " if your cluster serves any of these APIs, list them with --api-versions"
        )
    if looks_up:
        yield "the chart uses `lookup`, which finds no objects during an import"


def _files(chart: Path) -> Iterator[bytes]:
    """Yield the content of each file, including the files of subcharts."""
    paths = (Path(home, name) for home, _, names in os.walk(chart, followlinks=True) for name in names)
    for path in filter(Path.is_file, paths) if chart.is_dir() else (chart,):
        with path.open("rb") as file:
            yield from (
                _archived(file, 0) if path == chart or path.suffix == ".tgz" else (file.read(_MAX_BYTES),)
            )


def _archived(file: IO[bytes], nesting: int) -> Iterator[bytes]:
    # Helm writes an extra field into the gzip header, on which tarfile's streams fail in Python 3.11.2.
    with gzip.open(file) as unpacked, tarfile.open(fileobj=unpacked, mode="r|") as archive:
        for member in archive:
            if member.isfile() and (content := archive.extractfile(member)):
                is_chart = member.name.endswith(".tgz") and nesting < _MAX_NESTING
                yield from _archived(content, nesting + 1) if is_chart else (content.read(_MAX_BYTES),)
