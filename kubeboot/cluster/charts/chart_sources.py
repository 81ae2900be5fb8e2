"""Searches a chart's files for what its manifest does not show: cluster queries and random values."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import gzip
import itertools
import os
import posixpath
import re
import tarfile
import zlib
from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import IO, Any, NamedTuple

from kubeboot.base.tar_headers import CheckedHeader
from kubeboot.config import built_in_kinds, kubernetes_yaml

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
        texts = _all_files(Path(path)).values()
        for action in (a for text in texts for a in _ACTION.findall(text.decode(errors="replace"))):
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
        texts = itertools.chain(values, _all_files(Path(path)).values())
        return any(b"{{" in text and _RANDOM.search(text) for text in texts)
    except _UNREADABLE:
        return True


def unanswered_questions(path: str, api_versions: Collection[str]) -> Iterator[str]:
    """Yield a note about APIs that the chart tests for, and one about objects that it looks up."""
    if missing := sorted(asked_apis(path).difference(api_versions)):
        yield (
            f"the chart was rendered for a cluster without {', '.join(missing)}:"
            " if your cluster serves any of these APIs, list them with --api-versions"
        )
    if any(map(_LOOKUP.search, readable_files(path).values())):
        yield "the chart uses `lookup`, which finds no objects during an import"


def asked_apis(path: str) -> frozenset[str]:
    """Return the custom APIs that the chart tests for, as GROUP/VERSION or GROUP/VERSION/KIND."""
    asked = {name.decode() for text in readable_files(path).values() for name in _HAS_API.findall(text)}
    return frozenset(name for name in asked if name.partition("/")[0] not in built_in_kinds.GROUPS)


class Described(NamedTuple):
    """A chart's Chart.yaml and values.yaml."""

    about: Mapping[str, Any]
    defaults: Mapping[str, Any]


def described_charts(path: str) -> Mapping[str, Described]:
    """Return the chart and its subcharts by their directories, of which the chart's own is the shortest."""
    found = readable_files(path)

    def read(directory: str, name: str) -> dict[str, Any]:
        documents = kubernetes_yaml.load_all(found.get(posixpath.join(directory, name), b""))
        return {key: value for each in documents for key, value in dict(each).items()}

    homes = [home for home, name in map(posixpath.split, found) if name == "Chart.yaml"]
    try:
        return {home: Described(read(home, "Chart.yaml"), read(home, "values.yaml")) for home in homes}
    except (TypeError, ValueError):  # Helm reports it
        return {}


def readable_files(path: str) -> Mapping[str, bytes]:
    """Return the chart's files by name; none for a remote chart, which only Helm reads."""
    try:
        return _all_files(Path(path))
    except _UNREADABLE:
        return {}


def _all_files(chart: Path) -> Mapping[str, bytes]:
    return _unpacked(chart, tuple((path, stat.st_mtime_ns, stat.st_size) for path, stat in _stats(chart)))


@functools.lru_cache(1)
def _unpacked(chart: Path, files: tuple[tuple[Path, int, int], ...]) -> Mapping[str, bytes]:
    """Unpack a chart once for all questions, unless the times or sizes of its files have changed."""
    return dict(_named_files(chart, (path for path, _, _ in files)))


def _stats(chart: Path) -> Iterator[tuple[Path, os.stat_result]]:
    paths = (Path(home, name) for home, _, names in os.walk(chart, followlinks=True) for name in names)
    return ((path, path.stat()) for path in (filter(Path.is_file, paths) if chart.is_dir() else (chart,)))


def _named_files(chart: Path, paths: Iterable[Path]) -> Iterator[tuple[str, bytes]]:
    """Yield the name and content of each file, including the files of subcharts."""
    for path in paths:
        with path.open("rb") as file:
            is_archive = path == chart or path.suffix == ".tgz"
            yield from _archived(file, str(path), 0) if is_archive else ((str(path), file.read(_MAX_BYTES)),)


def _archived(file: IO[bytes], path: str, nesting: int) -> Iterator[tuple[str, bytes]]:
    # Helm writes an extra field into the gzip header, on which tarfile's streams fail in Python 3.11.2.
    with gzip.open(file) as data, tarfile.open(fileobj=data, mode="r|", tarinfo=CheckedHeader) as archive:
        for member in archive:
            if member.isfile() and (content := archive.extractfile(member)):
                name = f"{path}/{member.name}"
                if name.endswith(".tgz") and nesting < _MAX_NESTING:
                    yield from _archived(content, name, nesting + 1)
                else:
                    yield name, content.read(_MAX_BYTES)
