"""Finds secrets in text of any format by the names before them, and removes each value completely.

Logs quote configuration files, command lines and each other. A quoted value ends with its quotes, which may
be nested. A value without quotes ends with its word or line; in doubt too much is removed.
"""

from __future__ import annotations

import re

from kubeboot.config.secret_settings import HIDDEN, NAMES, TYPED_NAMES

_QUOTE = r"""\\{0,63}["']"""
_NAME = rf"[\w.-]*(?:{NAMES})"
_VARIABLE = rf"name(?:{_QUOTE})?\s*[=:]\s*(?:{_QUOTE})?{_NAME}(?:{_QUOTE})?,?\s+(?:{_QUOTE})?value"
"""An entry in a list of variables: `name: DB_PASSWORD`, then `value: …`."""
_HEAD = re.compile(
    rf"""(?P<around>{_QUOTE})?(?<![\w.-])(?P<option>--)?(?:(?P<variable>{_VARIABLE})|{_NAME})(?P<closed>{_QUOTE})?"""
    rf"""(?:[ \t]*[=:][ \t]*|(?(option)(?:[ \t]+|,\s*)|(?!)))(?P<quote>{_QUOTE})?""",
    re.IGNORECASE,
)
_NAME_END = re.compile(rf"""(?:{NAMES})(?=[\s"'\\=:,])""", re.IGNORECASE)
_BEFORE_NAME_END = re.compile(r"""[\w.-]*[\s"'\\=:]*(?:eman-*)?["'\\]*""", re.IGNORECASE)
"""Matches backwards at least as far as a `_HEAD` can begin."""
_ANY_QUOTE = re.compile(r"""(\\{0,63})(["'])""")
_MULTILINE = 4096
"""The longest quoted value; a quote that is not closed within this many characters does not count as one."""

_LINE_OF_ITS_OWN = re.compile(r"[ \t]*(?:- |export )*")
_ENTRY = re.compile(r"(?:(?!, |[]}]).)*")
_LINE = re.compile(r"(?:(?!, [\w.-]+: ).)*")
_WORDS = re.compile(rf"(?:(?![,;]?[ \t]{{1,9}}[\w.-]{{1,64}}[=:]|{_QUOTE}(?:[\s,;}}\])]|$)).)*", re.MULTILINE)
_WORD = re.compile(rf"(?:\\.|(?!(?:{_QUOTE})?(?:[,;}}\])]+(?:\s|$)|\s|$)|{_QUOTE}[,;}}\])]).)*", re.MULTILINE)
_TYPED_HEAD = re.compile(rf"{TYPED_NAMES}[ \t]*[=:][ \t]*$", re.IGNORECASE)
"""A value that people type may have spaces."""

_IN_URL = re.compile(r"""(://)(?:[^\s/@:"']*:(?:\\.|[^\s"\\]){0,512}|[^\s/@"']{1,512})@""")


def hide_values(text: str) -> str:
    """Return the text without values whose names suggest a secret, and without credentials in URLs."""
    text = _IN_URL.sub(rf"\1{HIDDEN}@", text) if "@" in text else text
    parts, position, backwards = [], 0, text[::-1]
    while head := _next_head(text, backwards, position):
        end = _end(text, head)
        parts += [text[position : head.end()], HIDDEN if end > head.end() else ""]
        position = max(end, head.end())
    return "".join([*parts, text[position:]])


def _next_head(text: str, backwards: str, position: int) -> re.Match[str] | None:
    """Like `_HEAD.search`, but many times faster, because it tries only the places before a name's end."""
    while end := _NAME_END.search(text, position):
        earliest = len(text) - _matched(_BEFORE_NAME_END, backwards, len(text) - end.start())
        for start in range(max(earliest, position), end.start() + 1):
            if head := _HEAD.match(text, start):
                return head
        position = end.start() + 1
    return None


def _end(text: str, head: re.Match[str]) -> int:
    """Return the end of the value that follows a name."""
    start, line_start = head.end(), text.rfind("\n", 0, head.start()) + 1
    if quote := head["quote"] or (not head["closed"] and head["around"]):
        return _closing(text, quote, start)
    is_only_entry = _LINE_OF_ITS_OWN.fullmatch(text, line_start, head.start()) and not head["option"]
    if head["variable"] or is_only_entry:
        return _block(text, start, head.start() - line_start)
    if text[max(line_start, head.start() - 9) : head.start()].rstrip().endswith(("{", ",")):
        return _matched(_ENTRY, text, start)
    return _matched(_WORDS if _TYPED_HEAD.search(head[0]) else _WORD, text, start)


def _closing(text: str, quote: str, start: int) -> int:
    """Find the end of a quoted value. Each nesting level doubles a quote's backslashes and adds one."""
    depth, position = len(quote) - 1, start
    while quotes := _ANY_QUOTE.search(text, position, start + _MULTILINE):
        position = quotes.end()
        if quotes[2] != quote[-1] or (len(quotes[1]) - depth) % (2 * depth + 2):
            continue
        if text.startswith("\"'\"'", position) and quote == "'":  # an escaped ' in a shell
            position += 4
        elif not depth and text.startswith(
            quote, position
        ):  # a doubled quote in YAML, or a triple one in TOML
            position += 1
        else:
            return quotes.start()
    return _matched(re.compile(".*"), text, start)


def _block(text: str, start: int, column: int) -> int:
    """Return the end of a line and of the more deeply indented lines below it."""
    continuation = re.compile(rf"(?:\n(?:[ \t]{{{column + 1},}}\S.*|[ \t]*(?=\n)))*")
    return _matched(continuation, text, _matched(_LINE, text, start))


def _matched(pattern: re.Pattern[str], text: str, start: int) -> int:
    match = pattern.match(text, start)
    return match.end() if match else start
