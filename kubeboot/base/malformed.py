"""The boundary at which a machine's files and answers are interpreted. Root may have written anything."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator
from typing import Any

from kubeboot.base import errors

SYMPTOMS = (ValueError, TypeError, LookupError, AttributeError, ArithmeticError, RecursionError)
"""What Python raises for data of an unexpected shape. A bug raises the same, so only parsers blame data."""
_LONGEST = 200
_MAX_DEPTH = 64


class MalformedFile(errors.KubebootError):
    """A file of a machine cannot be interpreted."""

    reason = "KB_MALFORMED"


@contextlib.contextmanager
def interpreting(*paths: str, host: str) -> Iterator[None]:
    """Blame these files for whatever goes wrong in the block, which must do nothing but interpret them."""
    try:
        yield
    except errors.KubebootError:
        raise
    except SYMPTOMS as error:
        raise MalformedFile(
            f"{' or '.join(paths)} is malformed: {describe(error)}",
            hint=f"correct that file on {host}, then run the same command again",
            host=host,
        ) from error


def describe(error: Exception) -> str:
    """Return a parser's complaint in one short line."""
    if callable(problems := getattr(error, "errors", None)):  # pydantic, which is slow to import
        first = problems()[0]
        text = f"{'.'.join(map(str, first['loc']))} is {first['input']!r:.60}: {first['msg']}"
    else:
        text = f"it lacks {error}" if isinstance(error, KeyError) else str(error)
    return " ".join(text[:_LONGEST].split())


def load_json(text: str | bytes) -> Any:  # noqa: ANN401 - JSON is untyped; callers validate
    """Parse JSON. Raise ValueError if it is invalid, or so deep that walking it could exhaust the stack."""
    try:
        return _shallow(json.loads(text))
    except RecursionError:
        raise ValueError("it is nested too deeply") from None


def load_toml(text: str) -> dict[str, Any]:
    """Like `load_json`, for TOML."""
    import tomllib

    try:
        return dict(_shallow(tomllib.loads(text)))
    except RecursionError:
        raise ValueError("it is nested too deeply") from None


def _shallow(document: Any) -> Any:  # noqa: ANN401
    level = [document]
    for _ in range(_MAX_DEPTH):
        level = [
            child
            for each in level
            for child in (each.values() if isinstance(each, dict) else each if isinstance(each, list) else ())
            if isinstance(child, dict | list)
        ]
        if not level:
            return document
    raise RecursionError
