"""The chart values that a user passes with Helm's own flags."""

from __future__ import annotations

import contextlib
import dataclasses
import re
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from typing import Any

from kubeboot.base import errors, user_files
from kubeboot.config import derived, kubernetes_yaml, yaml_mistakes
from kubeboot.config.addons import MAX_TEMPLATE_BYTES
from kubeboot.config.problems import Problem

_ASSIGNMENT = re.compile(r"(?:\\.|=\{[^}]*\}|[^,])+", re.DOTALL)
_UNSPLIT_FLAGS = ("--set-json", "--set-literal")


@dataclasses.dataclass(frozen=True)
class ValuesFile:
    """A file of --values. `content` is None for a URL, which Helm downloads."""

    name: str
    content: bytes | None = dataclasses.field(repr=False)


def read_files(arguments: Iterable[str]) -> tuple[ValuesFile, ...]:
    """Read each file once: Helm runs several times, and a pipe would be empty the second time."""
    names = [name for text in arguments for name in _split(text)]
    if names.count("-") > 1:
        raise errors.UsageProblem("standard input can be read only once, and `-` is given more than once")
    return tuple(ValuesFile(name, None if "://" in name else _read(name)) for name in names)


def _split(text: str) -> Iterable[str]:
    return filter(None, text.split(",") if "," in text and not Path(text).exists() else (text,))


def _read(name: str) -> bytes:
    try:
        text = user_files.decode(user_files.read_argument(name, MAX_TEMPLATE_BYTES))
    except OSError as error:
        raise errors.ConfigInvalid(
            f"--values {name} cannot be read: {user_files.describe(error)}",
            hint="specify a YAML file with the chart's values, or `-` for standard input",
            reason="KB_ADDON",
        ) from None
    _refuse(yaml_mistakes.find_misread(text, name))
    return text.encode()


def require_yaml(files: Iterable[ValuesFile]) -> None:
    """Explain a syntax error after Helm has failed. Its parser accepts a little more than kubeboot's."""
    for file in files:
        _refuse(yaml_mistakes.find_syntax_error(file.content or b"", file.name))


def _refuse(problem: Problem | None) -> None:
    if problem:
        raise errors.ConfigInvalid(str(problem), hint="correct this values file", reason="KB_ADDON")


def set_flags(assignments: Iterable[tuple[str, str]], replaced: Collection[str]) -> Iterator[str]:
    """Yield --set and its variants, except for the `replaced` paths: these flags override every file."""
    for flag, text in assignments:
        for part in _ASSIGNMENT.findall(text) if replaced and flag not in _UNSPLIT_FLAGS else (text,):
            key = re.sub(r"\[(\d+)\]", r".\1", part.partition("=")[0])
            if not any(f"{key}.".startswith(f"{path}.") or path.startswith(f"{key}.") for path in replaced):
                yield f"{flag}={part}"


def given_keys(files: Iterable[ValuesFile], assignments: Iterable[tuple[str, str]]) -> dict[str, Any]:
    """Return the user's values as one document. A flag's value is its text, and a URL's are missing."""
    merged: dict[str, Any] = {}
    for file in files:
        with contextlib.suppress(TypeError, ValueError):  # Helm's parser accepts a little more
            for document in kubernetes_yaml.load_all(file.content or b""):
                merged = derived.deep_merge(merged, dict(document))
    for flag, text in assignments:
        for part in (text,) if flag in _UNSPLIT_FLAGS else _ASSIGNMENT.findall(text):
            key, _, given = part.partition("=")
            value: Any = None if given == "null" else given
            for name in reversed(re.findall(r"(?:\\.|[^.])+", key.partition("[")[0])):
                value = {name.replace("\\", ""): value}
            if isinstance(value, dict) and not key.lstrip().startswith("{"):
                merged = derived.deep_merge(merged, value)
    return merged
