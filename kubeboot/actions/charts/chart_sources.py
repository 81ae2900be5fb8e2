"""Searches a chart's files for what its manifest does not show: cluster queries and random values."""

from __future__ import annotations

import contextlib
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
