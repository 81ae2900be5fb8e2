"""Finds invisible and typographic characters that editors, web pages and terminals put into YAML."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable

import yaml

from kubeboot.config.problems import Origin, Problem

_INVISIBLE = ("Zs", "Cf")
"""The Unicode categories of spaces and zero-width characters."""
_QUOTES = "“”„‟‘’‚‛«»"  # noqa: RUF001 - they are the point
_LINE_ERRORS: tuple[tuple[re.Pattern[str], str, str], ...] = (
    (re.compile(r"\s*(```|~~~)"), "is a Markdown code fence", "remove the line"),
    (re.compile(r"(<{7}|={7}|>{7})(\s|$)"), "is a Git conflict marker", "resolve the conflict"),
    (re.compile(r" *\t"), "is indented with a tab, which YAML does not allow", "indent with spaces"),
    (re.compile(r"\s*[\u2010-\u2015\u2022\u2212]\s"), "begins with a typographic dash", "write `- `"),
    (re.compile(r"[^#'\"]*\uff1a"), "has a full-width colon", "write `: `"),
    (re.compile(rf"\s*(- +)?([\w.-]+: +)?[{_QUOTES}]"), "has typographic quotes", 'write `"` instead'),
    (re.compile(r"\s*(- +)?[A-Za-z]\w*:[^\s/:]"), "has no space after the colon", "write `: `"),
    (re.compile(r"\s*-[A-Za-z\"']"), "has no space after the dash", "write `- `"),
)
"""Patterns for the start of an invalid YAML line, each with the problem and the fix."""


def find_control_character(text: str, source: str) -> Problem | None:
    """Return the first character that YAML does not allow, or None."""
    if match := yaml.reader.Reader.NON_PRINTABLE.search(text):
        line = text.count("\n", 0, match.start()) + 1
        message = f"contains the control character U+{ord(match[0]):04X}"
        return Problem((), message, "remove it, and save the file as UTF-8", Origin(source, line))
    return None


def check_key(text: str) -> tuple[str, str] | None:
    """Return the problem with an unquoted key and its fix, or None."""
    invisible = next((c for c in text if _is_invisible(c)), None)
    return _describe_invisible(invisible) if invisible else _check_quotes(text)


def check_value(text: str) -> tuple[str, str] | None:
    """Return the problem with the first or last character of an unquoted value and its fix, or None."""
    invisible = next((c for c in (text[:1], text[-1:]) if c and _is_invisible(c)), None)
    return _describe_invisible(invisible) if invisible else _check_quotes(text)


def find_bad_line(text: str, numbers: Iterable[int]) -> tuple[int, str, str] | None:
    """Return number, problem and fix of the first of these lines (from 0) that explains a syntax error."""
    lines = re.split(r"\r\n|[\r\n]", text)
    for number in numbers:
        line = lines[number] if 0 <= number < len(lines) else ""
        for pattern, what, fix in _LINE_ERRORS:
            if pattern.match(line):
                return number, what, fix
        invisible = next((c for c in line.partition(" #")[0] if _is_invisible(c)), None)
        if invisible:
            return number, *_describe_invisible(invisible)
    return None


def _is_invisible(character: str) -> bool:
    return character != " " and unicodedata.category(character) in _INVISIBLE


def _describe_invisible(character: str) -> tuple[str, str]:
    name = "byte order mark" if character == "\ufeff" else unicodedata.name(character, "character").lower()
    fix = "type a space instead" if unicodedata.category(character) == "Zs" else "remove it"
    return f"contains U+{ord(character):04X} ({name}), which YAML treats as ordinary text", fix


def _check_quotes(text: str) -> tuple[str, str] | None:
    if len(text) > 1 and text[0] in _QUOTES and text[-1] in _QUOTES:
        return "has typographic quotes, which YAML treats as ordinary text", 'write `"` instead'
    return None
