"""The rule for all text that kubeboot prints: whatever a machine or a cluster has put into it is only data.

`render` escapes every control character, including the line break. Only two things pass, and no data can
imitate them: the line breaks of `Lines`, and the colours of `paint`.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable

_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]")
"""C0 and C1 characters, line separators, and the characters that change the direction of text."""
_OWN_ESCAPE = f"<{os.urandom(12).hex()}>"
"""Stands for ESC until the text is rendered. It is never printed, so no machine can learn it."""


class Lines(str):
    """Text whose line breaks are kubeboot's own. `+` keeps them; an f-string or `str.join` does not."""

    __slots__ = ()

    def __add__(self, other: str) -> Lines:
        return _join("", (self, other))

    def __radd__(self, other: str) -> Lines:
        return _join("", (other, self))


def lines(*parts: str) -> Lines:
    """Put each part on a line of its own."""
    return _join("\n", parts)


def blocks(*parts: str) -> Lines:
    """Put an empty line between the parts that are not empty."""
    return _join("\n\n", tuple(filter(None, parts)))


def continued(message: str) -> Lines:
    """Return an error's message, which may list its details on further lines if they are indented."""
    return lines(*re.split(r"\n(?=  )", message))


def edited(text: str, edit: Callable[[str], str]) -> str:
    """Apply a change that adds no line break, and keep the layout of `Lines`."""
    return Lines(edit(text)) if isinstance(text, Lines) else edit(text)


def _join(separator: str, parts: tuple[str, ...]) -> Lines:
    return Lines(separator.join(p if isinstance(p, Lines) else p.replace("\n", r"\n") for p in parts))


def paint(code: str, text: str) -> str:
    """Return the text in the colour of an SGR code."""
    return f"{_OWN_ESCAPE}[{code}m{text}{_OWN_ESCAPE}[0m"


def escape(text: str) -> str:
    """Return the text as one line, as wide as it will be printed."""
    return _CONTROL.sub(lambda match: match[0].encode("unicode_escape").decode(), text.expandtabs())


def render(text: str) -> str:
    """Return what may be written to a terminal."""
    rows = text.split("\n") if isinstance(text, Lines) else [text]
    return "\n".join(map(escape, rows)).replace(_OWN_ESCAPE, "\x1b")
