"""Problems in a configuration: where the value comes from, what is wrong, and the fix."""

from __future__ import annotations

import dataclasses
import difflib
from collections.abc import Iterable, Mapping, Sequence

from kubeboot.base import errors

FieldPath = tuple[str | int, ...]
"""The path of a value, with the file's field names: ("networking", "podSubnet")."""


@dataclasses.dataclass(frozen=True)
class Origin:
    """The source of a value. `raw` is the value's text in that source, if known.

    `field` is the value's name in that source if it differs, as for a flag or a kubeadm field.
    """

    source: str
    line: int = 0
    raw: str | None = None
    field: str | None = None
    command_line: bool = False

    def __str__(self) -> str:
        return f"{self.source}:{self.line}" if self.line else self.source


@dataclasses.dataclass(frozen=True)
class Suggestion:
    """A fix that suggests the known word most similar to `word`, or else says `otherwise`.

    The suggestion is computed only when it is displayed, because the search takes milliseconds.
    """

    word: str
    known: tuple[str, ...]
    otherwise: str = ""

    def __str__(self) -> str:
        return did_you_mean(self.word, self.known) or self.otherwise


@dataclasses.dataclass(frozen=True)
class Problem:
    """One problem in a configuration. `with_origins` finds its `origin` from the path.

    `related_paths` are other values that can cause it. A value that was set is preferred to a default.
    """

    path: FieldPath
    message: str
    fix: str | Suggestion | None = None
    origin: Origin | None = None
    related_paths: tuple[FieldPath, ...] = ()

    def __str__(self) -> str:
        field = (self.origin.field if self.origin else None) or format_path(self.path)
        origin = [str(self.origin)] if self.origin and str(self.origin) != field else []
        text = ": ".join([*origin, *([_shortened(field)] if field else []), _shortened(self.message)])
        fix = str(self.fix or "")
        return escape_unprintable(f"{text} ({fix})" if fix else text)


_SHOWN = 50
"""The maximum number of problems in a message."""
_LONGEST = 1000
"""The maximum length of a path or message, so that a file pasted into a field is not printed in full."""


def _shortened(text: str) -> str:
    return text if len(text) <= _LONGEST else f"{text[: _LONGEST // 2]}…{text[-_LONGEST // 2 :]}"


class ConfigProblems(errors.ConfigInvalid):
    """All problems of a configuration. The exit code is 2 if all of them are on the command line."""

    def __init__(self, problems: Sequence[Problem], hint: str = "") -> None:
        ordered = sorted(problems, key=_order)
        self.problems = tuple(dict.fromkeys(ordered))
        is_usage = all(p.origin is not None and p.origin.command_line for p in self.problems)
        if is_usage:
            self.exit_code, self.reason = errors.UsageProblem.exit_code, errors.UsageProblem.reason
        super().__init__(
            _headline(len(self.problems), is_usage),
            hint=hint
            or (
                "`--help` describes the options"
                if is_usage
                else "`kubeboot config schema` describes every field"
            ),
            output="\n".join([*map(str, self.problems[:_SHOWN]), *_rest(len(self.problems) - _SHOWN)]),
        )


def _rest(count: int) -> list[str]:
    return [f"and {count} more"] if count > 0 else []


def _headline(count: int, is_usage: bool) -> str:
    where = "on the command line" if is_usage else "in the configuration"
    return f"1 problem {where}" if count == 1 else f"{count} problems {where}"


def _order(problem: Problem) -> tuple[str, int, str]:
    origin = problem.origin or Origin("")
    return origin.source, origin.line, format_path(problem.path)


def format_path(path: FieldPath) -> str:
    """Format a path like `apiServer.extraArgs[0].name`."""
    text = ""
    for part in path:
        text += f"[{part}]" if isinstance(part, int) else f".{part}" if text else part
    return text


def with_origins(problems: Iterable[Problem], origins: Mapping[FieldPath, Origin]) -> list[Problem]:
    """Return the problems with the origin of their values, or of the nearest enclosing section."""
    return [p if p.origin else _locate(p, origins) for p in problems]


def _locate(problem: Problem, origins: Mapping[FieldPath, Origin]) -> Problem:
    paths = (problem.path, *problem.related_paths)
    path = next((p for p in paths if p in origins), problem.path)
    others = tuple(p for p in paths if p != path)
    return dataclasses.replace(problem, path=path, related_paths=others, origin=nearest_origin(path, origins))


def nearest_origin(path: FieldPath, origins: Mapping[FieldPath, Origin]) -> Origin | None:
    """Return the origin of a path, or of the innermost enclosing section."""
    for length in range(len(path), -1, -1):
        if (origin := origins.get(path[:length])) is not None:
            return _extend_field(origin, path[length:])
    return None


def _extend_field(origin: Origin, rest: FieldPath) -> Origin:
    """Add the rest of the path to the origin's field, in a document with other field names."""
    if not (rest and origin.field and origin.line):
        return origin
    name = format_path(rest)
    return dataclasses.replace(origin, field=f"{origin.field}{'' if name.startswith('[') else '.'}{name}")


def escape_unprintable(text: str) -> str:
    """Return the text with control characters and line breaks escaped."""
    return "".join(c if c.isprintable() else repr(c)[1:-1] for c in text)


def quote_value(value: object) -> str:
    """Return a value in backticks, truncated if it is long."""
    match value:
        case dict():
            text = "{…}"
        case list() | tuple():
            text = "[…]"
        case None:
            text = "null"
        case bool():
            text = str(value).lower()
        case _:
            text = escape_unprintable(str(value))
    return f"`{text[:60]}…`" if len(text) > 60 else f"`{text}`"


def did_you_mean(word: str, known: Iterable[str]) -> str | None:
    """Return `did you mean …?` if a known word is similar, or else None."""
    words = list(known)
    by_letters = {_letters(known_word): known_word for known_word in words}
    same = by_letters.get(_letters(word))
    close = [same] if same else difflib.get_close_matches(word, words, n=1, cutoff=0.6)
    return f"did you mean `{close[0]}`?" if close else None


def _letters(word: str) -> str:
    return word.lower().replace("_", "").replace("-", "")
